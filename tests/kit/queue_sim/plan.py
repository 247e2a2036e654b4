"""What one seed draws: the queues, their workers and their limits, on top of a Kafka plan."""

import random
from dataclasses import dataclass, fields, replace

from tests.kit.kafka_sim import plan as kafka_plan
from tests.kit.kafka_sim.ledger import Topic
from tests.kit.stream_sim.plan import draw_links, with_joins

from woodpecker.testing.sim.weather import Fault

DEAD_LETTERS = "failed"
JOINING_SEED = 4  # of every six


@dataclass(frozen=True, slots=True, kw_only=True)
class QueuePlan:
    """One queue, which exists before the first message.

    Attributes:
        workers: a letter for each of its workers, as in ``run.WORKERS``. The first never hangs.
        is_reset: it is put back to its start now and then, so acknowledged messages come again.
    """

    name: str
    topic: Topic
    workers: str
    ack_wait_s: float
    max_deliveries: int
    has_dead_letters: bool
    is_ordered: bool
    is_reset: bool

    @property
    def dead_letters(self) -> str:
        """The name of its dead-letter channel, or "" if it has none."""
        return f"{DEAD_LETTERS}.{self.name}" if self.has_dead_letters else ""


@dataclass(slots=True, kw_only=True)
class WorkPlan(kafka_plan.KafkaPlan):
    """The plan of a service with work queues.

    Attributes:
        unfinished: the most unfinished messages of a queue.
        trouble: the share of the messages that a worker does not simply acknowledge.
    """

    queues: tuple[QueuePlan, ...]
    unfinished: int
    trouble: float


def draw(seed: int) -> WorkPlan:
    """Return the plan of a seed."""
    rng = random.Random(f"queue plan {seed}")
    base = kafka_plan.draw_without_theme(seed)
    base.upgrade_s, base.rivals, base.topics = None, False, base.topics[:2]
    base.users = rng.choice(("t", "tp", "tk", "kp", "p")) + rng.choice(("", "o", "oo"))
    # Most of what a queue can get wrong needs a change of leader.
    if base.strikes:
        base.strikes += (Fault.KILLED_AT_REQUEST, Fault.STOPPED_LONG)
    base.active_s = 8.0
    if seed % 6 == JOINING_SEED:
        base.topics = (Topic(name=kafka_plan.KEPT), Topic(name="cut", is_cut=True))
        base.users, base.pace_ms, base.settings = "kp", 300.0, with_joins(base.settings)
        base.progress, base.admin_s = "join streamed", 1.0
    draw_links(seed, base)
    base.topics = tuple(replace(one, may_be_held=True) for one in base.topics)
    topics = [base.topics[0], *rng.choices(base.topics, k=rng.choice((0, 1)))]
    return WorkPlan(
        **{one.name: getattr(base, one.name) for one in fields(base)},
        queues=tuple(_queue(rng, f"q{at}", topic) for at, topic in enumerate(topics)),
        unfinished=rng.choice((2, 8, 100_000)),
        trouble=rng.choice((0.1, 0.3, 0.6)),
    )


def _queue(rng: random.Random, name: str, topic: Topic) -> QueuePlan:
    return QueuePlan(
        name=name,
        topic=topic,
        workers=rng.choice(("w", "ww", "www", "wj", "jw", "jj")),
        ack_wait_s=rng.choice((1.0, 3.0)),
        max_deliveries=rng.choice((0, 1, 2, 4)),
        has_dead_letters=rng.random() < 0.8,
        is_ordered=rng.random() < 0.4,
        is_reset=topic.name == kafka_plan.KEPT and rng.random() < 0.2,
    )
