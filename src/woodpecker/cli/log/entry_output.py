"""Writes a log's entries to a byte stream, one batch at a time."""

from collections.abc import Callable
from datetime import datetime
from typing import BinaryIO

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.prefetch import closing
from woodpecker.cli.common.cutting import NO_EOL
from woodpecker.cli.common.entry_records import lines_of
from woodpecker.cli.common.formats import Shape
from woodpecker.cli.common.opening import open_log
from woodpecker.cli.common.table_flags import TableFlags
from woodpecker.cli.common.table_output import arguments_of, write_table
from woodpecker.cli.common.templates import templated, time_bytes
from woodpecker.cli.common.times import warn_of_early_end, warn_of_reversed_range
from woodpecker.cli.log.positions import end_of, start_of
from woodpecker.log.client import Client
from woodpecker.log.entry import Entry
from woodpecker.log.handle import Log
from woodpecker.log.read.batch import Batch
from woodpecker.log.rules.reading import MAX_PAUSE_MS


@dataclass(frozen=True, slots=True, kw_only=True)
class ReadOptions:
    """Specifies which entries to print and in which format."""

    name: str
    start: str
    end: str | None
    follow: bool
    shape: Shape | TableFlags
    limit: int | None
    template: str | None = None
    max_pause_ms: int = MAX_PAUSE_MS


async def copy_out(client: Client, request: ReadOptions, out: BinaryIO) -> None:
    """Write what ``request`` names to ``out``. Raises: as ``Log.read_batches``; BrokenPipeError."""
    log = await open_log(client, request.name, "consume")
    start = await start_of(client.environment, log, request.start)
    end = end_of(request.end)
    if _is_reversed(start, end):
        warn_of_reversed_range(request.start, request.end)
    elif not request.follow:
        await _warn_if_beyond(client, log, end, request)
    if isinstance(request.shape, TableFlags):
        stream = log.to_arrow(start, end, **arguments_of(request.shape))
        await write_table(
            stream, request.shape.output, request.limit, out, skip_blank=request.shape.skip_blank
        )
        return
    batches = log.read_batches(start, end, follow=request.follow, max_pause_ms=request.max_pause_ms)
    left = request.limit
    write = SHAPES[request.shape] if request.template is None else _by(request.template)
    async with closing(batches):
        if left == 0:
            return
        async for found in batches:
            batch = found if left is None else found.head(left)
            write(batch, out)
            if request.follow:
                out.flush()
            if left is not None:
                left -= len(batch)
                if left == 0:
                    break
    out.flush()


def _is_reversed(start: object, end: object) -> bool:
    if isinstance(start, datetime) and isinstance(end, datetime):
        return start > end
    return isinstance(start, int) and isinstance(end, int) and start > end


async def _warn_if_beyond(client: Client, log: Log, end: object, request: ReadOptions) -> None:
    if isinstance(end, int) and end > (tail := await log.tail()):
        warn_of_early_end(request.end, tail)
    elif isinstance(end, datetime) and end.timestamp() * 1e6 > client.environment.runtime.now_us():
        warn_of_early_end(request.end)


def _by(template: str) -> Callable[[Batch, BinaryIO], None]:
    write = templated(template, FIELDS)
    return lambda batch, out: out.writelines(map(write, batch))


def _lines(batch: Batch, out: BinaryIO) -> None:
    payloads = batch.payloads
    if any(batch.headers):
        out.writelines(
            entry.payload
            if any(name == NO_EOL for name, _ in entry.headers)
            else entry.payload + b"\n"
            for entry in batch
        )
        return
    out.write(b"\n".join(payloads))
    out.write(b"\n")


def _raw(batch: Batch, out: BinaryIO) -> None:
    out.writelines(batch.views)


def _jsonl(batch: Batch, out: BinaryIO) -> None:
    out.write(lines_of(batch))


def _hex(batch: Batch, out: BinaryIO) -> None:
    out.writelines(payload.hex().encode() + b"\n" for payload in batch.payloads)


FIELDS: dict[str, Callable[[Entry], bytes]] = {
    "o": lambda entry: b"%d" % entry.seq,
    "t": lambda entry: time_bytes(entry.timestamp_us),
    "v": lambda entry: entry.payload,
}

SHAPES: dict[Shape, Callable[[Batch, BinaryIO], None]] = {
    Shape.LINES: _lines,
    Shape.RAW: _raw,
    Shape.JSONL: _jsonl,
    Shape.HEX: _hex,
}
