"""The requests that finish a channel. ``core/write/finishing.py`` has the rules."""

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.core.access.permissions import Action
from woodpecker.streaming.core.values import PartitionId, Position
from woodpecker.streaming.requests.base import Callers, Done, Request, Service, declare


@declare(Service.COORDINATOR, needs=Action.FINISH, channel="name", audit="finish channel")
@dataclass(frozen=True, slots=True, kw_only=True)
class FinishChannel(Request[Done]):
    """Closes a channel with one partition to further messages. It is safe to repeat.

    Unless ``vcid`` is 0, a channel with another one counts as missing. The condition is that of
    ``FinishPartition``.
    """

    name: str
    vcid: int = 0
    unchanged_since: Position | None = None
    origin: PartitionId | None = None


@declare(Service.MANAGER, needs=Callers.MEMBERS)
@dataclass(frozen=True, slots=True, kw_only=True)
class FinishPartition(Request[Done]):
    """The coordinator orders the finish of a channel that has one partition. It is safe to repeat.

    Attributes:
        unchanged_since: a boundary that must still be the channel's end, or else it is CONDITION.
        origin: the partition that this boundary came from, if that is known.
    """

    pchannel: str
    vcid: int
    unchanged_since: Position | None = None
    origin: PartitionId | None = None
