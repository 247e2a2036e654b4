"""The dependencies that all parts of a coordinator share during one term."""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import field

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scheduler import Scheduler
from woodpecker.log.rules.membership import NodeRecord as JournalRecord
from woodpecker.observability.base import Observer
from woodpecker.streaming.coordinator.replicas.hidden_log import HiddenLogs
from woodpecker.streaming.core.access.events import Event
from woodpecker.streaming.core.access.grants import Rules
from woodpecker.streaming.metadata.stamps import Stamps
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.ports import Dialer
from woodpecker.streaming.reachability import ReachabilityProbe
from woodpecker.streaming.settings import StreamSettings

MakeLog = Callable[[str], Awaitable[str]]
ModeProblem = Callable[[str], Awaitable[str]]
Journals = Callable[[], Awaitable[Sequence[JournalRecord]]]
Refuses = Callable[[str], Awaitable[bool]]
"""Returns whether an address refuses connections, which means that no process listens there.

The check is quick, and never wrong about a loopback address.
"""


async def never(_address: str) -> bool:
    """The ``Refuses`` for processes that cannot check. They wait for the session to expire."""
    return False


async def no_problem(_mode: str) -> str:
    """The ``ModeProblem`` of a coordinator whose logs can have any mode."""
    return ""


async def no_journals() -> Sequence[JournalRecord]:
    """The ``Journals`` of a coordinator whose store has none."""
    return ()


@dataclass(frozen=True, slots=True, kw_only=True)
class CoordinatorContext:
    """Holds the services and callbacks that the parts of a ``CoordinatorTerm`` use.

    Attributes:
        make_log: creates the named log unless it exists, and returns its id. It raises
            WoodpeckerError.
        address: the address at which this coordinator serves.
        epoch: the number of this term.
        may_decide: returns whether this coordinator may still make decisions.
        on_deposed: is called with the reason when another coordinator has taken over.
        on_outvoted: is called with the reason while most members disagree with its clock.
        probe: asks other members whether they reach a node.
        refuses: detects nodes that are certainly gone.
        mode_problem: says why the store cannot serve a mode, or returns "".
        journals: reads the records of the LogStore nodes. It raises WoodpeckerError.
        rules: returns the users and quotas as this process last read them.
        audit: records in the audit trail what the coordinator does unasked.
        scheduler: that of the process, in which large changes take turns with its clients.
    """

    records: StreamRecords
    stamps: Stamps
    runtime: Runtime
    dialer: Dialer
    make_log: MakeLog
    hidden_logs: HiddenLogs
    settings: StreamSettings
    observer: Observer
    address: str
    epoch: int
    may_decide: Callable[[], bool]
    on_deposed: Callable[[str], None]
    probe: ReachabilityProbe
    on_outvoted: Callable[[str], None] = lambda _: None
    refuses: Refuses = never
    mode_problem: ModeProblem = no_problem
    journals: Journals = no_journals
    rules: Callable[[], Rules | None] = Rules
    audit: Callable[[Event], None] = lambda _: None
    scheduler: Scheduler = field(default_factory=Scheduler)
