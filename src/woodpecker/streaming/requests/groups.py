"""The requests that members send each other for Kafka's groups and transactions."""

from collections.abc import Sequence

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.requests.base import Callers, Done, Request, Service, declare


@dataclass(frozen=True, slots=True, kw_only=True)
class ShareGroupSettings:
    """The settings that a group was given, and the vcid of partition 0 of each of its topics.

    Attributes:
        exists: whether a group of any kind has this name.
        owner: that of the group, or "".
    """

    settings: tuple[tuple[str, str], ...] = ()
    vcids: Sequence[int] = ()
    exists: bool = False
    owner: str = ""


@declare(Service.MANAGER, needs=Callers.MEMBERS)
@dataclass(frozen=True, slots=True, kw_only=True)
class ConfigureShareGroup(Request[ShareGroupSettings]):
    """Changes a group's settings, or only reads them. Clients send that to any broker.

    Attributes:
        without: The settings that return to their defaults.
    """

    pchannel: str
    group: str
    settings: tuple[tuple[str, str], ...] = ()
    without: Sequence[str] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class PartitionEnds:
    """Channels of one log in the order of their vcids, as columns of equal length.

    Attributes:
        starts: the offset below which each channel is known to keep nothing.
        ends: the offset of each channel's next message.
        more: whether further channels follow.
    """

    vcids: Sequence[int] = ()
    topics: Sequence[str] = ()
    starts: Sequence[int] = ()
    ends: Sequence[int] = ()
    more: bool = False


@declare(Service.MANAGER, needs=Callers.MEMBERS)
@dataclass(frozen=True, slots=True, kw_only=True)
class ListEnds(Request[PartitionEnds]):
    """Lists the channels with a vcid above ``after``.

    The leader answers from memory without proving that it still leads, so the request is free.
    """

    pchannel: str
    after: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupOffsets:
    """Where groups continue in partitions, as columns of equal length."""

    groups: Sequence[str] = ()
    vcids: Sequence[int] = ()
    offsets: Sequence[int] = ()


@declare(Service.MANAGER, needs=Callers.MEMBERS)
@dataclass(frozen=True, slots=True, kw_only=True)
class ListSlowestGroups(Request[GroupOffsets]):
    """Lists the few slowest of a log's groups in each of ``vcids``, the partitions of one channel."""

    pchannel: str
    vcids: Sequence[int] = ()


# --- Transactions ---
# Each request goes to the leader of ``pchannel``. It can be refused with MOVED, LATER or UNAVAILABLE.


@dataclass(frozen=True, slots=True, kw_only=True)
class TxnVerified:
    """The number of the open transaction."""

    number: int


@declare(Service.MANAGER, needs=Callers.MEMBERS)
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


@declare(Service.MANAGER, needs=Callers.MEMBERS)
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


@declare(Service.MANAGER, needs=Callers.MEMBERS)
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
