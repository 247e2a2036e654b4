"""What one seed draws: how large the world is, who lives in it, and what goes wrong how often.

Swarm testing: each seed leaves out about half of the faults and features, so that those left meet each
other in ways that an average of everything never would.
"""

import random
from collections.abc import Callable
from dataclasses import dataclass, field, fields
from typing import Any

from woodpecker.testing.sim.weather import (
    DESTROYING,
    OBJECT_FAULTS,
    RECORD_FAULTS,
    TEARING,
    Fault,
    Weather,
)

STRIKES = (
    Fault.KILLED,
    Fault.KILLED_AT_REQUEST,
    Fault.STOPPED,
    Fault.STOPPED_AT_REQUEST,
    Fault.STOPPED_LONG,
    Fault.REFUSING,
    Fault.SILENT,
    Fault.MUTE,
    Fault.CUT_OFF,
    Fault.CLOCK_JUMP,
)
NODE_STRIKES = tuple(
    fault for fault in Fault if fault.name.startswith(("NODE", "DISK", "NET_", "DRAINED"))
)
DOWN_S = (0.0, 1.0, 15.0)  # a node that was struck stays down for one of these times
KINDS = ("object", "quorum")
STREAM = "stream"  # a streaming service: testing/internal/stream_sim
KAFKA = "kafka"  # Kafka applications on it, with the archive: testing/internal/kafka_sim
QUEUE = "queue"  # work queues on top of that: testing/internal/queue_sim
ACCOUNTS = "accounts"  # conditional writes on a streaming service: tests/kit/accounts


@dataclass(slots=True, kw_only=True)
class Plan:
    """Everything a seed decides beforehand; printed at the head of a trace.

    Attributes:
        theme: what the seed is about, beside chance. logs, writers, followers, carers: how many; writers and carers are spread over the logs.
        calls: how many calls each life of a writer makes; tasks: by how many tasks.
        active_s: how long faults strike. strikes: those that do, every ``strike_s`` on average.
        options: of the logs. interleave: processes take turns by chance. tiny: limits that only long
        logs reach (pages) are small. page_objects: of a listing.
        lone: writers mostly make single appends, many of which skip the queue.
        small_blocks: blocks are soon full, so several are in flight at once.
        uneven: every second process is far from the stores.
        chores: methods of ``CarerRole``, one for each carer; if empty, carers do a bit of all.
        rest_ms: a process pauses for up to one of these times before it opens its next writer.
        ambushed: the only requests at which processes are struck; if empty, all steps of the protocol.
        progress: what must happen between two strikes, as in ``Nemesis.run``.
        writers_die_too: writers are killed whenever a disk loses data, so they cannot repair it.
            Their successors wait for that node.
        pace_ms, care_ms: pauses between calls of a writer's task and between the acts of a carer.
        nodes, node_strikes, node_down_s, disk_bytes, node_queue_bytes, net_ms, sync_ms: of kind quorum.
        impatient_nodes: nodes take a writer for silent after a fraction of a second.
        long_stop_s: how long a process is stopped that others take for dead.
        trims: "no", "hold" (cursors hold them), "free". With ``ends``, ``deletes``, ``alters`` logs
        are ended, deleted and made anew, altered. late_sleepers: some who were stopped wake only when
            all has been settled; late_trim: and trimmed away.
    """

    kind: str = "object"
    theme: str = ""
    logs: int = 1
    writers: int = 2
    followers: int = 1
    carers: int = 1
    lives: int = 10
    rest_ms: tuple[float, ...] = (10, 1_000, 5_000)
    calls: int = 20
    tasks: int = 2
    pace_ms: float = 10.0
    care_ms: float = 300.0
    active_s: float = 10.0
    strike_s: float = 2.0
    strikes: tuple[Fault, ...] = ()
    progress: str = ""
    ambushed: tuple[str, ...] = ()
    writers_die_too: bool = False
    clocks_wrong: bool = False
    interleave: bool = True
    tiny: bool = False
    lone: bool = False
    small_blocks: bool = False
    uneven: bool = False
    chores: tuple[str, ...] = ()
    page_objects: int = 1000
    background: bool = True
    producers: bool = False
    gives_up: float = 0.0
    trims: str = "no"
    ends: bool = False
    deletes: bool = False
    alters: bool = False
    late_sleepers: bool = False
    late_trim: bool = False
    nodes: int = 0
    impatient_nodes: bool = False
    node_strikes: tuple[Fault, ...] = ()
    disk_bytes: int = 256 << 20
    node_down_s: tuple[float, ...] = DOWN_S
    node_queue_bytes: int = 4 << 20
    net_ms: tuple[float, float] = (0.05, 1.0)
    sync_ms: tuple[float, float] = (0.05, 0.5)
    long_stop_s: tuple[float, float] = (60.0, 900.0)
    options: dict[str, Any] = field(default_factory=dict)
    on_objects: Weather = field(default_factory=Weather)
    on_records: Weather = field(default_factory=Weather)

    def __str__(self) -> str:
        return " ".join(
            f"{f.name}={getattr(self, f.name)}"
            for f in fields(self)
            if not f.name.startswith("on_")
        )

    def weathers(self) -> tuple[Weather, Weather]:
        """Of a new process: of its own, so that it can change for one alone."""
        return self.on_objects.copy(), self.on_records.copy()


def draw(seed: int, kind: str = "any") -> Plan:
    """The plan of a seed; the same for ever, as long as this file stays the same."""
    rng = random.Random(f"plan {seed}")
    turn, odd = divmod(seed, len(KINDS))
    plan = _any(rng, KINDS[odd] if kind == "any" else kind)
    if plan.kind == "quorum":
        _on_nodes(plan, rng)
    # Themes take turns, so that every range of seeds has its share of each.
    themes = THEMES[plan.kind]
    if theme := themes[turn % len(themes)]:
        plan.theme = theme.__name__.removeprefix("_")
        theme(plan, rng)
    if rng.random() < (0.04 if theme else 0.2):
        _lone(plan, rng)
    if plan.nodes and turn % 4 == 1:
        _impatient_nodes(plan)
    return plan


def _impatient_nodes(plan: Plan) -> None:
    """Let nodes close the segments of writers that are stopped, cut off or dead."""
    plan.impatient_nodes = True
    plan.options["segment_max_age_s"] = 1


def _lone(plan: Plan, rng: random.Random) -> None:
    """Leave out what keeps appends in the queue, so that the straight path meets the faults."""
    plan.lone, plan.tasks, plan.calls = True, rng.choice((1, 1, 2)), max(20, plan.calls)
    plan.options |= {"linger_ms": 0, "compression": "none"}
    plan.options["segment_max_blocks"] = max(8, plan.options["segment_max_blocks"])


def _on_nodes(plan: Plan, rng: random.Random) -> None:
    """Nodes, and what befalls them; buckets then hold only what is sealed."""
    plan.nodes = rng.choice((2, 3, 3, 3, 4, 5))
    plan.options["mode"] = "quorum"
    plan.options["replicas"] = 5 if plan.nodes == 5 and rng.random() < 0.5 else 3
    if rng.random() < 0.85:
        left_out = TEARING if rng.random() < 0.5 else DESTROYING  # never both: see the nemesis
        possible = [fault for fault in NODE_STRIKES if fault not in left_out]
        plan.node_strikes = tuple(fault for fault in possible if rng.random() < 0.4)
    plan.disk_bytes = rng.choice((24 << 20, 256 << 20, 256 << 20))
    plan.net_ms = rng.choice(((0.05, 1.0), (0.5, 10.0), (5.0, 60.0)))
    plan.sync_ms = rng.choice(((0.05, 0.5), (1.0, 10.0)))
    plan.long_stop_s = (15.0, 60.0)
    plan.strikes = tuple(fault for fault in plan.strikes if rng.random() < 0.6)
    plan.node_queue_bytes = rng.choice((20_000, 4 << 20, 4 << 20))


def _any(rng: random.Random, kind: str) -> Plan:
    intensity = rng.choice((0.0, 0.3, 1.0, 1.0, 2.0))
    logs = rng.choice((1, 1, 1, 2))
    return Plan(
        kind=kind,
        logs=logs,
        writers=rng.choice((1, 2, 2, 3)) + (logs - 1),
        followers=rng.choice((0, 1, 1, 2)),
        carers=rng.choice((0, 1, 2, 4)),
        care_ms=rng.choice((30.0, 300.0, 1_500.0)),
        calls=rng.choice((2, 10, 20, 60)),
        tasks=rng.choice((1, 2, 4)),
        pace_ms=rng.choice((0.0, 5.0, 50.0, 300.0)),
        active_s=rng.choice((2.0, 8.0, 8.0, 20.0)),
        strike_s=rng.choice((0.5, 1.5, 4.0)),
        strikes=_some(rng, STRIKES) if rng.random() < 0.85 else (),
        clocks_wrong=rng.random() < 0.3,
        interleave=rng.random() < 0.7,
        tiny=rng.random() < 0.2,
        small_blocks=rng.random() < 0.4,
        uneven=rng.random() < 0.1,
        page_objects=rng.choice((3, 20, 1000)),
        background=rng.random() < 0.8,
        producers=rng.random() < 0.3,
        gives_up=rng.choice((0.0, 0.0, 0.05, 0.2)),
        trims=rng.choice(("no", "hold", "hold", "free")),
        ends=rng.random() < 0.1,
        deletes=rng.random() < 0.1,
        alters=rng.random() < 0.2,
        late_sleepers=rng.random() < 0.5,
        late_trim=rng.random() < 0.5,
        options=_options(rng),
        on_objects=_weather(rng, OBJECT_FAULTS, intensity, slow=4.0),
        on_records=_weather(rng, RECORD_FAULTS, intensity, slow=1.0),
    )


def _some(rng: random.Random, faults: tuple[Fault, ...]) -> tuple[Fault, ...]:
    return tuple(fault for fault in faults if rng.random() < 0.5)


def _weather(
    rng: random.Random, faults: tuple[Fault, ...], intensity: float, *, slow: float
) -> Weather:
    rates = {
        fault: intensity * 10 ** rng.uniform(-2.7, -1.2)
        for fault in dict.fromkeys(faults)
        if rng.random() < 0.5
    }
    return Weather(
        rates={fault: rate for fault, rate in rates.items() if rate > 0},
        latency_ms=slow * rng.choice((0.1, 1.0, 5.0, 40.0)),
        late_ms=rng.choice((500.0, 5_000.0, 30_000.0)),
        timeout_ms=rng.choice((300.0, 2_000.0, 8_000.0)),
    )


def _options(rng: random.Random) -> dict[str, Any]:
    options: dict[str, Any] = {
        "segment_max_blocks": rng.choice((1, 2, 3, 8, 30)),
        "segment_max_bytes": rng.choice((64 << 10, 256 << 20)),
        "segment_max_age_s": rng.choice((1, 5, 3600)),
        "append_timeout_ms": rng.choice((500, 3_000, 20_000)),
        "queue_max_bytes": rng.choice((64 << 10, 64 << 20)),
        "linger_ms": rng.choice((0, 0, 20)),
        "compression": rng.choice(("none", "lz4", "zstd")),
    }
    if rng.random() < 0.15:
        options["retention_age_s"] = rng.choice((1, 5, 60))
    if rng.random() < 0.15:
        options["retention_bytes"] = rng.choice((1, 20_000))
    return options


# --- themes: what must come together, and seldom would by chance -----------------------------------------


def _stale(plan: Plan, rng: random.Random) -> None:
    """Who sleeps for long, in the middle of anything, and wakes in a world that went on without him."""
    plan.late_sleepers, plan.writers = True, max(2, plan.writers)
    plan.strikes = (Fault.STOPPED, Fault.STOPPED_AT_REQUEST, Fault.STOPPED_LONG, Fault.MUTE)
    plan.strike_s = 0.5
    plan.trims, plan.late_trim = rng.choice((("free", True), (plan.trims, False)))


def _rebirth(plan: Plan, rng: random.Random) -> None:
    """Logs are deleted and made anew while their writers sleep."""
    plan.deletes, plan.carers, plan.care_ms = True, 2, 100.0
    plan.strikes = (*plan.strikes, Fault.STOPPED, Fault.STOPPED_LONG)
    plan.strike_s, plan.calls = 0.5, rng.choice((2, 10))
    plan.pace_ms = rng.choice((50.0, 300.0))


def _plain(plan: Plan) -> None:
    """Leave one log that lives on and keeps its entries, so that a short run suffices."""
    plan.logs, plan.active_s, plan.gives_up, plan.uneven = 1, 5.0, 0.0, False
    plan.trims, plan.ends, plan.deletes, plan.alters = "no", False, False, False
    plan.followers, plan.carers = min(1, plan.followers), min(1, plan.carers)
    plan.on_objects, plan.on_records = Weather(latency_ms=4.0), Weather()
    plan.options |= {"segment_max_bytes": 256 << 20, "queue_max_bytes": 64 << 20}
    for name in ("retention_age_s", "retention_bytes"):
        plan.options.pop(name, None)


def _cursors(plan: Plan, rng: random.Random) -> None:
    """Cursors come and go while slower processes make trims that must respect them."""
    _plain(plan)
    plan.trims, plan.followers, plan.carers, plan.care_ms = "hold", 0, 2, 100.0
    plan.chores, plan.uneven = ("brief_cursor", "trim"), True
    plan.writers, plan.tasks, plan.calls, plan.pace_ms = 1, 1, 60, 300.0
    plan.options["segment_max_blocks"] = 30
    plan.on_objects.latency_ms, plan.on_records.latency_ms = 0.05, rng.choice((1.0, 3.0))
    plan.strikes, plan.active_s, plan.rest_ms = (), 8.0, (10,)


def _sweeps(plan: Plan, rng: random.Random) -> None:
    """A slow process collects garbage while quick ones seal what it last saw unsealed."""
    _plain(plan)
    plan.carers, plan.care_ms, plan.chores, plan.uneven = 2, 100.0, ("clean",), True
    plan.writers, plan.tasks, plan.calls, plan.pace_ms = 1, 1, 20, 200.0
    plan.on_records.latency_ms, plan.background = 3.0, True
    plan.options["segment_max_blocks"], plan.rest_ms = rng.choice((1, 2)), (10,)
    plan.strikes, plan.on_objects.rates = (), {Fault.PARTIAL: 0.3}


def _unclear(plan: Plan, rng: random.Random) -> None:
    """A writer without rivals often has to find out what became of a block, and its reads fail."""
    _plain(plan)
    plan.writers, plan.strikes, plan.calls, plan.pace_ms = 1, (), 20, 50.0
    plan.options["segment_max_blocks"] = rng.choice((8, 30))
    plan.on_objects.rates = {Fault.ERROR_BEFORE: 0.2, Fault.ERROR_AFTER: 0.1, Fault.REPEATED: 0.03}
    plan.producers, plan.gives_up, plan.rest_ms = True, 0.3, (100,)
    plan.on_records.rates = {Fault.READ_FAILED: 0.3, Fault.ERROR_AFTER: 0.3}


def _straight(plan: Plan, rng: random.Random) -> None:
    """Appends skip the queue while the blocks of other tasks come and go."""
    plan.logs, plan.writers, plan.rest_ms, plan.active_s = 1, 1, (100,), 4.0
    plan.carers, plan.pace_ms = min(1, plan.carers), rng.choice((20.0, 50.0))
    plan.on_objects.latency_ms = 4.0
    _lone(plan, rng)
    plan.tasks = 2


def _overtaken(plan: Plan, rng: random.Random) -> None:
    """While a writer waits for a lost response, its successor moves on and its segment is paged."""
    _plain(plan)
    plan.writers, plan.tasks, plan.calls, plan.pace_ms = 3, 1, 20, 50.0
    plan.tiny, plan.background, plan.strikes = True, True, ()
    plan.trims, plan.carers, plan.care_ms, plan.chores = "free", 2, 500.0, ("trim", "clean")
    plan.followers, plan.rest_ms = 0, (1_000,)
    plan.options |= {"segment_max_blocks": rng.choice((2, 3)), "append_timeout_ms": 20_000}
    plan.on_objects.rates, plan.on_objects.timeout_ms = {Fault.REPLY_LOST: 0.1}, 8_000.0


def _gaps(plan: Plan, rng: random.Random) -> None:
    """Many blocks under way, some of them lost, their writer killed, and eyes on the tail."""
    _plain(plan)
    plan.tasks, plan.pace_ms, plan.calls, plan.small_blocks = 4, 0.0, 20, True
    plan.options |= {"segment_max_blocks": 30, "linger_ms": 0, "append_timeout_ms": 500}
    plan.on_objects.latency_ms = rng.choice((5.0, 20.0))
    plan.on_objects.timeout_ms = 2_000.0  # longer than a writer waits, who leaves a gap behind
    plan.on_objects.rates = {Fault.REQUEST_LOST: 0.1, Fault.SLOW: 0.05, Fault.LATE: 0.05}
    plan.on_records.rates, plan.on_records.latency_ms = {}, 1.0
    plan.writers, plan.rest_ms = rng.choice((1, 1, 2)), (500,)
    plan.strikes = _some(rng, (Fault.KILLED, Fault.KILLED_AT_REQUEST, Fault.STOPPED_LONG))
    plan.strike_s, plan.carers, plan.care_ms, plan.chores = 1.5, 1, 100.0, ("tail",)


def _forgetful(plan: Plan, rng: random.Random) -> None:
    """One node loses what it had, while writers die in the middle of a segment and another is away."""
    _plain(plan)
    plan.nodes, plan.writers, plan.active_s = 3, 1, 8.0
    plan.options |= {"replicas": 3, "segment_max_blocks": 1000, "segment_max_age_s": 7200}
    plan.node_strikes = (rng.choice(DESTROYING), Fault.NODE_LOST)
    plan.node_down_s, plan.writers_die_too, plan.net_ms = (0.0,), True, (0.05, 1.0)
    plan.strikes, plan.strike_s, plan.followers, plan.carers = (), 0.3, 0, 0
    plan.progress, plan.sync_ms = "message Advance", (0.05, 0.5)
    plan.tasks, plan.calls, plan.pace_ms = 1, 60, 300.0


def _set_back(plan: Plan, rng: random.Random) -> None:
    """One node gets an old copy of its disk back, again and again, and the writer dies with it."""
    _forgetful(plan, rng)
    plan.node_strikes, plan.pace_ms = (Fault.NODE_SET_BACK,), 100.0


def _flipped(plan: Plan, rng: random.Random) -> None:
    """One node's journal is damaged again and again, and the writer dies with it."""
    _forgetful(plan, rng)
    plan.node_strikes = (Fault.NODE_FLIPPED,)


def _sleepers(plan: Plan, rng: random.Random) -> None:
    """Writers fall asleep as they take over, and wake when the nodes have dropped that segment."""
    _plain(plan)
    plan.writers, plan.tasks, plan.calls, plan.pace_ms, plan.rest_ms = 3, 1, 20, 100.0, (1_000,)
    plan.followers, plan.carers, plan.node_strikes = 0, 0, ()
    plan.strikes, plan.strike_s = (Fault.STOPPED_AT_REQUEST,), 0.2
    plan.ambushed, plan.late_sleepers = ("put manifest",), True
    plan.options["segment_max_blocks"] = rng.choice((3, 30))


def _beaten(plan: Plan, rng: random.Random) -> None:
    """Writers lose touch with nodes, are overtaken, and come back with blocks under way."""
    _plain(plan)
    plan.writers, plan.tasks, plan.followers, plan.nodes = 3, 2, 1, max(3, plan.nodes)
    plan.node_strikes = (Fault.NET_CUT, Fault.NET_ONE_WAY, Fault.NET_SLOW, Fault.NET_RESET)
    plan.strikes = (Fault.STOPPED, Fault.STOPPED_LONG, Fault.STOPPED_AT_REQUEST)
    plan.strike_s, plan.calls, plan.pace_ms = 0.2, 20, rng.choice((5.0, 50.0))
    plan.options["segment_max_blocks"] = rng.choice((8, 30))
    plan.options["append_timeout_ms"] = 20_000
    plan.sync_ms = rng.choice(((1.0, 10.0), (5.0, 100.0)))
    plan.rest_ms, plan.small_blocks = (1_000,), True
    plan.node_queue_bytes = rng.choice((20_000, 4 << 20))


def _storm(plan: Plan, rng: random.Random) -> None:
    """Every fault of nodes that keeps their synced data strikes, so that few seeds meet them all."""
    _plain(plan)
    plan.node_strikes = tuple(fault for fault in NODE_STRIKES if fault not in DESTROYING)
    plan.strikes, plan.strike_s, plan.followers = (), rng.choice((0.3, 0.6)), 1
    plan.tasks, plan.calls, plan.pace_ms, plan.ends = 1, 20, 300.0, True
    plan.on_records.rates = {Fault.WATCH_LATE: 0.1, Fault.WATCH_EARLY: 0.1}


Theme = Callable[[Plan, random.Random], None]
# With None, a seed has no theme.
THEMES: dict[str, tuple[Theme | None, ...]] = {
    "object": (
        _stale,
        _rebirth,
        _cursors,
        _sweeps,
        _unclear,
        _overtaken,
        _gaps,
        _straight,
        _gaps,
        None,
        None,
    ),
    "quorum": (
        _stale,
        _rebirth,
        _sleepers,
        _forgetful,
        _beaten,
        None,
        _flipped,
        _beaten,
        _set_back,
        _storm,
        None,
    ),
}
