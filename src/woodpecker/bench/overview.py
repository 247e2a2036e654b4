"""``bench overview``: one log on three stores, beside Kafka, Pulsar and each store's own limit."""

from __future__ import annotations

import asyncio
import os
import shutil
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from woodpecker.bench import loads
from woodpecker.bench.append import Say, limits_of, size_text
from woodpecker.bench.distant.distance import Distance
from woodpecker.bench.distant.flood import wait_until_sealed
from woodpecker.bench.distant.proxy import delayed
from woodpecker.bench.distant.server import PUT_MS
from woodpecker.bench.figures import Slice, latency_figures, rate_figures, total
from woodpecker.bench.pairs import Measure, Plan, in_turn
from woodpecker.bench.payloads import Payloads
from woodpecker.bench.peers import kafka, pulsar
from woodpecker.bench.peers.base import NotHere, PeerLog, PeerPlace
from woodpecker.bench.peers.run import BATCH_ENTRIES, BATCHES_AT_ONCE, cache_directory
from woodpecker.bench.raw_object import PUT_BYTES
from woodpecker.bench.report import Report, Row, heading
from woodpecker.bench.servers import started
from woodpecker.bench.target import Target, make_target, open_target
from woodpecker.client.log import Log
from woodpecker.errors import InvalidRequest
from woodpecker.host.programs import ProgramMissing

BULK_BYTES, SINGLE_BYTES = 16 << 10, 1 << 10
# A batch is atomic, so it is one request to a bucket. There the log gets batches of the size of the
# plain PUTs, and both have as many bytes in flight as the systems on a disk.
PUT_ENTRIES = PUT_BYTES // BULK_BYTES
PUTS_AT_ONCE = BATCH_ENTRIES * BATCHES_AT_ONCE // PUT_ENTRIES
DISK, MINIO, DISTANT = "Local disk", "MinIO", f"Distant bucket, PUT {PUT_MS:g} ms"
PEERS = {"Kafka": kafka.started, "Pulsar": pulsar.started}
NAMES = {"Kafka, page cache": "Kafka, not synced", "Pulsar": "Pulsar, synced"}
SEPARATOR = ": "
COLUMNS = (
    "Store",
    "System",
    f"{size_text(BULK_BYTES)} entries in batches",
    f"{size_text(SINGLE_BYTES)} entries one at a time, p50 / p99",
)


@dataclass(frozen=True, slots=True, kw_only=True)
class _System:
    """One row of the table. A server in Java needs time to compile before it is measured."""

    name: str
    throughput: Measure
    latency: Measure
    is_java: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class _Store:
    """The systems on one store, and a row for each system that could not be started."""

    systems: Sequence[_System]
    missing: Sequence[Row] = ()


async def run(target: Target, say: Say, *, plan: Plan, java_warm_up_s: float) -> list[Row]:
    """Measure one store after another, with only that store's servers running.

    Raises: InvalidRequest: the target is not a directory.
    """
    if target.directory is None or not target.is_file:
        raise InvalidRequest(
            "this benchmark starts its own servers on one disk: give only --store DIR"
        )
    rows = list[Row]()
    for name, start in STORES.items():
        say(name)
        async with AsyncExitStack() as stack:
            try:
                store = await stack.enter_async_context(start(target.directory))
            except NotHere as error:
                rows.append(_missing(name, error))
                continue
            rows += [*await _measure(name, store.systems, plan, java_warm_up_s), *store.missing]
    return rows


async def _measure(
    store: str, systems: Sequence[_System], plan: Plan, java_warm_up_s: float
) -> list[Row]:
    java = [one.name for one in systems if one.is_java]

    async def take(measures: Mapping[str, Measure], warm_up_s: float) -> dict[str, list[Slice]]:
        for name in java:
            await measures[name](warm_up_s)
        settled = {name: partial(_after_sync, measure) for name, measure in measures.items()}
        return await in_turn(settled, plan, warm_up=list(settled), warm_up_s=plan.seconds / 2)

    single = await take({one.name: one.latency for one in systems}, java_warm_up_s)
    # A warm-up of the same length would fill the disk.
    bulk = await take({one.name: one.throughput for one in systems}, java_warm_up_s / 4)
    return [
        Row(
            name=f"{store}{SEPARATOR}{name}",
            figures={"mb_s": rate_figures(bulk[name])["mb_s"]}
            | latency_figures(total(single[name]).latencies),
        )
        for name in bulk
    ]


async def _after_sync(measure: Measure, seconds: float) -> Slice:
    """Keep what the previous system has left in the page cache from slowing this one down."""
    await asyncio.to_thread(os.sync)
    return await measure(seconds)


def _system(name: str, log: PeerLog, *, is_java: bool = False, is_bucket: bool = False) -> _System:
    count, at_once = (PUT_ENTRIES, PUTS_AT_ONCE) if is_bucket else (BATCH_ENTRIES, BATCHES_AT_ONCE)
    bulk = partial(loads.many, count=count, at_once=at_once)
    return _System(
        name=name,
        throughput=partial(bulk, log, Payloads(BULK_BYTES)),
        latency=partial(loads.awaiting, log, Payloads(SINGLE_BYTES), tasks=1),
        is_java=is_java,
    )


def _missing(what: str, error: Exception) -> Row:
    return Row(name=f"{what} was not measured: {error}", figures={})


@asynccontextmanager
async def _ours(target: Target) -> AsyncIterator[_System]:
    async with target.connect() as client:
        log = await target.create_log(client, "overview")
        async with await log.open_writer() as writer:
            name = f"Woodpecker, mode `{'file' if target.is_file else 'object'}`"
            system = _system(name, writer, is_bucket=not target.is_file)
            yield replace(system, throughput=partial(_until_sealed, log, system.throughput))


async def _until_sealed(log: Log, measure: Measure, seconds: float) -> Slice:
    """Keep the sealing that is left after a turn from slowing the next system down."""
    done = await measure(seconds)
    await wait_until_sealed(log, open_count=1)
    return done


@asynccontextmanager
async def _disk(directory: Path) -> AsyncIterator[_Store]:
    async with open_target(str(directory)) as target, AsyncExitStack() as stack:
        place = PeerPlace(directory=directory / "peers", cache=cache_directory())
        stack.callback(shutil.rmtree, place.directory, ignore_errors=True)
        place.directory.mkdir()
        limits = await stack.enter_async_context(limits_of(target))
        systems, missing = [await stack.enter_async_context(_ours(target))], list[Row]()
        for name, start in PEERS.items():
            try:
                peers = await stack.enter_async_context(start(place))
            except NotHere as error:
                missing.append(_missing(name, error))
                continue
            systems += [_system(NAMES.get(p.name, p.name), p.log, is_java=True) for p in peers]
        plain = _System(
            name="Plain writes and syncs", throughput=limits.throughput, latency=limits.latency
        )
        yield _Store(systems=[*systems, plain], missing=missing)


@asynccontextmanager
async def _bucket(server: str, distance: Distance | None, directory: Path) -> AsyncIterator[_Store]:
    async with AsyncExitStack() as stack:
        try:
            place = await stack.enter_async_context(started(server, directory))
        except (InvalidRequest, ProgramMissing) as error:
            raise NotHere(str(error)) from error
        url = place.storage or place.store
        if distance is not None:
            url = (await stack.enter_async_context(delayed(url, distance))).url
        # The server is thrown away with all its objects, so nothing is deleted one by one.
        target = make_target(url) if place.storage is None else make_target(place.store, url)
        raw = target.raw()
        puts = partial(raw.puts, at_once=PUTS_AT_ONCE)
        plain = _System(name="Plain PUTs", throughput=puts, latency=raw.small_puts)
        yield _Store(systems=[await stack.enter_async_context(_ours(target)), plain])


STORES: Mapping[str, Callable[[Path], AbstractAsyncContextManager[_Store]]] = {
    DISK: _disk,
    MINIO: partial(_bucket, "minio", None),
    DISTANT: partial(_bucket, "localbucket", Distance(put_ms=PUT_MS)),
}


def lines(report: Report) -> list[str]:
    """Return the report as a Markdown table, followed by what was not measured."""
    table = [COLUMNS, *(_cells(row) for row in report.rows if row.figures)]
    head, *body = (f"| {' | '.join(cells)} |" for cells in table)
    missing = [line for row in report.rows if not row.figures for line in ("", row.name)]
    return [*heading(report), "", head, "|---" * len(COLUMNS) + "|", *body, *missing]


def _cells(row: Row) -> Sequence[str]:
    p50, p99 = (_milliseconds(row.figures[name]) for name in ("p50_ms", "p99_ms"))
    return (*row.name.split(SEPARATOR), f"{row.figures['mb_s']:,.0f} MB/s", f"{p50} / {p99} ms")


def _milliseconds(value: float) -> str:
    return f"{value:.{2 if value < 1 else 1 if value < 10 else 0}f}"
