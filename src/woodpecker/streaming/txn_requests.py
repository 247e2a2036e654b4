"""The requests about Kafka's transactions that members send to each other.

Each goes to the leader of ``pchannel``, and can be refused with MOVED, LATER or UNAVAILABLE.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from woodpecker.streaming.requests import Done, Request


@dataclass(frozen=True, slots=True, kw_only=True)
class TxnVerified:
    """The number of the open transaction."""

    number: int


@dataclass(frozen=True, slots=True, kw_only=True)
class VerifyTxn(Request[TxnVerified]):
    """Asks the coordinator whether participants belong to a producer's open transaction [C68].

    Attributes:
        participants: the fields of each ``Participant``.
        prove: whether a positive answer needs a proof of ownership too.
    """

    pchannel: str
    transactional_id: str
    producer: int
    epoch: int
    participants: Sequence[tuple[str, str, int]]
    prove: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class WriteTxnMarkers(Request[Done]):
    """Ends a transaction in channels and groups of one log. The markers are durable on return."""

    pchannel: str
    producer: int
    number: int
    is_commit: bool
    vcids: Sequence[int] = ()
    groups: Sequence[str] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class TxnFound:
    """Whether the transaction is open or awaits its markers."""

    is_unfinished: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class FindTxn(Request[TxnFound]):
    """Asks the coordinator about a transaction that is still open at a participant [C74].

    With ``aborts``, the coordinator first aborts it as a timeout would, unless it is decided.
    """

    pchannel: str
    transactional_id: str
    producer: int
    number: int
    aborts: bool = False


TxnRequest = VerifyTxn | WriteTxnMarkers | FindTxn
