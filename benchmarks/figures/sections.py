"""The sections of performance.md that are written whole, with their headings and their prose."""

from benchmarks.conditions.__main__ import BURST, PROCESSES
from benchmarks.conditions.clients import KEYS, TASKS, VALUE
from benchmarks.figures.drawing import Cell, Section, Table
from benchmarks.figures.programs import CHANNEL, COMMAND_FACTOR, WAYS, key_of


def reader_row(label, reader):
    templates = (
        "{%s_mb_s} MB/s", "{%s_share_of_bare:.0%%}", "{%s_server_s_cpu_s_gb} s",
        "{%s_reader_s_cpu_s_gb} s",
    )  # fmt: skip
    return (label, *(Cell("catching-up/bucket", template % reader) for template in templates))


CATCHING_UP = Section(
    "Catching up",
    "A native client writes rows of 3 kB to four partitions on the distant bucket. The server is "
    "then restarted, which empties its caches, and the readers take turns to read all rows. "
    "*Plain GETs* fetch as many bytes without a server, 16 requests of 8 MiB at a time.",
    Table(
        ("Reader", "Rate", "Share of plain GETs", "Server's CPU time for a GB", "Reader's"),
        [
            reader_row("`consume_batches`", "consume_batches"),
            reader_row("A replica", "replica"),
            reader_row("librdkafka", "librdkafka"),
            ("Plain GETs", Cell("catching-up/bucket", "{bare_mb_s} MB/s"), "", "", ""),
        ],
        Cell("catching-up/bucket", "The figures are medians of {rounds} runs over {size:,} MB."),
    ),
    "A reader's figures include its start. For librdkafka, the server converts each native message "
    "into Kafka's format.",
)


def way_row(job, case, label):
    wall, client, server = (
        Cell("interfaces/all", f"{{{key_of(case.way, name)}}} µs")
        for name in ("wall", "client", "server")
    )
    return (job, label, wall, client, server if case.shape.partitions else "")


INTERFACES = Section(
    "A small message through each interface",
    f"One client writes or reads JSON objects of {CHANNEL.size} bytes on a disk. In a channel, they "
    f"have keys and go to {CHANNEL.partitions} partitions. A plain log runs in the client's "
    "process. Python's calls use asyncio unless they are marked as blocking. All times are for "
    "one message.",
    Table(
        ("Task", "Interface", "Elapsed time", "Client's CPU time", "Server's CPU time"),
        [
            way_row("" if number else job.capitalize(), case, label)
            for job, cases in WAYS.items()
            for number, (case, label) in enumerate(cases.items())
        ],
        Cell(
            "interfaces/all",
            "The figures are medians of {rounds} bursts of up to {size:,} messages. A command gets "
            f"{COMMAND_FACTOR} times as many, and its figures include its start.",
        ),
    ),
    "A client that waits for each message pays for a sync each time. Messages that are in flight "
    "together share one.",
)  # fmt: skip


def transfer_row(label, step):
    templates = ("{%s_mb_s} MB/s", "{%s_bare_mb_s} MB/s", "{%s_added_mb} MB")
    return (label, *(Cell("snapshots/rates", template % step) for template in templates))


def engine_row(label, template):
    engines = ("sqlite", "rocksdb")
    return (label, *(Cell(f"snapshots/{engine}", template % engine) for engine in engines))


SNAPSHOTS = Section(
    "Snapshots",
    "A [replica](channel-replicas.md) saves a state of random bytes through one server to the "
    "distant bucket, and a new node loads it. *Plain requests* move as many bytes without a "
    "server, 16 requests of 8 MiB at a time.",
    Table(
        ("Step", "Rate", "Plain requests", "The node's added memory"),
        [
            transfer_row("The first snapshot, after `save` has returned", "first_snapshot"),
            transfer_row("A new node loads it", "load"),
            transfer_row("The same with `load_in_thread=True`", "load_in_thread"),
        ],
        Cell("snapshots/rates", "The figures are medians of {rounds} runs with {size:,} MB."),
    ),
    "Later snapshots upload only what has changed. Here the state has the same size, and consists "
    "of an engine's files with rows of 1 kB. SQLite's `checkpoint` copies its file, whereas "
    "RocksDB's makes hard links. The figures come from the third snapshot of a single run.",
    Table(
        ("Figure", "SQLite", "RocksDB"),
        [
            engine_row("Share uploaded after 1% of new rows", "{%s_appends_percent}%%"),
            engine_row("The same after random updates of 0.1% of the rows", "{%s_updates_percent}%%"),
            engine_row("Longest pause of `apply` during a snapshot", "{%s_appends_pause_ms} ms"),
            engine_row("A node restarts with its own files", "{%s_appends_restart_s} s"),
            engine_row("A new node starts", "{%s_appends_new_node_s} s"),
        ],
    ),
    "RocksDB's share varies widely, because each of its compactions writes whole files again.",
)  # fmt: skip


def condition_row(load, store, part, *templates):
    cells = (template and Cell(f"conditions/{part}", template) for template in templates)
    return (load, store, *cells)


CONDITIONS = Section(
    "Conditional writes",
    f"The messages are small, with at most {len(VALUE)} bytes, and go to one partition. NATS "
    "JetStream checks each key's last sequence number. Both servers sync before they acknowledge, "
    "but NATS does so for each message, while Woodpecker's concurrent writes share a sync.",
    Table(
        ("Load", "Store", "Woodpecker", "Beside it"),
        [
            condition_row(
                f"{TASKS} tasks compare and set {KEYS:,} keys with `unchanged_since`", "Disk", "swaps",
                "{swaps_s} a second", "{sends_s} without a condition, and {nats_swaps_s} for NATS",
            ),
            condition_row(
                f"{BURST:,} concurrent writes, of which a tenth conflict", "Distant bucket", "waits",
                "{burst_ms} ms for all", "{burst_lone_ms} ms for a lone write",
            ),
            condition_row(
                "`transact` without a conflict, p50", "Distant bucket", "waits",
                "{transact_ms} ms", "{transact_lone_ms} ms for a lone write",
            ),
            condition_row(
                f"{PROCESSES} processes increment one key with `transact`", "Disk", "waits",
                "{increments_s} a second, with a p99 of {p99_ms} ms", "",
            ),
        ],
    ),
    "All of these are bursts. Of the [conditional writes](channels.md#conditional-writes) that "
    "race for one key, only one succeeds, so spread busy counters over several keys.",
)  # fmt: skip
