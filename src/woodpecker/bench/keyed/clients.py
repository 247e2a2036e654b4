"""Runs the keyed load against any server of Kafka's protocol.

The clients run in a process of their own, which stays warm between slices. It is started with the
address, the topic, the size of a message, the seconds to wait for the last message, and the numbers
of producers and readers. It prints ``ready`` once each reader's group has assigned the partitions.
For each input line ``RATE COUNT``, the producers together send that many messages. It then prints
one JSON object with their latencies in seconds: ``received`` in the order of sending, once for each
reader, and ``acknowledged``.
"""

import asyncio
import json
import sys
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from statistics import median

from woodpecker.base.host.machine import cpu_seconds_of, now
from woodpecker.bench.figures import Slice, latency_figures, total
from woodpecker.bench.peers.base import cache_directory, find_program
from woodpecker.bench.peers.kafka import make_topic
from woodpecker.bench.peers.kafka_server import kafka_jars
from woodpecker.bench.processes import (
    running,
)
from woodpecker.errors import Unavailable

START_S, DRAIN_S = 90.0, 30.0
# The client's optimising compiler and parallel collector would take the server's cores.
JAVA_OPTIONS = ("-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC")


@dataclass(slots=True, kw_only=True)
class KeyedSlice(Slice):
    """A slice whose ``latencies`` run from send to receipt, in the order of sending."""

    acknowledgements: list[float]
    rate: float

    @property
    def cores(self) -> float:
        """The cores that the servers kept busy."""
        return self.servers_cpu_seconds / self.seconds

    @property
    def backlog_growth(self) -> float:
        """The share of the offered messages by which the consumer fell behind; near 0 if it kept up."""
        third = len(self.latencies) // 3
        if not third:
            return 0.0
        later_by_s = median(self.latencies[-third:]) - median(self.latencies[:third])
        return later_by_s / (2 * third / self.rate)


def keyed_figures(slices: Sequence[KeyedSlice]) -> dict[str, float]:
    """Return the latencies over all slices, and the medians of the other figures."""
    received = latency_figures(total(slices).latencies)
    acknowledged = latency_figures([value for one in slices for value in one.acknowledgements])
    figures = {
        "p50_ms": received["p50_ms"],
        "p99_ms": received["p99_ms"],
        "ack_p50_ms": acknowledged.get("p50_ms", 0.0),
        "backlog_growth": median(one.backlog_growth for one in slices),
    }
    cores = median(one.cores for one in slices)
    return figures | ({"cores": cores} if cores else {})


class KeyedLoad:
    """Running producers and readers on a topic of their own."""

    def __init__(
        self,
        process: asyncio.subprocess.Process,
        size_bytes: int,
        pids: Sequence[int],
        readers: int,
    ) -> None:
        self._readers = readers
        self._process = process
        self._size_bytes = size_bytes
        self._pids = pids

    async def take(self, seconds: float, *, rate: float) -> KeyedSlice:
        """Send ``rate`` messages a second for ``seconds``. Raises: Unavailable: some did not arrive."""
        assert self._process.stdin is not None
        count = max(1, round(rate * seconds))
        cpu, begun = self._servers_cpu_seconds(), now()
        self._process.stdin.write(f"{rate} {count}\n".encode())
        found = json.loads(await _line(self._process, seconds + START_S + DRAIN_S))
        if (arrived := len(found["received"]) // self._readers) < count:
            raise Unavailable(
                f"only {arrived} of {count} messages arrived within {DRAIN_S:.0f} s: "
                "try a lower --rate"
            )
        return KeyedSlice(
            entries=count,
            bytes=count * self._size_bytes,
            seconds=now() - begun,
            servers_cpu_seconds=self._servers_cpu_seconds() - cpu,
            latencies=found["received"],
            acknowledgements=found["acknowledged"],
            rate=rate * self._readers,
        )

    def _servers_cpu_seconds(self) -> float:
        return sum(map(cpu_seconds_of, self._pids))


@asynccontextmanager
async def keyed_load(
    address: str,
    *,
    client: str,
    partitions: int,
    size_bytes: int = 1024,
    pids: Sequence[int] = (),
    producers: int = 1,
    readers: int = 1,
    settings: Sequence[str] = (),
) -> AsyncIterator[KeyedLoad]:
    """Create a topic at ``address`` and start clients on it. ``pids`` are the server's processes.

    ``settings`` are for librdkafka's producers, as ``name=value``.

    Raises: NotHere: the client is not installed. Unavailable: it cannot join its group.
    """
    program = await _program(client)
    topic = await asyncio.to_thread(make_topic, address, {}, partitions)
    argv = [*program, address, topic, *map(str, (size_bytes, DRAIN_S, producers, readers))]
    async with running([*argv, *settings], stdin=asyncio.subprocess.PIPE) as process:
        await _line(process, START_S)
        yield KeyedLoad(process, size_bytes, pids, readers)


async def _program(client: str) -> list[str]:
    if client == "librdkafka":
        return [sys.executable, "-m", "woodpecker.bench.keyed.librdkafka"]
    java = find_program("java", "install JDK 25, or give --client librdkafka")
    jars = await kafka_jars(cache_directory())
    return [
        java,
        *JAVA_OPTIONS,
        "-cp",
        f"{jars}/*",
        str(Path(__file__).with_name("KeyedLoad.java")),
    ]


async def _line(process: asyncio.subprocess.Process, timeout_s: float) -> bytes:
    assert process.stdout is not None
    try:
        async with asyncio.timeout(timeout_s):
            line = await process.stdout.readline()
    except TimeoutError:
        raise Unavailable(f"Kafka's clients did not report within {timeout_s:.0f} s") from None
    if not line:
        raise Unavailable("the process of Kafka's clients has ended: see its output above")
    return line
