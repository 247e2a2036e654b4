"""A steady Kafka producer, which shows how long a change of leaders delays its messages."""

import asyncio
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any

from woodpecker.bench.peers.base import client_library
from woodpecker.errors import Unavailable

PAYLOAD = bytes(1024)
PATIENCE_S, POLL_S = 60.0, 0.25


class SteadyProducer:
    """A librdkafka producer with default settings that sends to all partitions in turn.

    Attributes:
        delays: the seconds from sending to acknowledgement, for each message.
    """

    def __init__(self, addresses: str, topic: str, partitions: int, rate: float) -> None:
        library = client_library("confluent_kafka", "confluent-kafka")
        settings = {"bootstrap.servers": addresses, "log_level": 0}
        self.delays: list[float] = []
        self._topic, self._partitions, self._rate = topic, partitions, rate
        self._producer = library.Producer(settings)
        # Asking through the producer would refresh its metadata, and so shorten its delays.
        self._observer = library.Producer(settings)
        self._errors: list[object] = []
        self._is_stopping = False

    @asynccontextmanager
    async def sending(self) -> AsyncIterator[None]:
        """Send during the block. Raises: Unavailable: a message was not acknowledged."""
        thread = asyncio.ensure_future(asyncio.to_thread(self._run))
        try:
            yield
        finally:
            self._is_stopping = True
            await thread

    async def settle(self, *, leaders: int) -> None:
        """Wait until so many processes lead the partitions, and the producer has caught up."""
        await wait_until(
            lambda: self._is_led_by(leaders), f"the topic does not have {leaders} leaders"
        )
        count = len(self.delays) + 3 * self._rate
        await wait_until(lambda: len(self.delays) >= count, "the producer gets no acknowledgements")

    def _run(self) -> None:
        number = 0
        while not self._is_stopping:
            number += 1
            self._producer.produce(
                self._topic, PAYLOAD, partition=number % self._partitions, on_delivery=self._note
            )
            self._producer.poll(0)
            time.sleep(1 / self._rate)
        if self._producer.flush(PATIENCE_S) or self._errors:
            raise Unavailable(f"not all messages were acknowledged: {self._errors[:1]}")

    def _is_led_by(self, count: int) -> bool:
        topic = self._observer.list_topics(self._topic, PATIENCE_S).topics[self._topic]
        leaders = {partition.leader for partition in topic.partitions.values()}
        return len(leaders) == count and min(leaders) >= 0

    def _note(self, error: object, message: Any) -> None:  # noqa: ANN401  the library has no types
        if error is None:
            self.delays.append(message.latency())
        else:
            self._errors.append(error)


async def wait_until(is_done: Callable[[], bool], problem: str) -> None:
    """Poll ``is_done`` in a thread. Raises: Unavailable: it stays false for too long."""
    until = time.monotonic() + PATIENCE_S
    while not await asyncio.to_thread(is_done):
        if time.monotonic() > until:
            raise Unavailable(f"{problem} after {PATIENCE_S:.0f} s")
        await asyncio.sleep(POLL_S)
