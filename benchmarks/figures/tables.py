"""The rows and columns of each table, by the name in its marker."""

from benchmarks.figures import sections
from benchmarks.figures.drawing import Cell, Extra, KafkaCell, Origin, Table
from benchmarks.figures.parts import BILLS, SMALL_LOADS
from benchmarks.figures.results import ROOT
from benchmarks.lasting.cases import CASES, KAFKA_WARM_UP_S
from tests.kafka import settings_table

PAGES = (ROOT / "docs/reference/performance.md", ROOT / "README.md")
RATE, LATENCY = "{mb_s} MB/s", "{p50_ms} / {p99_ms} ms"
BURST = "Each figure comes from a burst of {seconds:g} seconds."
NOT_SYNCED, SYNCED = "Kafka, not synced", Extra("Kafka, synced")
WARMED = (
    "Before each of its runs, Kafka gets the same load until its rate no longer rises, for at most "
    f"{KAFKA_WARM_UP_S / 60:g} minutes. Where it syncs, all its topics have `flush.messages=1`."
)


def log_row(store, system, part, prefix=""):
    cells = (Cell(f"log/{part}", one.replace("{", "{" + prefix)) for one in (RATE, LATENCY))
    return (store, system, *cells)


LOG = Table(
    ("Store", "System", "16 KiB entries in batches", "Single 1 KiB entries, p50 / p99"),
    [
        log_row("Disk", "Woodpecker", "disk"),
        log_row("Disk", "Kafka, synced", "kafka"),
        log_row("Disk", "Kafka, not synced", "kafka", "unsynced_"),
        log_row("Disk", "Pulsar, synced", "pulsar"),
        log_row("Disk", "Plain writes and syncs", "plain-disk"),
        log_row("MinIO", "Woodpecker", "minio"),
        log_row("MinIO", "Plain PUTs", "plain-minio"),
        log_row("Distant bucket", "Woodpecker", "distant"),
        log_row("Distant bucket", "Plain PUTs", "plain-distant"),
    ],
    Cell("log/disk", "The rates are bursts of {seconds:g} seconds, with their background work."),
)


def bulk_row(name, load, beside=("", ""), *, joins=False):
    ours = f"{name}/new"
    return (
        load,
        "Disk" if CASES[name].is_on_disk else "Bucket",
        Cell(ours, RATE, judged=True),
        Cell(f"{name}/joining", RATE, judged=True) if joins else "",
        Cell(ours, "{cpu_s_per_gb} s"),
        Cell(ours, "{written_per_byte:.1f}"),
        Cell(ours, "{quiet_p50_ms} / {quiet_p99_ms} ms"),
        *beside,
        Cell(ours, "{length}"),
    )


def rows_row(name, load):
    plain = Cell(f"{name}/anchor", RATE) if CASES[name].has_anchor else ""
    return bulk_row(name, load, (plain, ""), joins=not CASES[name].load.own_log)


def records_row(name, beside=("", ""), *, joins=False):
    load = CASES[name].load
    offered = f", {load.mb_s:g} MB/s offered" if load.mb_s else ""
    return bulk_row(name, f"Records, {load.partitions:,} partitions{offered}", beside, joins=joins)


def kafka_cells(case, figure, unit):
    return [KafkaCell(case, figure, unit, system) for system in ("anchor", "synced")]


KAFKA_FLOOD = kafka_cells("flood-disk", "mb_s", " MB/s")
BULK = Table(
    (
        "Load", "Store", "Rate", "Rate while joining", "CPU time for a GB", "Times written",
        "Quiet topic, p50 / p99", "Kafka or a plain log", SYNCED, "Runs",
    ),
    [
        records_row("flood-bucket", joins=True),
        records_row("steady-bucket", joins=True),
        records_row("flood-disk", KAFKA_FLOOD, joins=True),
        records_row("keep-4"),
        records_row("keep-32"),
        records_row("wide"),
        rows_row("shards-bucket", "Rows, four shards"),
        rows_row("shards-disk", "Rows, four shards"),
        rows_row("own-bucket", "Rows, one shard with its own log"),
        rows_row("own-bucket-submit", "The same with `submit`"),
        rows_row("own-disk", "Rows, one shard with its own log"),
    ],
    Cell("flood-disk/synced", WARMED),
)  # fmt: skip


def cores_row(offered, part):
    # A log that joins keeps everything, whatever its case says.
    runs = "{count}" if part.endswith("/joining") else "{length}"
    templates = (RATE, "{cores:.2f}", "{client_cores:.2f}", LATENCY, runs)
    return (offered, *(Cell(part, one, judged=one == RATE) for one in templates))


STEADY = f"{CASES['steady-bucket'].load.mb_s:g} MB/s"
CORES = Table(
    ("Offered", "Held", "Server's cores", "Clients' cores", "Send to receipt, p50 / p99", "Runs"),
    [
        cores_row("25 MB/s", "offered/25"),
        cores_row(STEADY, "steady-bucket/new"),
        cores_row("175 MB/s", "offered/175"),
        cores_row("No limit", "flood-bucket/new"),
        cores_row(f"{STEADY}, while joining", "steady-bucket/joining"),
        cores_row("No limit, while joining", "flood-bucket/joining"),
    ],
)


def small_cells(number):
    latency = LATENCY.replace("}", f"_{number}}}")
    return Cell("small/all", latency), Cell("small/all", latency.replace("{", "{kafka_"))


SMALL = Table(
    ("Messages a second", "Producers", "Readers", "Client", "Woodpecker", "Kafka"),
    [
        (
            f"{load.rate:,}", str(load.producers), str(load.readers),
            load.client.replace("java", "Java"), *small_cells(number),
        )
        for number, load in enumerate(SMALL_LOADS)
    ],
    Cell("small/all", BURST + " Kafka was first warmed up for {warm_up_s:.0f} seconds."),
)  # fmt: skip


def wait_row(load, members, name):
    cells = (Cell(f"waits/{members}", one) for one in (f"{{{name}_ms}} ms", f"{{{name}_puts:.1f}}"))
    return (load, str(members), *cells)


TRANSACTION = "A transaction with offsets, until a consumer has its messages, idle log"
WAITS = Table(
    ("Load", "Members", "Mean wait", "In PUTs"),
    [
        ("A lone message, idle log", "1", Cell("waits/1", "{one_put_ms} ms"), "1"),
        wait_row("A producer that waits for each message, busy log", 1, "busy_send_and_wait"),
        wait_row("A steady 500 messages a second", 1, "steady"),
        wait_row("The same on 24 partitions", 3, "recommended"),
        wait_row("The same with idempotence", 3, "idempotent"),
        wait_row("A synchronous commit of offsets, busy log", 1, "busy_commit"),
        wait_row(TRANSACTION, 1, "transaction"),
        wait_row("The same on a busy log", 1, "busy_transaction"),
        wait_row("The same across busy logs", 3, "busy_transaction"),
    ],
    Cell("waits/1", BURST),
)

PRODUCERS = Table(
    ("Client", "Settings", "Throughput", "Wait, p50"),
    [
        (
            client,
            ", ".join(f"`{one}`" for one in settings.split()) or "Defaults",
            Cell("producers/all", f"{{mb_s_{number}}} MB/s"),
            Cell("producers/all", f"{{p50_ms_{number}}} ms"),
        )
        for number, (client, settings) in enumerate(settings_table.ROWS)
    ],
    Cell("producers/all", BURST),
)


def fleet_row(name, result, event=""):
    fleet, ours = CASES[name].load, f"{name}/new"
    load = (
        f"`{name}`: {fleet.producers:,} producers offer {fleet.rate:,.0f} messages of "
        f"{fleet.size_bytes:,} bytes a second to {fleet.partitions:,} partitions, and "
        f"{fleet.groups} groups read them.{event}"
    )
    return (load, Cell(ours, result), Cell(ours, "{cores:.2f}"), "", "", Cell(ours, "{length}"))


def coordination_cells(unit):
    ours = Cell(f"{unit}/new", f"{{{unit}_s}} a second", judged=True)
    return ours, *kafka_cells(unit, f"{unit}_s", " a second")


def coordination_row(unit, load):
    (ours, *kafka), part = coordination_cells(unit), f"{unit}/new"
    return (load, ours, Cell(part, "{cores:.2f}"), *kafka, Cell(part, "{length}"))


CARRIED = (
    "{acked_s} a second are acknowledged, and the slowest group reads {slowest_s}. "
    "The p99 is {p99_ms} ms, and that of a light client {light_p99_ms} ms."
)
RECOVERED = (
    "The groups read normally after {whole_recovered_s:.0f} s. "
    "The worst p99 is {whole_worst_p99_ms} ms."
)
CLIENTS = Table(
    ("Load", "Woodpecker", "Its cores", NOT_SYNCED, SYNCED, "Runs"),
    [
        fleet_row("ordinary", CARRIED),
        fleet_row("overload", CARRIED),
        fleet_row("failover", RECOVERED, " One of two members is killed and restarted."),
        coordination_row("commits", "1,000 groups commit 8 offsets at a time."),
        coordination_row("transactions", "1,000 producers commit a record and offsets at a time."),
    ],
    Cell("commits/synced", WARMED),
)


def database_row(load, part, *templates):
    return (load, *(one and Cell(f"database/{part}", one) for one in templates))


DATABASE = Table(
    ("Load", "Woodpecker", "Beside it"),
    [
        database_row(
            "A replica's `catch_up` while the logs are written, in mode `quorum`, p50",
            "reads", "{read_ms} ms", "{write_ms} ms for a write",
        ),
        database_row(
            "A new replica reads rows of 512 bytes, including its start",
            "restarts", RATE + " over {backlog_mb} MB", "{batches_mb_s} MB/s for `consume_batches`",
        ),
        database_row(
            "A replica restarts from a snapshot",
            "restarts", "{restart_s} s for {state_mb} MB, with {beyond_mb} MB of further memory", "",
        ),
        database_row("A lone barrier, on the model", "reads", "{barrier_ms} ms", ""),
        database_row("Barriers from 64 callers, on the model", "reads", "{barriers_s} a second", ""),
        database_row(
            "Jobs in batches, with a prefetch of 100",
            "jobs", "{batched_s} a second", "{redis_batched_s} for Redis",
        ),
        database_row(
            "Jobs, one at a time", "jobs", "{single_s} a second", "{redis_single_s} for Redis"
        ),
        database_row(
            "From send to worker at 500 jobs a second, p50 / p99",
            "jobs", LATENCY, "{redis_p50_ms} / {redis_p99_ms} ms for Redis",
        ),
    ],
)  # fmt: skip

COST = Table(
    ("Settings", "Cost a month", "Send to receipt, p50 / p99"),
    [
        (
            f"`{' '.join(flags)}`" if flags else "The defaults, with three shared logs",
            Cell(f"cost/{name}", "${usd}"),
            Cell(f"cost/{name}", LATENCY),
        )
        for name, flags in BILLS.items()
    ],
    Cell("cost/defaults", "The requests of {seconds:g} seconds are scaled to a month."),
)

# The README shows only cells that the page has too.
SERVER = Table(
    ("Load", "Woodpecker", NOT_SYNCED, SYNCED),
    [
        ("8 kB records, distant bucket", Cell("flood-bucket/new", RATE, judged=True), "", ""),
        ("8 kB records, disk", Cell("flood-disk/new", RATE, judged=True), *KAFKA_FLOOD),
        ("Commits, distant bucket", *coordination_cells("commits")),
        ("Transactions, distant bucket", *coordination_cells("transactions")),
    ],
)

TABLES = {
    "log": LOG,
    "bulk": BULK,
    "cores": CORES,
    "catching-up": sections.CATCHING_UP,
    "small": SMALL,
    "interfaces": sections.INTERFACES,
    "waits": WAITS,
    "producers": PRODUCERS,
    "clients": CLIENTS,
    "database": DATABASE,
    "snapshots": sections.SNAPSHOTS,
    "conditions": sections.CONDITIONS,
    "cost": COST,
}
BLOCKS = {**TABLES, "server": SERVER, "origin": Origin()}
