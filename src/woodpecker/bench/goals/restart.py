"""How long a rolling restart of three members on the distant bucket delays a Kafka producer.

The members are real processes, and the bucket holds their metadata too.
"""

from __future__ import annotations

import asyncio
import sys
import time
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import Any
from urllib.request import ProxyHandler, build_opener

from woodpecker.bench.append import Say
from woodpecker.bench.distant.server import distant_store
from woodpecker.bench.goals.table import Found, Goal
from woodpecker.bench.pairs import Plan
from woodpecker.bench.peers.base import client_library
from woodpecker.bench.peers.kafka import make_topic
from woodpecker.bench.processes import HOST, TAIL_BYTES, free_port, serving
from woodpecker.errors import Unavailable

RESTART = Goal("rolling restart of 3 members, PUT 60 ms, longest Kafka acknowledgement", 2, " s")

MEMBERS, PARTITIONS, RATE = 3, 6, 100.0
PAYLOAD = bytes(1024)
PATIENCE_S, POLL_S = 60.0, 0.25


class _Member:
    """One member's command line, and its process while it runs."""

    def __init__(self, store: str, directory: Path) -> None:
        directory.mkdir()
        self.kafka = f"{HOST}:{free_port()}"
        self._http_port = free_port()
        self._log = directory / "member.log"
        self._running = AsyncExitStack()
        self._argv = [
            sys.executable, "-m", "woodpecker", "up", "--store", store,
            "--dir", str(directory / "journal"), "--advertise", HOST, "--port", str(free_port()),
            "--journal-port", str(free_port()), "--kafka", self.kafka,
            "--http", f"{HOST}:{self._http_port}",
        ]  # fmt: skip

    async def start(self) -> None:
        """Start the process, and wait for its readiness probe as Kubernetes does."""
        server = serving(self._argv, self._http_port, self._log)
        process = await self._running.enter_async_context(server)
        await _until(
            lambda: process.returncode is not None or self._is_ready(), "no member is ready"
        )
        if process.returncode is not None:
            raise Unavailable(f"a member has exited: {self._log.read_text()[-TAIL_BYTES:]}")

    async def stop(self) -> None:
        """Send SIGTERM, and wait until the process has exited."""
        await self._running.aclose()

    def _is_ready(self) -> bool:
        url = f"http://{HOST}:{self._http_port}/readyz"
        with suppress(OSError), build_opener(ProxyHandler({})).open(url, timeout=PATIENCE_S):
            return True
        return False


class _Producer:
    """A librdkafka producer with default settings that sends to all partitions in turn.

    Attributes:
        delays: the seconds from sending to acknowledgement, for each message.
    """

    def __init__(self, addresses: str) -> None:
        library = client_library("confluent_kafka", "confluent-kafka")
        settings = {"bootstrap.servers": addresses, "log_level": 0}
        self.delays: list[float] = []
        self._topic = make_topic(addresses, {}, PARTITIONS)
        self._producer = library.Producer(settings)
        # Asking through the producer would refresh its metadata, and so shorten its delays.
        self._observer = library.Producer(settings)
        self._errors: list[object] = []
        self.is_stopping = False

    def run(self) -> None:
        """Send until ``is_stopping`` is set. Raises: Unavailable: a message was not acknowledged."""
        number = 0
        while not self.is_stopping:
            number += 1
            self._producer.produce(
                self._topic, PAYLOAD, partition=number % PARTITIONS, on_delivery=self._note
            )
            self._producer.poll(0)
            time.sleep(1 / RATE)
        if self._producer.flush(PATIENCE_S) or self._errors:
            raise Unavailable(f"not all messages were acknowledged: {self._errors[:1]}")

    def is_balanced(self) -> bool:
        """Return whether every partition has a leader, and every member leads a partition."""
        topic = self._observer.list_topics(self._topic, PATIENCE_S).topics[self._topic]
        leaders = {partition.leader for partition in topic.partitions.values()}
        return len(leaders) == MEMBERS and min(leaders) >= 0

    def _note(self, error: object, message: Any) -> None:  # noqa: ANN401  the library has no types
        if error is None:
            self.delays.append(message.latency())
        else:
            self._errors.append(error)


async def measure(base: str, _plan: Plan, say: Say) -> list[Found]:
    """Restart each member once, and wait each time until a log has moved back to it."""
    async with _cluster(base) as members:
        producer = await asyncio.to_thread(_Producer, ",".join(one.kafka for one in members))
        sending = asyncio.ensure_future(asyncio.to_thread(producer.run))
        try:
            await _settle(producer)
            usual, longest = median(producer.delays), list[float]()
            for number, member in enumerate(members, 1):
                say(f"restarting member {number}")
                first = len(producer.delays)
                await member.stop()
                await member.start()
                await _settle(producer)
                longest.append(max(producer.delays[first:]))
        finally:
            producer.is_stopping = True
            await sending
    each = ", ".join(f"{seconds:.1f}" for seconds in longest)
    limit = f"p50 before: {usual * 1000:.0f} ms"
    return [Found(goal=RESTART, value=max(longest), ours=f"by member {each} s", limit=limit)]


async def _settle(producer: _Producer) -> None:
    """Wait until the logs are spread evenly, and the producer has caught up with their leaders."""
    await _until(producer.is_balanced, "the logs are not spread over the members")
    count = len(producer.delays) + 3 * RATE
    await _until(lambda: len(producer.delays) >= count, "the producer gets no acknowledgements")


async def _until(is_done: Callable[[], bool], problem: str) -> None:
    until = time.monotonic() + PATIENCE_S
    while not await asyncio.to_thread(is_done):
        if time.monotonic() > until:
            raise Unavailable(f"{problem} after {PATIENCE_S:.0f} s")
        await asyncio.sleep(POLL_S)


@asynccontextmanager
async def _cluster(base: str) -> AsyncIterator[Sequence[_Member]]:
    async with AsyncExitStack() as stack:
        far = await stack.enter_async_context(distant_store())
        directory = Path(stack.enter_context(TemporaryDirectory(dir=base)))
        members = [_Member(far.url, directory / str(number)) for number in range(MEMBERS)]
        for member in members:
            stack.push_async_callback(member.stop)
        await asyncio.gather(*(member.start() for member in members))
        yield members
