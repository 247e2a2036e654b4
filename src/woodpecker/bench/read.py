"""``bench read``: catching up on what is written, as batches, payloads and entries."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from importlib.util import find_spec
from pathlib import Path

from woodpecker.base.host.machine import cpu_seconds, forget_peak, now, peak_rss_mb
from woodpecker.bench.append import Say, size_text
from woodpecker.bench.figures import Slice
from woodpecker.bench.filled_log import filled
from woodpecker.bench.pairs import Pairs, Plan, measure
from woodpecker.bench.raw_file import forget_cache, read_files
from woodpecker.bench.report import Row
from woodpecker.bench.target import Target
from woodpecker.errors import InvalidRequest
from woodpecker.log.client import Client
from woodpecker.log.formats import keys
from woodpecker.log.handle import Log
from woodpecker.tables.arrow import require_pyarrow

SIZES = (100, 1024, 16_384, 1 << 20)
WAYS = ("batches", "payloads", "entries")


@dataclass(frozen=True, slots=True, kw_only=True)
class ReadPlan:
    """``volume_bytes`` of payload are written, then read ``pairs`` times in each way."""

    pairs: int
    volume_bytes: int
    sizes: Sequence[int] = SIZES
    ways: Sequence[str] = WAYS
    tables: bool = False  # also measure ``to_arrow``


async def run(target: Target, wanted: ReadPlan, say: Say) -> list[Row]:
    """All rows. Raises: errors of the store."""
    rows = []
    async with target.connect(background=False) as client:
        for size in wanted.sizes:
            say(f"writing {size_text(wanted.volume_bytes)} of {size_text(size)}")
            log = await filled(target, client, size, wanted.volume_bytes)
            parts = await _sealed_parts(client, log)
            for way in wanted.ways:
                say(f"read {way} {size_text(size)}")
                rows.append(await _row(target, client, log, parts, way, size, wanted))
    if wanted.tables:
        rows += await _table_rows(target, wanted, say)
    return rows


async def _table_rows(target: Target, wanted: ReadPlan, say: Say) -> list[Row]:
    try:
        require_pyarrow()
        if not target.is_file or not all(map(find_spec, ("grpc", "crc32c"))):
            raise InvalidRequest("it needs --store DIR and the extras grpc and kafka")
    except InvalidRequest as error:
        return [Row(name=f"to_arrow: not measured: {error}", figures={})]
    from woodpecker.bench import tables  # noqa: PLC0415  it imports pyarrow

    return await tables.run(target, wanted.pairs, wanted.volume_bytes, say)


async def _sealed_parts(client: Client, log: Log) -> dict[str, int]:
    """Size by key of the sealed objects of a log."""
    env = client.environment
    manifest = await env.catalog.read(log.name, log_id=log.log_id)
    parts = {}
    async for segment in env.segments(manifest):
        if segment.sealed is None:
            raise InvalidRequest(f"segment {segment.id} was not sealed: nothing to compare with")
        parts[segment.sealed.key] = segment.sealed.size
        if segment.is_indexed:
            prefix = keys.segment_prefix(log.log_id, segment.id)
            async for page in env.objects_of(manifest, segment).list(prefix):
                parts |= {info.key: info.size for info in page}
    return parts


async def _row(
    target: Target, client: Client, log: Log, parts: dict[str, int], way: str, size: int,
    wanted: ReadPlan,
) -> Row:  # fmt: skip
    files = _files(target, client, parts)
    read = _WAYS[way]
    raw = target.raw() if not target.is_file else None  # keeps its connections, as ours does
    forget_peak()
    target.requests.clear()

    async def ours(_seconds: float) -> Slice:
        forget_cache(files)
        cpu, begin = cpu_seconds(), now()
        done = await read(log)
        done.seconds, done.cpu_seconds = now() - begin, cpu_seconds() - cpu
        return done

    async def limit(_seconds: float) -> Slice:
        if raw is None:
            return read_files(files, direct=True)
        prefix = f"{target.settings.path}/" if target.settings.path else ""
        return await raw.reads({prefix + key: size for key, size in parts.items()})

    pairs: Pairs = await measure(ours, limit, Plan(pairs=wanted.pairs, seconds=0))
    figures = pairs.figures() | {"peak_rss_mb": peak_rss_mb()}
    if not target.is_file:
        figures |= target.requests.per_gib(pairs.volume_bytes)
    return Row(
        name=f"read {way} {size_text(size)}",
        figures=figures,
        limit=pairs.limit_figures(),
        ratio=pairs.throughput_ratio,
    )


def _files(target: Target, client: Client, parts: dict[str, int]) -> list[Path]:
    if not target.is_file:
        return []
    objects = client.environment.places.objects("")
    paths = [objects.local_path(key) for key in parts]
    return [path for path in paths if path is not None]


async def _batches(log: Log) -> Slice:
    """Verified batches, not cut into entries."""
    done = Slice()
    async for batch in log.read_batches():
        done.entries += len(batch)
        done.bytes += batch.payload_bytes
    return done


async def _payloads(log: Log) -> Slice:
    """Every payload as bytes, in lists."""
    done = Slice()
    async for batch in log.read_batches():
        done.entries += len(batch.payloads)
        done.bytes += batch.payload_bytes
    return done


async def _entries(log: Log) -> Slice:
    """Every entry as an object, one by one."""
    done = Slice()
    async for entry in log.read():
        done.entries += 1
        done.bytes += len(entry.payload)
    return done


_WAYS: dict[str, Callable[[Log], Awaitable[Slice]]] = {
    "batches": _batches,
    "payloads": _payloads,
    "entries": _entries,
}
