"""The requests about what a partition keeps for replicas, and whether it can continue a state."""

from collections.abc import Sequence
from enum import StrEnum

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.core.access.permissions import Action
from woodpecker.streaming.core.values import PartitionId, Position
from woodpecker.streaming.requests.base import Callers, Done, Request, Service, declare

MOST_POSITIONS = 1_000  # in one ``CheckPositions``


@declare(Service.MANAGER, needs=Callers.MEMBERS)
@dataclass(frozen=True, slots=True, kw_only=True)
class ListHolds(Request["HoldList"]):
    """Asks for the holds of the replicas in a partition. Only members may send it."""

    pchannel: str
    vcid: int


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicaHold:
    """Keeps a partition's messages and tombstones from ``position`` on.

    A replica of the whole channel and one of this partition alone may have the same name.
    """

    replica: str
    is_whole: bool
    position: Position


@dataclass(frozen=True, slots=True, kw_only=True)
class OtherHold:
    """A group or a backup that needs the messages from ``position`` on, by its label."""

    label: str
    position: Position


@dataclass(frozen=True, slots=True, kw_only=True)
class HoldList:
    """The holds in a partition. ``seen`` permits a change that is decided after this reply."""

    holds: Sequence[ReplicaHold] = ()
    seen: int = 0


@declare(Service.MANAGER, needs=Callers.MEMBERS)
@dataclass(frozen=True, slots=True, kw_only=True)
class SetHold(Request[Done]):
    """Creates or moves a hold, or deletes it if ``position`` is None. Only members may send it.

    Refused: CONDITION if the hold has changed since the listing that gave ``seen`` [C1141].

    Attributes:
        position: a hold does not move to one that a restore has cut off.
        trim: also remove the messages below the hold that nobody else needs.
    """

    pchannel: str
    vcid: int
    replica: str
    is_whole: bool
    seen: int
    position: Position | None = None
    trim: bool = False


class Fit(StrEnum):
    """Whether a partition can continue a state from a position, or why it cannot."""

    CONTINUES = "continues"
    TRIMMED = "trimmed"  # the position is valid, but messages after it were removed
    LACKS_TOMBSTONE = "lacks_tombstone"  # it is valid, but compaction removed a needed tombstone
    CUT_OFF = "cut_off"  # it is not in the part that a restore or an accepted loss has kept
    FOREIGN = "foreign"  # it belongs to another partition


@dataclass(frozen=True, slots=True, kw_only=True)
class StatePosition:
    """Where a state stands in a partition. It contains all messages below ``position``.

    Attributes:
        origin: the partition that the position came from, if that is known.
        tombstones_end: the state needs no tombstone below it [C883]. None: it needs none at all.
    """

    position: Position
    origin: PartitionId | None = None
    tombstones_end: Position | None = None


@declare(Service.HANDLER, needs=Action.READ)
@dataclass(frozen=True, slots=True, kw_only=True)
class CheckPositions(Request["PositionVerdicts"]):
    """Asks whether a partition can continue these states. Whoever may read it may ask."""

    pchannel: str
    vcid: int
    positions: Sequence[StatePosition] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class PositionVerdict:
    """The verdict on one position, with ``message`` and ``earliest`` as in a ``Refusal``."""

    fit: Fit
    message: str = ""
    earliest: int = -1

    @property
    def is_in_history(self) -> bool:
        """Whether the partition has the position, or once had it."""
        return self.fit not in (Fit.CUT_OFF, Fit.FOREIGN)


@dataclass(frozen=True, slots=True, kw_only=True)
class PositionVerdicts:
    """One verdict for each position, in their order."""

    verdicts: Sequence[PositionVerdict] = ()
