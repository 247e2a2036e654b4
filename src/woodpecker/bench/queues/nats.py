"""A JetStream stream with one pull consumer, explicit acknowledgements and ``sync_interval: always``.

Batches are published atomically, which lets the server sync once for each of them. Workers send
their own pull requests, as the Go client's ``Consume`` does, because nats-py's ``fetch`` is slower.
"""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from itertools import count
from typing import Any, ClassVar

from woodpecker.bench.peers.base import client_library
from woodpecker.bench.queues.base import ACK_WAIT_S, Progress, Send

CONSUMER = "workers"
BATCHES_FROM = [2, 12]
TIMEOUT_S = 60


@dataclass(frozen=True, slots=True)
class NatsQueue:
    """See ``Queue``. The server deletes each acknowledged message, and syncs before it confirms."""

    address: str
    name: str
    retention: ClassVar[str] = "workqueue"

    async def _connect(self) -> Any:  # noqa: ANN401  the library is optional
        return await client_library("nats", "nats-py").connect(f"nats://{self.address}")

    @asynccontextmanager
    async def producing(self) -> AsyncIterator[Send]:
        """See ``Queue``."""
        connection, name, batch_ids = await self._connect(), self.name, map(str, count())
        stream = connection.jetstream(timeout=TIMEOUT_S)
        await stream.add_stream(
            name=name, subjects=[name], storage="file", retention=self.retention, allow_atomic=True
        )
        await stream.add_consumer(
            name,
            durable_name=CONSUMER,
            ack_policy="explicit",
            ack_wait=ACK_WAIT_S,
            max_ack_pending=-1,
        )

        async def publish(batch: Sequence[bytes]) -> Any:  # noqa: ANN401  the library's future
            if len(batch) == 1:
                return await stream.publish_async(name, batch[0])
            headers = {"Nats-Batch-Id": next(batch_ids)}
            for number, payload in enumerate(batch[:-1], 1):
                headers["Nats-Batch-Sequence"] = str(number)
                await connection.publish(name, payload, headers=headers)
            headers |= {"Nats-Batch-Sequence": str(len(batch)), "Nats-Batch-Commit": "1"}
            return await stream.publish_async(name, batch[-1], headers=headers)

        async def send(batches: Sequence[Sequence[bytes]]) -> None:
            await asyncio.gather(*[await publish(batch) for batch in batches])

        yield send

    async def work(self, batch: int, progress: Progress) -> None:
        """See ``Queue``. The server takes acknowledgements in order, so only the last is confirmed."""
        connection, has_arrived = await self._connect(), asyncio.Event()
        inbox, pull = connection.new_inbox(), f"$JS.API.CONSUMER.MSG.NEXT.{self.name}.{CONSUMER}"
        arrived: list[Any] = []

        async def keep(message: object) -> None:
            arrived.append(message)
            has_arrived.set()

        await connection.subscribe(inbox, cb=keep)
        await connection.publish(pull, b'{"batch":%d}' % batch, inbox)
        await connection.flush()
        progress.ready()
        while True:
            await has_arrived.wait()
            has_arrived.clear()
            messages, arrived = arrived, []
            progress.received([message.data for message in messages])
            await connection.publish(pull, b'{"batch":%d}' % len(messages), inbox)
            for message in messages[:-1]:
                await message.ack()
            await messages[-1].ack_sync(TIMEOUT_S)
            progress.finished(len(messages))


class NatsLimitsQueue(NatsQueue):
    """A stream that keeps its messages.

    It is faster and promises less: acknowledgements are confirmed from memory, and synced about
    ten times a second.
    """

    retention = "limits"
