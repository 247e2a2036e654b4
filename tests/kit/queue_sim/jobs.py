"""What became of each message in each queue, as the workers and the leaders report it."""

from collections import defaultdict
from dataclasses import dataclass, field

from tests.kit.kafka_sim.ledger import Ledger, Partition
from tests.kit.queue_sim.plan import QueuePlan

Moment = tuple[int, float]  # a leader's term, and the time


@dataclass(slots=True, kw_only=True)
class Job:
    """One message in one queue.

    Attributes:
        handouts: when leaders gave it to workers, by the generation of the queue.
        deliveries: the highest count with which they did.
        answered_s: when a worker first acknowledged or rejected it.
        may_have_failed: a program has nacked it, or a leader was told that it runs by itself.
        is_confirmed: a worker was told that its acknowledgement is durable.
    """

    handouts: dict[int, list[Moment]] = field(default_factory=dict)
    deliveries: int = 0
    answered_s: float | None = None
    is_acked: bool = False
    is_rejected: bool = False
    may_have_failed: bool = False
    is_confirmed: bool = False
    is_dead_letter: bool = False

    def is_exhausted(self, queue: QueuePlan) -> bool:
        """Return whether it has had all the deliveries that the queue allows."""
        return 0 < queue.max_deliveries <= self.deliveries


class Jobs:
    """The jobs of one queue.

    Attributes:
        vcids: the partitions, by the vcids of their channels.
        generations: the one in which each partition was drained.
        is_calm: workers now acknowledge all that they get, unless they hang.
    """

    def __init__(self, plan: QueuePlan, ledger: Ledger) -> None:
        self.plan = plan
        self.partitions = [one for one in ledger.partitions if one.topic == plan.topic]
        self.vcids: dict[int, Partition] = {}
        self.generations: dict[Partition, int] = {}
        self.is_calm = False
        self._jobs: dict[tuple[int, int], Job] = defaultdict(Job)

    def at(self, partition: Partition, offset: int) -> Job:
        """Return the job at an offset."""
        return self._jobs[partition.index, offset]
