"""The clients of the load of rows, which resembles a database's inserts into its shards.

The only argument is a ``clients.Job`` as JSON, and the process prints a ``clients.Progress`` ten
times a second. This file also runs as a script on the source tree of an earlier release, in order
to measure that release's client. It therefore imports nothing else of the benchmarks.
"""

import asyncio
import gc
import hashlib
import json
import struct
import sys
import time
import zlib
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, suppress
from importlib import import_module
from itertools import count
from types import SimpleNamespace
from typing import TYPE_CHECKING

import woodpecker
from woodpecker.app.streaming import connect
from woodpecker.errors import Overloaded
from woodpecker.observability.base import Silent
from woodpecker.observability.names import Counter

if TYPE_CHECKING:
    from woodpecker.log.write.writer import LogWriter
    from woodpecker.streaming.client.write.producer import Producer

BATCH_ROWS = 256
POOL_BYTES, POOL_ROWS = 8 << 20, 4099
REPORT_S, TRIM_S = 0.1, 2.0
STAMP = struct.Struct("<d")

Send = Callable[[list[bytes]], Awaitable[object]]


class Rows:
    """The contents of all shards, which the writer and the follower compute independently.

    Rows repeat after a few megabytes. The first one of each batch begins with the time at which it
    was sent, and with a checksum of that time and of its place.
    """

    def __init__(self, size_bytes: int) -> None:
        # With an odd period, consecutive turns through the pool are cut into different batches.
        self._period = min(POOL_ROWS, POOL_BYTES // size_bytes) | 1
        noise = hashlib.shake_128().digest(self._period * size_bytes)
        pool = [noise[at : at + size_bytes] for at in range(0, len(noise), size_bytes)]
        self._pool = pool * (2 + BATCH_ROWS // self._period)

    def batch(self, shard: int, number: int, stamp: bytes) -> list[bytes]:
        """Return a shard's batch with this number."""
        first = (shard + number * BATCH_ROWS) % self._period
        rows = self._pool[first : first + BATCH_ROWS]
        head = stamp + zlib.crc32(b"%d %d %b" % (shard, number, stamp)).to_bytes(4, "little")
        rows[0] = head + rows[0][len(head) :]
        return rows


class Comparison:
    """Compares every byte of one shard's rows, however they are divided into lists."""

    def __init__(self, rows: Rows, shard: int) -> None:
        self._rows = rows
        self._shard = shard
        self._seen = 0
        self._expected: list[bytes] = []

    def take(self, payloads: list[bytes]) -> list[float]:
        """Return when the batches that begin here were sent. Raises: ValueError: a row is wrong."""
        at, sent = 0, list[float]()
        while at < len(payloads):
            number, offset = divmod(self._seen, BATCH_ROWS)
            part = payloads[at : at + BATCH_ROWS - offset]
            if not offset:
                self._expected = self._rows.batch(self._shard, number, part[0][: STAMP.size])
            if part != self._expected[offset : offset + len(part)]:
                raise ValueError(f"batch {number} of shard {self._shard} is wrong or out of order")
            if not offset:
                sent += STAMP.unpack_from(part[0])
            at += len(part)
            self._seen += len(part)
        return sent


class _Client(Silent):
    """Does a job, and counts what a plain log sends to its bucket."""

    def __init__(self, job: SimpleNamespace) -> None:
        self._job = job
        self._rows = Rows(job.load.size_bytes)
        self._begun = time.monotonic()
        self._started_rows = self._done_rows = self._written_bytes = 0
        self._latencies: list[float] = []

    def count(self, name: Counter, n: int = 1, **labels: str) -> None:
        if name is Counter.STORE_SENT_BYTES:
            self._written_bytes += n

    async def run(self) -> None:
        work = {"produce": self._produce, "follow": self._follow, "append": self._append}
        await asyncio.gather(work[self._job.role](), self._report())

    async def _report(self) -> None:
        while True:
            await asyncio.sleep(REPORT_S)
            done = {"records": self._done_rows, "written_bytes": self._written_bytes}
            print(json.dumps({**done, "latencies": self._latencies}), flush=True)
            self._latencies.clear()

    async def _follow(self) -> None:
        shards = [Comparison(self._rows, shard) for shard in range(self._job.load.partitions)]
        async with connect(self._job.address) as service:
            channel = await service.open_channel(self._job.topic)
            async for batch in channel.consume_batches():
                sent = shards[batch[0].partition_number].take([one.payload for one in batch])
                self._latencies += [time.monotonic() - moment for moment in sent]
                self._done_rows += len(batch)

    async def _produce(self) -> None:
        async with connect(self._job.address) as service, AsyncExitStack() as stack:
            channel = await service.open_channel(self._job.topic)
            producers = [
                await stack.enter_async_context(channel.partition(shard).producer())
                for shard in range(self._job.load.partitions)
            ]
            submits = self._job.load.call == "submit"
            await self._send([_submitting(one) if submits else one.send_many for one in producers])

    async def _append(self) -> None:
        async with woodpecker.connect(self._job.address, observer=self) as client:
            log = await client.create_log(self._job.topic)
            async with log.open_writer() as writer:
                send = (
                    _submitting(writer) if self._job.load.call == "submit" else writer.append_many
                )
                await asyncio.gather(self._send([send]), self._trim(log))

    async def _trim(self, log: woodpecker.Log) -> None:
        while self._job.keep_bytes:
            await asyncio.sleep(TRIM_S)
            await log.trim(
                max(0, self._done_rows - self._job.keep_bytes // self._job.load.size_bytes)
            )

    async def _send(self, shards: Sequence[Send]) -> None:
        load, numbers = self._job.load, [count() for _ in shards]
        self._begun = time.monotonic()

        async def repeat(shard: int) -> None:
            while True:
                if load.mb_s:
                    due_s = self._started_rows * load.size_bytes / load.mb_s / 1e6
                    self._started_rows += BATCH_ROWS
                    await asyncio.sleep(self._begun + due_s - time.monotonic())
                stamp = STAMP.pack(time.monotonic())
                await shards[shard](self._rows.batch(shard, next(numbers[shard]), stamp))
                self._done_rows += BATCH_ROWS

        calls = max(len(shards), load.in_flight_bytes // (BATCH_ROWS * load.size_bytes))
        await asyncio.gather(*(repeat(number % len(shards)) for number in range(calls)))


def _submitting(writer: Producer | LogWriter) -> Send:
    """Return a call that submits rows one by one, and waits for the last one."""
    in_order = asyncio.Lock()

    async def send(rows: list[bytes]) -> None:
        last: Awaitable[object] | None = None
        async with in_order:
            for row in rows:
                while True:
                    try:
                        last = writer.submit(row)
                        break
                    except Overloaded:
                        await writer.ready()
        if last is not None:
            await last

    return send


def main(job: SimpleNamespace) -> None:
    """Do the job until the process is killed, on the event loop that a server would choose."""
    client, new_loop = _Client(job), asyncio.new_event_loop
    with suppress(ImportError):
        new_loop = import_module("uvloop").new_event_loop
    gc.freeze()
    # After an error, the process ends without waiting for the calls in flight.
    new_loop().run_until_complete(client.run())


if __name__ == "__main__":
    main(json.loads(sys.argv[1], object_hook=lambda fields: SimpleNamespace(**fields)))
