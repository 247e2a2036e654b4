"""The requests that spread existing partitions over more processes, by splitting and moving logs."""

from collections.abc import Sequence

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.core.access.permissions import Action
from woodpecker.streaming.core.cluster.load_reports import HotPartition
from woodpecker.streaming.requests import Done, Request
from woodpecker.streaming.requests.base import Callers, Service, declare


@dataclass(frozen=True, slots=True, kw_only=True)
class Portion:
    """The slots for one new log, and the node that should lead it first."""

    node: str
    slots: Sequence[int]


@declare(Service.MANAGER, needs=Callers.MEMBERS)
@dataclass(frozen=True, slots=True, kw_only=True)
class SplitLog(Request[Done]):
    """The coordinator's order to give each portion of a log to a new log.

    It is answered when the split is decided. While one is under way, a repeat starts no other.
    """

    pchannel: str
    term: int
    portions: Sequence[Portion]


@dataclass(frozen=True, slots=True, kw_only=True)
class RebalanceStep:
    """Takes partitions from the node ``source`` to the node ``target``.

    Attributes:
        slots: the slots that are split off the log. If there are none, the whole log moves.
    """

    pchannel: str
    source: str
    target: str
    partitions: int
    slots: Sequence[int] = ()

    def __str__(self) -> str:
        partitions = f"{self.partitions:,} partition{'' if self.partitions == 1 else 's'}"
        if self.slots:
            return f"{partitions} off log {self.pchannel} for {self.target}"
        return f"log {self.pchannel} with {partitions} from {self.source} to {self.target}"


@dataclass(frozen=True, slots=True, kw_only=True)
class ProcessShare:
    """How many partitions a process leads before and after a plan, and what they receive and serve.

    Attributes:
        before_request_us, after_request_us: the CPU time a second that the plan counts for their
            requests, and for the groups and transactions that the process coordinates.
    """

    node: str
    before: int
    after: int
    before_bytes_s: int = 0
    after_bytes_s: int = 0
    before_request_us: int = 0
    after_request_us: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class RebalancePlan:
    """The steps that even out the partitions.

    Attributes:
        added_per_month: what the new logs can add to the bill in dollars, or None if requests are free.
        hot_partitions: those that keep the load uneven, whatever is moved.
        guessed: always empty. It stays for the programs that read a plan as JSON.
        needs_more_logs: whether the bound of two shared logs for each process prevents a split.
    """

    steps: Sequence[RebalanceStep]
    processes: Sequence[ProcessShare]
    added_per_month: float | None = None
    hot_partitions: Sequence[HotPartition] = ()
    guessed: Sequence[str] = ()
    needs_more_logs: bool = False


@declare(Service.COORDINATOR, needs=Action.OPERATE, audit="rebalance")
@dataclass(frozen=True, slots=True, kw_only=True)
class Rebalance(Request[RebalancePlan]):
    """Makes a plan, and starts it unless ``dry_run`` is set. ``ClusterState`` shows when it has ended."""

    dry_run: bool = False
    more_logs: bool = False  # lifts the bound of two shared logs for each process
