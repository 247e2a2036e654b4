"""How long a rolling restart of three members on the distant bucket delays a Kafka producer.

The members are real processes, and the bucket holds their metadata too.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from urllib.request import ProxyHandler, build_opener

from woodpecker.bench.append import Say
from woodpecker.bench.distant.server import distant_store
from woodpecker.bench.distant.steady import PATIENCE_S, SteadyProducer, wait_until
from woodpecker.bench.goals.table import Found, Goal
from woodpecker.bench.pairs import Plan
from woodpecker.bench.peers.kafka import make_topic
from woodpecker.bench.processes import HOST, TAIL_BYTES, free_port, serving
from woodpecker.errors import Unavailable

RESTART = Goal("rolling restart of 3 members, PUT 60 ms, longest Kafka acknowledgement", 2, " s")

MEMBERS, PARTITIONS, RATE = 3, 6, 100.0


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
        await wait_until(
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


async def measure(base: str, _plan: Plan, say: Say) -> list[Found]:
    """Restart each member once, and wait each time until a log has moved back to it."""
    async with _cluster(base) as members:
        addresses = ",".join(one.kafka for one in members)
        topic = await asyncio.to_thread(make_topic, addresses, {}, PARTITIONS)
        producer = SteadyProducer(addresses, topic, PARTITIONS, RATE)
        async with producer.sending():
            await producer.settle(leaders=MEMBERS)
            usual, longest = median(producer.delays), list[float]()
            for number, member in enumerate(members, 1):
                say(f"restarting member {number}")
                first = len(producer.delays)
                await member.stop()
                await member.start()
                await producer.settle(leaders=MEMBERS)
                longest.append(max(producer.delays[first:]))
    each = ", ".join(f"{seconds:.1f}" for seconds in longest)
    limit = f"p50 before: {usual * 1000:.0f} ms"
    return [Found(goal=RESTART, value=max(longest), ours=f"by member {each} s", limit=limit)]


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
