"""The request that hands the snapshots of 0.6.0 over to the service (``streaming/adoption.py``)."""

from collections.abc import Sequence

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.core.access.permissions import Action
from woodpecker.streaming.core.replicas.records import SnapshotHead
from woodpecker.streaming.requests.base import Request, Service, declare
from woodpecker.streaming.requests.replicas import ReplicaRef


@dataclass(frozen=True, slots=True, kw_only=True)
class AdoptionStep:
    """What the caller must do before it asks again. If it is neither, the adoption is over."""

    needs_heads: bool = False
    needs_fence: bool = False


@declare(Service.COORDINATOR, needs=Action.TRIM, channel="replica.channel")
@dataclass(frozen=True, slots=True, kw_only=True)
class AdoptSnapshots(Request[AdoptionStep]):
    """Says that a log has a list of 0.6.0 for a replica. It needs ``manage`` only with ``has_heads``.

    The service reads a log of its own store itself. Refused: INVALID if the name belongs to other
    snapshots than those of this log [C1152].

    Attributes:
        old_name: the replica's name in that list.
        log, log_id, store: as in ``BeginSave``.
        is_open: the channel's own list is there, and is not fenced yet.
        heads: the complete snapshots of that list, and then those of the channel's originals.
    """

    replica: ReplicaRef
    old_name: str
    log: str
    log_id: str = ""
    store: str = ""
    is_open: bool = False
    has_heads: bool = False
    heads: Sequence[SnapshotHead] = ()
