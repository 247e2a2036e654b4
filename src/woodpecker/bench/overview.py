"""``bench overview``: one log on three stores, beside Kafka, Pulsar and each store's own limit."""

import asyncio
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

from woodpecker.base.host.machine import now
from woodpecker.base.host.programs import ProgramMissing
from woodpecker.bench import loads
from woodpecker.bench.append import Say, limits_of, size_text
from woodpecker.bench.distant.distance import Distance
from woodpecker.bench.distant.proxy import delayed
from woodpecker.bench.distant.server import PUT_MS
from woodpecker.bench.figures import Slice, latency_figures, rate_figures, total
from woodpecker.bench.free_space import within_free_space
from woodpecker.bench.loads import wait_until_sealed
from woodpecker.bench.pairs import Measure, Plan
from woodpecker.bench.payloads import Payloads
from woodpecker.bench.peers import kafka, pulsar
from woodpecker.bench.peers.base import NotHere, PeerFolders, PeerLog, Starter, cache_directory
from woodpecker.bench.raw_object import PUT_BYTES
from woodpecker.bench.report import FAILED, Report, Row, heading
from woodpecker.bench.servers import started
from woodpecker.bench.target import Target, make_target
from woodpecker.errors import InvalidRequest
from woodpecker.log.handle import Log
from woodpecker.log.write.writer import LogWriter

BATCH_ENTRIES, BATCHES_AT_ONCE = 1024, 4
BULK_BYTES, SINGLE_BYTES = 16 << 10, 1 << 10
# A batch is atomic, so it is one request to a bucket. There the log gets batches of the size of the
# plain PUTs, and both have as many bytes in flight as the systems on a disk.
PUT_ENTRIES = PUT_BYTES // BULK_BYTES
PUTS_AT_ONCE = BATCH_ENTRIES * BATCHES_AT_ONCE // PUT_ENTRIES
DISK, MINIO, DISTANT = "Local disk", "MinIO", f"Distant bucket, PUT {PUT_MS:g} ms"
LASTING_S = 60
LATENCY_S, WARM_UP_S = 5.0, 2.0
KEEP_BYTES = 4 << 30
# A segment has at most an eighth of what the log keeps, so retention never reaches these.
MOST_UNSEALED, CHECK_EVERY_BYTES = 5, 128 << 20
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
    """One row of the table.

    Attributes:
        finish: does the work that a turn has left behind.
        is_java: the server needs time to compile before it is measured.
    """

    name: str
    throughput: Measure
    latency: Measure
    finish: Callable[[], Awaitable[object]] | None = None
    is_java: bool = False


_Start = Callable[[Path], AbstractAsyncContextManager[Sequence[_System]]]


async def run(
    target: Target, say: Say, *, plan: Plan, java_warm_up_s: float, only: Sequence[str] = ()
) -> list[Row]:
    """Measure one part after another, with only its own servers and data on the machine.

    A part that is not installed or fails gets a row that says so.

    Raises: InvalidRequest: the target is not a directory, or ``only`` names an unknown part.
    """
    if target.directory is None or not target.is_file:
        raise InvalidRequest(
            "this benchmark starts its own servers on one disk: give only --store DIR"
        )
    for part in only:
        if part not in PARTS:
            raise InvalidRequest(f"--only {part!r}: choose one of {', '.join(PARTS)}")
    rows = list[Row]()
    for part in only or PARTS:
        store, start = PARTS[part]
        try:
            with TemporaryDirectory(dir=target.directory) as folder:
                async with start(Path(folder)) as systems:
                    for system in systems:
                        work = _measure(store, system, plan, java_warm_up_s)
                        rows.append(await within_free_space(target.directory, work))
                        say(", ".join(_cells(rows[-1])))
        except Exception as error:
            # After a signal, the error is only a result of the cleanup.
            if (task := asyncio.current_task()) is not None and task.cancelling():
                raise
            note = "" if isinstance(error, NotHere) else f"{FAILED}{error!r}"
            rows.append(
                Row(name=f"{part} was not measured: {note or error}", figures={}, note=note)
            )
            say(rows[-1].name)
    return rows


async def _measure(store: str, system: _System, plan: Plan, java_warm_up_s: float) -> Row:
    warm_up_s = java_warm_up_s if system.is_java else min(WARM_UP_S, plan.seconds / 2)
    # What the previous system has left in the page cache must not slow this one down.
    await _sync()
    await _turn(system, warm_up_s)
    bulk = [await _turn(system, plan.seconds) for _ in range(plan.pairs)]
    # Latency comes last, when a JVM has had the most time to compile.
    await _sync()
    await system.latency(warm_up_s)
    single = [await system.latency(min(LATENCY_S, plan.seconds)) for _ in range(plan.pairs)]
    figures = {
        "mb_s": rate_figures(bulk)["mb_s"],
        "turn_s": plan.seconds,
        "counted_s": total(bulk).seconds / plan.pairs,
        **latency_figures(total(single).latencies),
    }
    return Row(name=f"{store}{SEPARATOR}{system.name}", figures=figures)


async def _turn(system: _System, seconds: float) -> Slice:
    done, ended = await system.throughput(seconds), now()
    if system.finish is not None:
        await system.finish()
    return replace(done, seconds=done.seconds + now() - ended)


async def _sync() -> None:
    await asyncio.to_thread(os.sync)


def _system(name: str, log: PeerLog, *, is_bucket: bool = False) -> _System:
    count, at_once = (PUT_ENTRIES, PUTS_AT_ONCE) if is_bucket else (BATCH_ENTRIES, BATCHES_AT_ONCE)
    bulk = partial(loads.many, count=count, at_once=at_once)
    return _System(
        name=name,
        throughput=partial(bulk, log, Payloads(BULK_BYTES)),
        latency=partial(loads.awaiting, log, Payloads(SINGLE_BYTES), tasks=1),
    )


class _SealedWriter:
    """Waits if sealing falls behind, or retention would drop segments and spare it that work."""

    def __init__(self, log: Log, writer: LogWriter) -> None:
        self._log, self._writer = log, writer
        self._unchecked_bytes = 0
        self._is_behind = False

    async def append(self, payload: bytes) -> object:
        return await self._writer.append(payload)

    async def append_many(self, payloads: Sequence[bytes]) -> None:
        await self._writer.append_many(payloads)
        self._unchecked_bytes += len(payloads) * BULK_BYTES
        if self._unchecked_bytes >= CHECK_EVERY_BYTES:
            self._unchecked_bytes = 0
            self._is_behind = (await self._log.describe()).unsealed_count > MOST_UNSEALED
        if self._is_behind:
            await wait_until_sealed(self._log, open_count=MOST_UNSEALED)
            self._is_behind = False


@asynccontextmanager
async def _ours(target: Target) -> AsyncIterator[Sequence[_System]]:
    async def finish() -> None:
        await wait_until_sealed(log, open_count=1)
        for error in (await client.run_background(log.name)).errors.values():
            raise error

    async with target.connect() as client:
        log = await target.create_log(client, "overview")
        await log.alter(retention_bytes=KEEP_BYTES)
        async with await log.open_writer() as writer:
            name = f"Woodpecker, mode `{'file' if target.is_file else 'object'}`"
            system = _system(name, _SealedWriter(log, writer), is_bucket=not target.is_file)
            yield [replace(system, finish=finish)]


@asynccontextmanager
async def _peer(start: Starter, directory: Path) -> AsyncIterator[Sequence[_System]]:
    async with start(PeerFolders(directory=directory, cache=cache_directory())) as peers:
        systems = [_system(NAMES.get(peer.name, peer.name), peer.log) for peer in peers]
        yield [replace(system, finish=_sync, is_java=True) for system in systems]


@asynccontextmanager
async def _plain_writes(directory: Path) -> AsyncIterator[Sequence[_System]]:
    async with limits_of(make_target(str(directory))) as disk:
        yield [
            _System(name="Plain writes and syncs", throughput=disk.throughput, latency=disk.latency)
        ]


@asynccontextmanager
async def _plain_puts(target: Target) -> AsyncIterator[Sequence[_System]]:
    raw = target.raw()
    puts = partial(raw.puts, at_once=PUTS_AT_ONCE, keep_bytes=KEEP_BYTES)
    yield [_System(name="Plain PUTs", throughput=puts, latency=raw.small_puts)]


@asynccontextmanager
async def _bucket(
    server: str,
    distance: Distance | None,
    start: Callable[[Target], AbstractAsyncContextManager[Sequence[_System]]],
    directory: Path,
) -> AsyncIterator[Sequence[_System]]:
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
        yield await stack.enter_async_context(start(target))


_minio = partial(_bucket, "minio", None)
_distant = partial(_bucket, "localbucket", Distance(put_ms=PUT_MS))
PARTS: Mapping[str, tuple[str, _Start]] = {
    "disk": (DISK, lambda directory: _ours(make_target(str(directory)))),
    "kafka": (DISK, partial(_peer, partial(kafka.started, keep_bytes=KEEP_BYTES))),
    "pulsar": (DISK, partial(_peer, pulsar.started)),
    "plain-disk": (DISK, _plain_writes),
    "minio": (MINIO, partial(_minio, _ours)),
    "plain-minio": (MINIO, partial(_minio, _plain_puts)),
    "distant": (DISTANT, partial(_distant, _ours)),
    "plain-distant": (DISTANT, partial(_distant, _plain_puts)),
}


def lines(report: Report) -> list[str]:
    """Return the report as a Markdown table, followed by what was not measured."""
    table = [COLUMNS, *(_cells(row) for row in report.rows if row.figures)]
    head, *body = (f"| {' | '.join(cells)} |" for cells in table)
    missing = [line for row in report.rows if not row.figures for line in ("", row.name)]
    kind = {_kind(row.figures["turn_s"]) for row in report.rows if row.figures}
    return [*heading(report), *kind, "", head, "|---" * len(COLUMNS) + "|", *body, *missing]


def _kind(turn_s: float) -> str:
    if turn_s < LASTING_S:
        return f"These are bursts of {turn_s:g} s. For lasting rates, give --seconds {LASTING_S}."
    return (
        f"These are lasting rates, from turns of {turn_s:g} s and the work that they left behind."
    )


def _cells(row: Row) -> Sequence[str]:
    p50, p99 = (_milliseconds(row.figures[name]) for name in ("p50_ms", "p99_ms"))
    return (*row.name.split(SEPARATOR), f"{row.figures['mb_s']:,.0f} MB/s", f"{p50} / {p99} ms")


def _milliseconds(value: float) -> str:
    return f"{value:.{2 if value < 1 else 1 if value < 10 else 0}f}"
