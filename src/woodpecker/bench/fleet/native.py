"""Plays a fleet with native clients. Each producer and each consumer has a client of its own."""

import asyncio
import sys
import time
from collections.abc import Callable
from contextlib import AsyncExitStack, suppress
from functools import partial

from woodpecker.app.streaming import connect
from woodpecker.base.host.machine import now
from woodpecker.bench.fleet import clients
from woodpecker.bench.fleet.connection import Backoff
from woodpecker.bench.fleet.consumer import COMMIT_S
from woodpecker.bench.fleet.plan import STAMP, Job, Progress, body_of
from woodpecker.bench.fleet.producer import BUFFER, KEY_BYTES
from woodpecker.errors import Overloaded, WoodpeckerError
from woodpecker.streaming.client.client import StreamingClient
from woodpecker.streaming.client.subscriptions.subscription import Subscription
from woodpecker.streaming.client.write.producer import Producer
from woodpecker.streaming.core.values import Position

_ACKED, _UNACKED = b"10"

Take = Callable[[int], None]  # It gets the Unix time in ms at which a message was due.


def _connect(job: Job) -> StreamingClient:
    return connect(job.brokers, tls_ca=job.ca or None, key=job.login or None)


class NativeProducer:
    """Does the same as the ``Producer`` of Kafka. One that has ended is opened again."""

    def __init__(self, job: Job, topic: str, number: int, text: bytes, progress: Progress) -> None:
        self.acked, self.waiting = bytearray(), 0
        self._job, self._number, self._text, self._progress = job, number, text, progress
        self._new: list[tuple[int, int]] = []
        self._open: Producer | None = None
        self._has_ended = asyncio.Event()
        self._is_leaving = False
        self._task = asyncio.create_task(self._run(topic))

    def add(self, due_ms: int) -> None:
        """Add a message for the next ``flush``, unless the buffer is full."""
        if self.waiting < (self._job.buffer or BUFFER):
            self._new.append((len(self.acked), due_ms))
            self.acked.append(_UNACKED)
            self.waiting += 1

    def flush(self) -> None:
        """Submit what the client has room for."""
        if self._open is None:
            return
        submitted = 0
        try:
            for sequence, due_ms in self._new:
                value = STAMP.pack(self._number, sequence, due_ms)
                value += body_of(self._text, self._number, sequence, self._job.size_bytes)
                future = self._open.submit(value, key=value[:KEY_BYTES])
                future.add_done_callback(partial(self._note, sequence))
                submitted += 1
        except Overloaded:
            pass
        except WoodpeckerError:
            self._open = None
            self._has_ended.set()
        del self._new[:submitted]

    def leave(self) -> None:
        """Close as soon as no message waits."""
        self._is_leaving = True
        if not self.waiting:
            self.close()

    def close(self) -> None:
        """Close at once."""
        self._open, self.waiting = None, 0
        self._task.cancel()

    async def _run(self, topic: str) -> None:
        async with _connect(self._job) as client:
            backoff = Backoff()
            while True:
                with suppress(WoodpeckerError):
                    async with (await client.open_channel(topic)).producer() as self._open:
                        self._has_ended.clear()
                        self.flush()
                        await self._has_ended.wait()
                await backoff.wait()

    def _note(self, sequence: int, future: asyncio.Future[Position]) -> None:
        error = None if future.cancelled() else future.exception()
        if future.cancelled() or not self.waiting:
            return
        if error is None:
            self.acked[sequence] = _ACKED
            self._progress.acked += 1
        else:
            self._progress.failed += 1
            self._progress.error = type(error).__name__
        self.waiting -= 1
        if self._is_leaving and not self.waiting:
            self.close()
        elif self._new:
            self.flush()


async def follow(job: Job, topic: str, take: Take) -> None:
    """Read a channel from its start, until cancelled."""
    async with _connect(job) as client:
        async for message in (await client.open_channel(topic)).consume():
            take(STAMP.unpack_from(message.payload)[2])


class _NativeClients(clients.Clients):
    """A group is a subscription, whose partitions are divided among its members once."""

    def producer(self, topic: str, number: int) -> clients.Sender:
        return NativeProducer(self.job, topic, number, self.text, self.progress)

    async def consume(self, topic: str, group: str, share: slice, number: int | None) -> None:
        take = partial(self._take_message, number)
        async with _connect(self.job) as client:
            backoff = Backoff()
            while True:
                with suppress(WoodpeckerError):
                    async with AsyncExitStack() as stack:
                        channel = await client.open_channel(topic)
                        parts = map(channel.partition, range(channel.partitions)[share])
                        opened = [
                            await stack.enter_async_context(one.subscribe(group)) for one in parts
                        ]
                        await self._stay(opened, take)
                await backoff.wait()

    async def _stay(self, subscriptions: list[Subscription], take: Take) -> None:
        self.progress.joined += 1
        try:
            async with asyncio.TaskGroup() as tasks:
                for subscription in subscriptions:
                    tasks.create_task(_read(subscription, take))
                await asyncio.Event().wait()
        except* WoodpeckerError:
            self.progress.lost += 1
        finally:
            self.progress.joined -= 1

    def _take_message(self, group: int | None, due_ms: int) -> None:
        if group is not None:
            self.progress.read[group] += 1
            if not self.progress.read[group] % self.job.stride:
                self.progress.latencies_ms.append(int(time.time() * 1000) - due_ms)


async def _read(subscription: Subscription, take: Take) -> None:
    acknowledge_at = now() + COMMIT_S
    async for message in subscription:
        take(STAMP.unpack_from(message.payload)[2])
        if now() >= acknowledge_at:
            acknowledge_at = now() + COMMIT_S
            await subscription.ack_through(message)


if __name__ == "__main__":
    clients.main(sys.argv[1:], _NativeClients)
