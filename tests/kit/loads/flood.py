"""One log on a distant bucket: written as fast as it goes, and sealed."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from itertools import cycle

from woodpecker.base.runtime.tasks import cancel_and_wait
from woodpecker.bench.distant.distance import Traffic
from woodpecker.bench.distant.model import ModelBucket
from woodpecker.bench.loads import wait_until_sealed
from woodpecker.errors import Fenced, Overloaded
from woodpecker.log.write.writer import LogWriter

ENTRY_BYTES = 16_384
SUBMITS_A_TURN = 256
WARM_UP_S = 1.5  # in which the window opens
LOG = "flood"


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
