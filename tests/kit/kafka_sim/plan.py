"""What one seed draws: the topics, their clients, the archive's sizes and the faults."""

import random
from dataclasses import dataclass, replace

from tests.kit.kafka_sim.ailments import OF_LINKS, OF_STORE
from tests.kit.kafka_sim.ledger import Topic
from tests.kit.stream_sim import plan as stream_plan

from woodpecker.streaming.settings import DEFAULTS, StreamSettings
from woodpecker.testing.sim.weather import OBJECT_FAULTS, RECORD_FAULTS, Fault, Weather

# The checks compare ages with the true time, so all clocks are right. ``stream_sim`` has wrong ones.
STRIKES = tuple(one for one in stream_plan.STRIKES if one is not Fault.CLOCK_JUMP)
KEPT = "kept"
TRANSACTION_TIMEOUT_MS = 3_000
COMPACTION_LAG_MS = 2_000
MIXED_SEEDS = (9, 15)  # of every twenty; the second also splits logs
AILING_SEED = 16  # of every twenty


@dataclass(slots=True, kw_only=True)
class KafkaPlan(stream_plan.Plan):
    """The plan of a service, and of the Kafka applications on it.

    Attributes:
        topics: the first one keeps everything, and every transaction writes to it.
        users: a letter for each client, as in ``run.USERS``.
        late_share: the share of a transactional producer's requests that it gives up.
        upgrade_s: when the store reaches the newest feature level, or None if it starts there.
        admin_s: the longest pause between two chances that records or a topic are deleted.
        tombstone_ms: ``delete.retention.ms`` of the compacted topics.
        ailment: a lasting fault of ``ailments.py``, which takes the place of all other faults.
        victim: who has it: a "member", the "coordinator" or "everybody".
        relapses: whether it comes back after its victim has recovered.
        kills_rewrites: whether leaders are killed within purges, joins and compactions.
    """

    topics: tuple[Topic, ...] = ()
    users: str = ""
    late_share: float = 0.0
    upgrade_s: float | None = None
    admin_s: float = 3.0
    tombstone_ms: int = 1_000
    ailment: str = ""
    victim: str = ""
    relapses: bool = False
    kills_rewrites: bool = False


def draw(seed: int) -> KafkaPlan:
    """Return the plan of a seed."""
    if seed % 20 == AILING_SEED:
        return _draw_ailing(seed)
    plan = draw_without_theme(seed)
    if theme := RARE_THEMES.get(seed % 20) or THEMES.get(seed % 10):
        plan.theme = theme.__name__.removeprefix("_")
        theme(plan)
    stream_plan.draw_links(seed, plan)
    return plan


def _draw_ailing(seed: int) -> KafkaPlan:
    rng = random.Random(f"kafka ailment {seed}")
    victim = ("member", "everybody", "coordinator")[seed // 20 % 3]
    plan = ailing_plan(
        rng.choice([*OF_STORE, *(() if victim == "everybody" else OF_LINKS)]), victim
    )
    # After a change of coordinator, the other end of a link may be the one that yields.
    plan.relapses = plan.ailment in OF_STORE
    return plan


def ailing_plan(ailment: str, victim: str) -> KafkaPlan:
    """Return the plan of three members with one log each, and the timeouts of a real bucket."""
    return KafkaPlan(
        theme="ailing",
        ailment=ailment,
        victim=victim,
        combined=True,
        topics=(Topic(name=KEPT, partitions=3),),
        users="xxxyz",
        pace_ms=15_000.0,
        active_s=65.0,
        settings=replace(DEFAULTS, expected_nodes=3, session_ttl_ms=30_000, beat_ms=10_000),
        on_objects=Weather(timeout_ms=10_000.0),
        on_records=Weather(timeout_ms=10_000.0),
    )


def _calm(plan: KafkaPlan) -> None:
    """Leave out the faults that keep clients from making progress."""
    plan.strikes = tuple(one for one in plan.strikes if one in (Fault.NET_RESET, Fault.NET_CUT))
    plan.rivals, plan.upgrade_s, plan.pace_ms, plan.active_s = False, None, 300.0, 8.0
    plan.net_ms = (0.1, 2.0)


def _abandoned(plan: KafkaPlan) -> None:
    """Transactional producers often give up a request, which arrives during a later transaction."""
    _calm(plan)
    plan.topics, plan.users, plan.late_share = plan.topics[:1], "ttg", 0.2


def _tombstones(plan: KafkaPlan) -> None:
    """A topic is compacted again and again, while all its tombstones must stay."""
    _calm(plan)
    plan.topics = (Topic(name=KEPT), Topic(name="compacted", is_compacted=True))
    plan.users, plan.tombstone_ms, plan.late_share = "kpg", 60_000, 0.0


def _heirs(plan: KafkaPlan) -> None:
    """After each split, the child's member sleeps while the parent frees space."""
    _calm(plan)
    plan.stops_heirs, plan.members, plan.users, plan.active_s = True, 3, "kpg", 14.0
    plan.settings = replace(plan.settings, pchannels=1, checkpoint_age_ms=1_000, free_patience_ms=1)


def _expiring(plan: KafkaPlan) -> None:
    """Retention by age and by size overtakes readers that pause."""
    _calm(plan)
    aged, sized = Topic(name="aged", retention_ms=2_000), Topic(name="sized", retention_bytes=1_500)
    plan.topics, plan.users, plan.active_s = (Topic(name=KEPT), aged, sized), "kkgrr", 12.0
    plan.pace_ms = 1_000.0


def _successors(plan: KafkaPlan) -> None:
    """Logs move while producers commit one transaction after another to changing partitions."""
    _calm(plan)
    plan.topics = (Topic(name=KEPT, partitions=3), *plan.topics[1:])
    plan.users, plan.late_share = "ttgoo", 0.0


def _joins(plan: KafkaPlan) -> None:
    """Slices are joined while records are deleted and members die."""
    _calm(plan)
    plan.strikes, plan.progress = (Fault.KILLED_AT_REQUEST,), "join streamed"
    plan.topics, plan.users = (Topic(name=KEPT), Topic(name="cut", is_cut=True)), "kpgr"
    plan.admin_s, plan.active_s = 1.0, 12.0
    plan.settings = stream_plan.with_joins(plan.settings)


def _rewrites(plan: KafkaPlan) -> None:
    """Slices are purged, joined and compacted all the time, and leaders die in the middle of it."""
    _calm(plan)
    compacted = Topic(name="compacted", is_compacted=True)
    plan.topics = (Topic(name=KEPT), Topic(name="cut", partitions=2, is_cut=True), compacted)
    plan.strikes, plan.kills_rewrites, plan.users = (), True, "kpgr"
    plan.admin_s, plan.tombstone_ms, plan.active_s = 0.5, 3_000, 30.0
    plan.settings = stream_plan.with_joins(plan.settings)


# By the last digit of the seed. A theme brings together what would rarely meet by chance.
THEMES = {
    1: _abandoned, 2: _heirs, 3: _tombstones, 4: _expiring, 6: _abandoned, 7: _heirs, 8: _successors,
}  # fmt: skip
# By the seed modulo 20. These take precedence.
RARE_THEMES = {11: _joins, 14: _rewrites, 17: _rewrites}


def draw_without_theme(seed: int) -> KafkaPlan:
    """Return the plan of a seed as chance alone makes it."""
    rng = random.Random(f"kafka plan {seed}")
    intensity = rng.choice((0.0, 0.2, 0.6, 1.0))
    is_calm = rng.random() < 0.05
    writers = "t" * rng.choice((1, 1, 2)) + "k" * rng.choice((0, 1)) + "p" * rng.choice((0, 1))
    plan = KafkaPlan(
        members=rng.choice((2, 2, 3)),
        combined=True,
        topics=_topics(rng),
        users=writers + rng.choice(("g", "r", "gr")) + rng.choice(("", "o")),
        rivals=rng.random() < 0.2,
        late_share=rng.choice((0.0, 0.03, 0.15)),
        upgrade_s=rng.uniform(1, 6) if rng.random() < 0.2 else None,
        tombstone_ms=rng.choice((500, 3_000, 60_000)),
        pace_ms=rng.choice((300.0, 1_000.0)),
        active_s=rng.choice((8.0, 14.0)),
        strike_s=rng.choice((1.0, 2.5)),
        strikes=() if is_calm else tuple(one for one in STRIKES if rng.random() < 0.4),
        interleave=rng.random() < 0.7,
        timeout_s=rng.choice((2.0, 60.0)),
        net_ms=rng.choice(((0.1, 2.0), (1.0, 20.0), (5.0, 60.0))),
        settings=_settings(rng),
        on_objects=stream_plan.draw_weather(rng, OBJECT_FAULTS, intensity),
        on_records=stream_plan.draw_weather(rng, RECORD_FAULTS, intensity),
    )
    stream_plan.draw_splits(seed, plan)
    if plan.splits:
        plan.topics = (Topic(name=KEPT, partitions=3), *plan.topics[1:])
    if seed % 20 in MIXED_SEEDS:
        # The cluster stays in mode object, so a transaction that writes to these spans both modes.
        others = (replace(one, mode="quorum") for one in plan.topics[1:])
        quick = Topic(name="quick", partitions=3, mode="quorum")
        plan.topics, plan.upgrade_s = (plan.topics[0], quick, *others), None
    return plan


def _topics(rng: random.Random) -> tuple[Topic, ...]:
    others = (
        Topic(name="compacted", is_compacted=True),
        Topic(name="compacted", is_compacted=True),
        Topic(name="windowed", is_compacted=True, retention_ms=6_000),
        Topic(name="aged", retention_ms=rng.choice((2_000, 6_000))),
        Topic(name="sized", retention_bytes=1_500),
        Topic(name="cut", is_cut=True),
        Topic(name="doomed", is_doomed=True),
    )
    drawn = dict.fromkeys(rng.sample(others, rng.choice((1, 2, 2))))
    return (Topic(name=KEPT, partitions=rng.choice((1, 2))), *drawn)


def _settings(rng: random.Random) -> StreamSettings:
    settings = replace(
        DEFAULTS,
        pchannels=rng.choice((1, 2, 2)),
        expected_nodes=1,
        tail_bytes=rng.choice((1_000, 10_000, 1 << 20)),
        checkpoint_age_ms=rng.choice((1_000, 3_000)),
        session_ttl_ms=3_000,
        beat_ms=1_000,
        append_timeout_ms=5_000,
        credit_bytes=rng.choice((500, 1 << 20)),
    )
    return stream_plan.with_tiny_archive(rng, settings)
