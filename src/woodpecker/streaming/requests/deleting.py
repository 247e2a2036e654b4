"""The coordinator's requests for conditional deletions. ``core/write/deleting.py`` has the rules."""

from collections.abc import Sequence

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.core.values import PartitionId, Position
from woodpecker.streaming.requests.base import Callers, Request, Service, declare

HELD, UNKNOWN_HERE = -1, -2


@dataclass(frozen=True, slots=True, kw_only=True)
class PartitionFate:
    """Says whether the log has deleted a channel. The answer is durable."""

    is_deleted: bool = False


@declare(Service.MANAGER, needs=Callers.MEMBERS)
@dataclass(frozen=True, slots=True, kw_only=True)
class DeletePartition(Request[PartitionFate]):
    """Orders the deletion of a channel under a condition, and is refused if that fails.

    Without a condition, it deletes nothing, and withdraws all earlier orders [C1813].

    Attributes:
        epoch, number: the coordinator's epoch, and how many orders it has sent.
        unchanged_since, origin: as in ``FinishPartition``.
        idle_s: unless it is 0, nothing may have been written for so long, or be held.
    """

    pchannel: str
    term: int
    vcid: int
    epoch: int
    number: int
    unchanged_since: Position | None = None
    origin: PartitionId | None = None
    idle_s: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Idleness:
    """Has for each channel the time until it may expire, or ``HELD``, or ``UNKNOWN_HERE``."""

    left_ms: Sequence[int] = ()


@declare(Service.MANAGER, needs=Callers.MEMBERS)
@dataclass(frozen=True, slots=True, kw_only=True)
class MeasureIdleness(Request[Idleness]):
    """Asks when channels may expire.

    Attributes:
        idle_s: the idle time after which each of them expires.
        record_after_ms: the leader first records its time if it has not done so for this long.
    """

    pchannel: str
    record_after_ms: int
    vcids: Sequence[int] = ()
    idle_s: Sequence[int] = ()
