"""What one seed draws: how large the service is, who uses it how, and what goes wrong how often."""

import math
import random
from dataclasses import dataclass, field, fields, replace

from woodpecker.streaming.settings import DEFAULTS, StreamSettings
from woodpecker.testing.sim.weather import OBJECT_FAULTS, RECORD_FAULTS, Fault, Weather

STRIKES = (
    Fault.KILLED,
    Fault.KILLED_AT_REQUEST,
    Fault.KILLED_AT_REQUEST,  # an owner whose batch is written, and nobody was told, is the likeliest to mislead
    Fault.STOPPED,
    Fault.STOPPED_AT_REQUEST,
    Fault.STOPPED_LONG,
    Fault.REFUSING,
    Fault.SILENT,
    Fault.MUTE,
    Fault.CUT_OFF,
    Fault.CLOCK_JUMP,
    Fault.NET_CUT,
    Fault.NET_ONE_WAY,
    Fault.NET_RESET,
    Fault.NET_SLOW,
)


@dataclass(slots=True, kw_only=True)
class Plan:
    """Everything a seed decides beforehand.

    Attributes:
        members: nodes; each stands for coordinator too if ``combined``, else ``coordinators`` do.
        calls: of each life of a producer. pace_ms: between them. burst: how many are under way at once.
        active_s: how long faults strike, one every ``strike_s`` on average.
        named: producers go by a name, so that a new life fences the one before.
        rivals: they all go by the same name, and subscribers by the same cursor.
        transactions: share of the calls. moves: an operator moves pchannels and drains nodes.
        hesitation: the share of the messages in transactions that are followed by a long pause.
        deleters, broadcasters: how many there are. filters: some readers want one type only.
        broadcasts: how many each broadcaster sends, one every ``broadcast_s`` on average.
        ephemerals: producers also send to listeners only.
        kafka_producers, kafka_readers: programs that speak Kafka.
        guests: users with few rights, which change.
        timeout_s: of whoever writes. retention_age_s: of all channels.
        upgrade_s: the store begins at an old feature level, which the members raise as far as they
            need, and reaches the newest after this time. With None it begins at the newest level.
        splits: logs are split while the faults strike.
        old_clients: the letters of the slots whose native clients know nothing of splits.
        theme: the function of ``THEMES`` that has shaped this plan, if any.
        progress: what must happen between two strikes, as in ``Nemesis.run``.
        trims: a user trims the first channel now and then.
        stops_heirs: after every split, the member that gets the child is stopped.
        links: the store links files, as a disk does.
        deposes: leaders are stopped and replaced. spares_users: only members are killed or stopped.
    """

    members: int = 3
    coordinators: int = 1
    combined: bool = False
    channels: int = 2
    producers: int = 2
    consumers: int = 2
    subscribers: int = 1
    calls: int = 40
    pace_ms: float = 50.0
    burst: int = 1
    active_s: float = 30.0
    strike_s: float = 3.0
    strikes: tuple[Fault, ...] = ()
    interleave: bool = True
    clocks_wrong: bool = False
    named: bool = True
    transactions: float = 0.3
    hesitation: float = 0.1
    moves: bool = True
    rivals: bool = False
    deleters: int = 1
    broadcasters: int = 1
    broadcasts: int = 12
    broadcast_s: float = 2.0
    filters: bool = True
    ephemerals: bool = True
    timeout_s: float = 60.0
    retention_age_s: int | None = None
    net_ms: tuple[float, float] = (0.1, 2.0)
    settings: StreamSettings = DEFAULTS
    on_objects: Weather = field(default_factory=Weather)
    on_records: Weather = field(default_factory=Weather)
    kafka_producers: int = 1
    kafka_readers: int = 1
    guests: int = 1
    upgrade_s: float | None = None
    splits: bool = False
    old_clients: str = ""
    theme: str = ""
    progress: str = ""
    deposes: bool = False
    stops_heirs: bool = False
    spares_users: bool = False
    trims: bool = False
    adds_channels: bool = True
    links: bool = False

    def __str__(self) -> str:
        return " ".join(
            f"{one.name}={getattr(self, one.name)}"
            for one in fields(self)
            if not one.name.startswith("on_")
        )

    def weathers(self) -> tuple[Weather, Weather]:
        """Of a new process."""
        return self.on_objects.copy(), self.on_records.copy()


def draw(seed: int) -> Plan:
    """The plan of a seed."""
    rng = random.Random(f"stream plan {seed}")
    intensity = rng.choice((0.0, 0.2, 0.6, 1.0))
    calm = rng.random() < 0.1
    plan = Plan(
        members=rng.choice((2, 3, 3)),
        coordinators=rng.choice((1, 2)),
        combined=rng.random() < 0.4,
        channels=rng.choice((1, 2, 3)),
        producers=rng.choice((1, 2, 3)),
        consumers=rng.choice((1, 2)),
        subscribers=rng.choice((0, 1, 2)),
        calls=rng.choice((20, 60, 120)),
        pace_ms=rng.choice((5.0, 50.0, 300.0)),
        burst=rng.choice((1, 4, 12)),
        active_s=rng.choice((15.0, 40.0)),
        strike_s=rng.choice((1.0, 2.5, 6.0)),
        strikes=() if calm else tuple(fault for fault in STRIKES if rng.random() < 0.4),
        interleave=rng.random() < 0.7,
        clocks_wrong=rng.random() < 0.3,
        named=rng.random() < 0.6,
        transactions=rng.choice((0.0, 0.3, 0.7)),
        moves=rng.random() < 0.5,
        rivals=rng.random() < 0.3,
        deleters=rng.choice((0, 1)),
        broadcasters=rng.choice((0, 1, 2)),
        filters=rng.random() < 0.7,
        ephemerals=rng.random() < 0.7,
        timeout_s=rng.choice((2.0, 5.0, 60.0)),
        retention_age_s=rng.choice((None, None, 5, 20)),
        net_ms=rng.choice(((0.1, 2.0), (1.0, 20.0), (5.0, 80.0))),
        settings=_with_archive(seed, _settings(rng)),
        on_objects=draw_weather(rng, OBJECT_FAULTS, intensity),
        on_records=draw_weather(rng, RECORD_FAULTS, intensity),
        kafka_producers=rng.choice((0, 1, 2)),
        kafka_readers=rng.choice((0, 1, 2)),
        guests=rng.choice((0, 1, 2)),
        upgrade_s=rng.choice((None, None, None, 4.0, 10.0, math.inf)),
    )
    theme = _joins if seed % 13 == JOINING_SEED else THEMES[seed % len(THEMES)]
    if theme := _one_channel if seed % 39 == ONE_CHANNEL_SEED else theme:
        plan.theme = theme.__name__.removeprefix("_")
        theme(plan, rng)
        draw_links(seed, plan)
        return plan
    draw_links(seed, plan)
    draw_splits(seed, plan)
    if plan.splits:
        plan.channels, plan.subscribers = 3, max(1, plan.subscribers)
        plan.upgrade_s = plan.upgrade_s and min(plan.upgrade_s, 4.0)
    return plan


def _small(plan: Plan) -> None:
    """Leave one producer and one consumer on a quick network, so that a short run suffices."""
    plan.producers = plan.consumers = plan.channels = 1
    plan.subscribers = plan.deleters = plan.broadcasters = plan.guests = 0
    plan.kafka_producers = plan.kafka_readers = 0
    plan.calls, plan.pace_ms, plan.burst, plan.active_s = 1_000, 300.0, 2, 10.0
    plan.moves, plan.rivals, plan.retention_age_s, plan.net_ms = False, False, None, (1.0, 20.0)
    plan.settings = replace(plan.settings, session_ttl_ms=3_000)


def _deposed(plan: Plan, rng: random.Random) -> None:
    """Leaders and their heirs sleep through their replacement, and clocks differ."""
    _small(plan)
    plan.deposes, plan.clocks_wrong, plan.combined, plan.coordinators = True, True, False, 1
    plan.members, plan.strikes, plan.active_s = 2, (), rng.choice((15.0, 25.0))
    plan.producers, plan.named, plan.transactions, plan.hesitation = 2, False, 0.4, 0.3
    # Without the tiny archive the log is not trimmed, so the judge sees every change of leader.
    plan.settings = replace(_settings(rng), pchannels=1, session_ttl_ms=3_000)


def _resets(plan: Plan, rng: random.Random) -> None:
    """Connections break while commits and batches are on their way."""
    _small(plan)
    plan.producers, plan.kafka_producers, plan.transactions = 2, 1, 0.7
    plan.subscribers, plan.upgrade_s = 1, rng.choice((None, math.inf))
    plan.hesitation, plan.pace_ms, plan.active_s = 0.0, 20.0, 6.0
    plan.members, plan.combined = 2, True
    plan.settings = replace(plan.settings, pchannels=1, tail_bytes=rng.choice((1_000, 3_000)))
    plan.strikes, plan.strike_s = (Fault.NET_RESET,), rng.choice((0.05, 0.15))
    plan.progress = "transaction committed"
    plan.on_objects.latency_ms = 50.0


def _checkpoints(plan: Plan, rng: random.Random) -> None:
    """Checkpoints are frequent, and overtake blocks that are slow or lost."""
    _small(plan)
    plan.producers, plan.transactions, plan.subscribers = 3, rng.choice((0.0, 0.3)), 1
    plan.pace_ms, plan.active_s, plan.retention_age_s = 200.0, 6.0, rng.choice((None, 2, 2))
    plan.ephemerals, plan.filters = True, False
    settings = with_tiny_archive(rng, plan.settings)
    plan.settings = replace(settings, checkpoint_age_ms=500, checkpoint_bytes=2_000)
    plan.on_objects = Weather(rates={Fault.REQUEST_LOST: 0.12}, latency_ms=3.0, timeout_ms=1_000.0)


def _impatient(plan: Plan, rng: random.Random) -> None:
    """Leaders die with a block on its way, and producers give up before the next one serves."""
    _small(plan)
    plan.producers, plan.timeout_s, plan.transactions, plan.spares_users = 2, 2.0, 0.0, True
    plan.members, plan.combined, plan.active_s = 2, False, rng.choice((10.0, 15.0))
    plan.strikes, plan.strike_s = (Fault.KILLED_AT_REQUEST,), 0.3
    plan.progress = "message acknowledged"


def _broadcasts(plan: Plan, rng: random.Random) -> None:
    """Coordinators die in the middle of broadcasts, while others wait for the same resources."""
    _small(plan)
    plan.producers, plan.consumers, plan.channels, plan.broadcasters = 0, 0, 3, 3
    plan.broadcasts, plan.broadcast_s, plan.active_s = 20, 0.1, 20.0
    plan.members, plan.combined, plan.spares_users = 2, True, True
    plan.strikes, plan.strike_s = (Fault.KILLED,), rng.choice((0.3, 1.0))
    plan.progress = "broadcast done"
    plan.settings = replace(plan.settings, pchannels=2)
    plan.on_objects.latency_ms = 100.0


def _deletions(plan: Plan, rng: random.Random) -> None:
    """Users lose what they use: channels are deleted, permissions change, and rivals take over."""
    _small(plan)
    plan.consumers, plan.deleters, plan.guests = 0, 2, 1
    plan.producers, plan.subscribers, plan.named, plan.rivals = 2, 2, True, True
    plan.members, plan.combined, plan.active_s = 2, True, 8.0
    # Without the tiny archive the log is not trimmed, so the judge sees what follows a deletion.
    plan.settings = replace(_settings(rng), pchannels=1, session_ttl_ms=3_000)
    plan.on_objects.latency_ms, plan.strike_s = 50.0, 1.0


def _joins(plan: Plan, rng: random.Random) -> None:
    """Slices are joined and trimmed under their readers, while members die."""
    _small(plan)
    plan.channels = plan.producers = plan.consumers = plan.members = 2
    plan.combined, plan.spares_users, plan.upgrade_s, plan.hesitation = True, True, None, 0.0
    # Only with a retention do the checks allow a channel to lose its start.
    plan.trims, plan.retention_age_s, plan.pace_ms = True, 30 * 86_400, 100.0
    plan.strikes, plan.progress = (Fault.KILLED_AT_REQUEST,), "join streamed"
    plan.settings = with_joins(with_tiny_archive(rng, plan.settings))


def _one_channel(plan: Plan, rng: random.Random) -> None:
    """A log's only channel is trimmed, so that it gets a partial archive."""
    strikes = plan.strikes
    _joins(plan, rng)
    plan.channels, plan.adds_channels, plan.strikes, plan.progress = 1, False, strikes, ""
    plan.kafka_producers = plan.kafka_readers = rng.choice((0, 1))
    plan.retention_age_s = rng.choice((8, plan.retention_age_s))


JOINING_SEED = 11  # of every thirteen
ONE_CHANNEL_SEED = 4  # of every 39
# Seeds take turns. A theme brings together what would rarely meet by chance; None stands for none.
THEMES = (_deposed, _resets, None, _checkpoints, _broadcasts, _impatient, None, _deletions)


def draw_splits(seed: int, plan: Plan) -> None:
    """Make the seeds that end in 0, 2, 5 or 7 split their logs."""
    if seed % 5 in (0, 2):
        rng = random.Random(f"stream splits {seed}")
        plan.splits = True
        # These are the producers, deleters, readers, subscribers, guests and workers.
        plan.old_clients = "".join(letter for letter in "pdrsvw" if rng.random() < 0.5)


def draw_links(seed: int, plan: Plan) -> None:
    """Let every third seed link all batches, unless it is about joins or has no tiny archive."""
    is_tiny = plan.settings.archive_interval_ms < DEFAULTS.archive_interval_ms
    if seed % 3 == 0 and is_tiny and plan.progress != "join streamed":
        plan.links = True
        plan.settings = replace(
            plan.settings,
            archive_link_bytes=1,
            archive_link_round_bytes=1,
            archive_dead_age_ms=random.Random(f"stream links {seed}").choice((2_000, 6_000)),
            archive_unreleased_bytes=2_000 if seed % 12 == 0 else DEFAULTS.archive_unreleased_bytes,
        )


def draw_budget(seed: int, plan: Plan) -> None:
    """Give the members of every seventh seed so little memory that their readers wait for it."""
    if seed % 7 == 3:
        budget_bytes = random.Random(f"stream budget {seed}").choice((8, 4_000, 40_000))
        plan.settings = replace(plan.settings, budget_bytes=budget_bytes)


def _settings(rng: random.Random) -> StreamSettings:
    return replace(
        DEFAULTS,
        pchannels=rng.choice((1, 2, 2)),
        expected_nodes=1,
        tail_bytes=rng.choice((1_000, 10_000, 1 << 20)),
        checkpoint_age_ms=rng.choice((500, 3_000, 60_000)),
        checkpoint_bytes=rng.choice((2_000, 1 << 20)),
        assembly_bytes=rng.choice((100, 1 << 20)),
        session_ttl_ms=rng.choice((3_000, 10_000)),
        beat_ms=1_000,
        append_timeout_ms=rng.choice((5_000, 20_000)),
        credit_bytes=rng.choice((500, 1 << 20)),
    )


def _with_archive(seed: int, settings: StreamSettings) -> StreamSettings:
    """With the default intervals, the archive begins its work only in the longest runs."""
    rng = random.Random(f"stream archive {seed}")
    return with_tiny_archive(rng, settings) if rng.random() < 0.5 else settings


def with_joins(settings: StreamSettings) -> StreamSettings:
    """Change a tiny archive so that a few messages cause a join, and a trim soon causes a purge."""
    return replace(
        settings,
        # A log with a single channel would have no archive.
        pchannels=1,
        archive_block_bytes=100,
        archive_built_bytes=300,
        # The larger joins are streamed, and the others are built in memory.
        archive_object_bytes=2_600,
        archive_slice_bytes=2_000,
        archive_unjoined_slices=0,
        archive_dead_age_ms=2_000,
    )


def with_tiny_archive(rng: random.Random, settings: StreamSettings) -> StreamSettings:
    """Shrink the archive's sizes and intervals, so that a run of seconds meets all of its work."""
    settings = replace(
        settings,
        archive_interval_ms=rng.choice((700, 1_500)),
        archive_min_age_ms=rng.choice((0, 0, 1_000)),
        archive_object_bytes=rng.choice((1_000, 10_000)),
        archive_built_bytes=rng.choice((300, 3_000)),
        archive_block_bytes=rng.choice((100, 1_000)),
        archive_apart_bytes=rng.choice((200, 1 << 20)),
        archive_dead_age_ms=rng.choice((2_000, 86_400_000)),
        compaction_max_keys=rng.choice((3, 1_000)),
        free_interval_ms=1_000,
        free_patience_ms=rng.choice((1, 1_500)),
        sweep_interval_ms=8_000,
    )
    # Most logs begin below their bound on slices and then cross it, some again after each trim.
    joined_bytes, unjoined = rng.choice(((300, 0), (1_500, 5), (1_500, 20), (6_000, 10)))
    joined_bytes = max(settings.archive_built_bytes, joined_bytes)
    return replace(settings, archive_slice_bytes=joined_bytes, archive_unjoined_slices=unjoined)


def draw_weather(rng: random.Random, faults: tuple[Fault, ...], intensity: float) -> Weather:
    """Draw how often each of these faults befalls a request."""
    rates = {
        fault: intensity * 10 ** rng.uniform(-3.0, -1.6)
        for fault in dict.fromkeys(faults)
        if rng.random() < 0.4
    }
    return Weather(
        rates={fault: rate for fault, rate in rates.items() if rate > 0},
        latency_ms=rng.choice((0.5, 3.0, 20.0)),
        late_ms=rng.choice((500.0, 5_000.0)),
        timeout_ms=rng.choice((500.0, 2_000.0)),
    )
