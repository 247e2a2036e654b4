"""What all parts of one term of office share."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from woodpecker.observability.base import Observer
from woodpecker.runtime.runtime import Runtime
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.ports import Dialer
from woodpecker.streaming.reachability import ReachabilityProbe
from woodpecker.streaming.settings import StreamSettings

MakeLog = Callable[[str], Awaitable[str]]
Refuses = Callable[[str], Awaitable[bool]]
"""Whether connections to an address are refused: nobody is there. Quick, and never wrong about a loopback address."""


async def never(_address: str) -> bool:
    """``Refuses`` of those who cannot tell: they wait for a session to lapse."""
    return False


@dataclass(frozen=True, slots=True, kw_only=True)
class CoordinatorContext:
    """See the module.

    Attributes:
        make_log: makes the log of that name, or finds it made; its id. Raises WoodpeckerError.
        address: where this coordinator serves.
        epoch: of this term of office.
        may_decide: whether this coordinator still may decide anything.
        on_deposed: somebody else leads; told with the reason.
        ears: tell whom others reach.
        refuses: tells of nodes that are surely gone.
    """

    records: StreamRecords
    runtime: Runtime
    dialer: Dialer
    make_log: MakeLog
    settings: StreamSettings
    observer: Observer
    address: str
    epoch: int
    may_decide: Callable[[], bool]
    on_deposed: Callable[[str], None]
    probe: ReachabilityProbe
    refuses: Refuses = never
