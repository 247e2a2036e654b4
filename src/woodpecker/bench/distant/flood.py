"""One log on a distant bucket: written as fast as it goes, sealed, read back and taken over."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from itertools import cycle
from statistics import fmean

from woodpecker.base.runtime.tasks import cancel_and_wait
from woodpecker.bench.distant.distance import Traffic
from woodpecker.bench.distant.model import ModelBucket
from woodpecker.errors import Fenced, Overloaded
from woodpecker.log.handle import Log
from woodpecker.log.rules.window import MOST_WRITING_SLOTS, REQUEST_BYTES
from woodpecker.log.write.writer import LogWriter
from woodpecker.observability.base import Field, Silent
from woodpecker.observability.names import Event

ENTRY_BYTES = 16_384
SUBMITS_A_TURN = 256
WARM_UP_S = 1.5  # in which the window opens
LOG = "flood"
SEALING_TIMEOUT_S = 600


@dataclass(frozen=True, slots=True, kw_only=True)
class Life:
    """What the model shows of one log. ``sealed_mb_s`` is 0 if fewer than two segments were sealed."""

    written_mb_s: float
    sealed_mb_s: float
    takeover_s: float
    read_mb_s: float
    puts_per_gib: float


@dataclass(frozen=True, slots=True, kw_only=True)
class SealedLoad:
    """A load and its sealing. ``mb_s`` includes ``backlog_s``, the time to seal what was left."""

    payload_bytes: int
    traffic: Traffic
    mb_s: float
    backlog_s: float


@asynccontextmanager
async def flooding(writer: LogWriter, payloads: Sequence[bytes]) -> AsyncIterator[None]:
    """Keep the writer's queue full, one ``submit`` per entry, until the context ends or it is fenced."""

    async def flood() -> None:
        with suppress(Fenced):
            for number, payload in enumerate(cycle(payloads)):
                try:
                    writer.submit(payload)
                except Overloaded:
                    await writer.ready()
                    writer.submit(payload)
                if number % SUBMITS_A_TURN == 0:
                    await asyncio.sleep(0)

    task = asyncio.create_task(flood())
    try:
        yield
        if task.done():
            task.result()
    finally:
        await cancel_and_wait(task)


async def acknowledged_mb_s(writer: LogWriter, entry_bytes: int, seconds: float) -> float:
    """Wait for ``seconds`` by the loop's clock, and return the rate of acknowledgements meanwhile."""
    loop = asyncio.get_running_loop()
    begin, before = loop.time(), writer.visible
    await asyncio.sleep(seconds)
    return (writer.visible - before) * entry_bytes / 1e6 / (loop.time() - begin)


async def share_of_bare_puts(bucket: ModelBucket) -> float:
    """Return a log's rate as a share of that of bare PUTs, as many at once as its widest window."""
    loop, body = asyncio.get_running_loop(), bytes(REQUEST_BYTES)

    async def lane(number: int) -> float:
        begin = loop.time()
        await bucket.create(f"bare/{number}", body)
        return loop.time() - begin

    async with bucket.connect(background=False) as client:
        latencies = await asyncio.gather(*map(lane, range(MOST_WRITING_SLOTS)))
        bare_mb_s = MOST_WRITING_SLOTS * REQUEST_BYTES / 1e6 / fmean(latencies)
        writer = await (await client.create_log(LOG)).open_writer()
        async with writer, flooding(writer, [bytes(ENTRY_BYTES)]):
            await asyncio.sleep(WARM_UP_S)
            return await acknowledged_mb_s(writer, ENTRY_BYTES, 1.0) / bare_mb_s


async def write_and_seal(bucket: ModelBucket, *, seconds: float) -> SealedLoad:
    """Flood a log with default options, and wait until background work has sealed all of it."""
    loop = asyncio.get_running_loop()
    async with bucket.connect() as client:
        log = await client.create_log(LOG)
        async with await log.open_writer() as writer, flooding(writer, [bytes(ENTRY_BYTES)]):
            await asyncio.sleep(min(WARM_UP_S, seconds))
            begin, before = loop.time(), writer.visible
            await asyncio.sleep(seconds)
        closed = loop.time()
        await wait_until_sealed(log)
        return SealedLoad(
            payload_bytes=writer.visible * ENTRY_BYTES,
            traffic=bucket.traffic(),
            mb_s=(writer.visible - before) * ENTRY_BYTES / 1e6 / (loop.time() - begin),
            backlog_s=loop.time() - closed,
        )


async def wait_until_sealed(log: Log, *, open_count: int = 0) -> None:
    """Wait until background work has sealed all segments but the open ones."""
    async with asyncio.timeout(SEALING_TIMEOUT_S):
        while (await log.describe()).unsealed_count > open_count:  # noqa: ASYNC110  polled
            await asyncio.sleep(0.2)


class _Seals(Silent):
    """Notes when each segment was sealed, and its size."""

    def __init__(self) -> None:
        self.sealed: list[tuple[float, int]] = []

    def event(self, name: Event, **fields: Field) -> None:
        if name is Event.SEGMENT_SEALED:
            self.sealed.append((asyncio.get_running_loop().time(), int(fields["bytes"])))

    @property
    def mb_s(self) -> float:
        if not self.sealed[1:]:
            return 0.0
        size_bytes = sum(size for _, size in self.sealed[1:])
        return size_bytes / 1e6 / (self.sealed[-1][0] - self.sealed[0][0])


async def life_of_a_log(
    bucket: ModelBucket, *, seconds: float, entry_bytes: int = ENTRY_BYTES
) -> Life:
    """Flood a log with default options while it is sealed, take it over in mid-flight, and read it."""
    loop, seals = asyncio.get_running_loop(), _Seals()
    async with bucket.connect(observer=seals) as first, bucket.connect(background=False) as second:
        writer = await (await first.create_log(LOG)).open_writer()
        log = await second.open_log(LOG)
        async with writer, flooding(writer, [bytes(entry_bytes)]):
            await asyncio.sleep(WARM_UP_S)
            written_mb_s = await acknowledged_mb_s(writer, entry_bytes, seconds)
            sealed_mb_s, puts = seals.mb_s, bucket.traffic().requests["put"]
            puts_per_gib = puts / max(1, writer.visible * entry_bytes) * (1 << 30)
            begin = loop.time()
            async with await log.open_writer():
                takeover_s = loop.time() - begin
            with suppress(Fenced):
                await writer.close()
        begin, entries = loop.time(), 0
        async for batch in log.read_batches():
            entries += len(batch)
        assert entries >= writer.visible, "acknowledged entries are missing"
        return Life(
            written_mb_s=written_mb_s,
            sealed_mb_s=sealed_mb_s,
            takeover_s=takeover_s,
            read_mb_s=entries * entry_bytes / 1e6 / (loop.time() - begin),
            puts_per_gib=puts_per_gib,
        )
