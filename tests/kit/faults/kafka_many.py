"""A lone ``woodpecker up`` with thousands of partitions and clients of Kafka is killed: when does it serve them all again?

Each client has partitions of its own. It writes to them and reads them. In the end each also asks as a consumer that
reads no answer, while more is written than the service keeps in memory.
"""

import asyncio
import sys
import time
from collections import Counter
from collections.abc import Iterable
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import psutil
from tests.kit.rig.report import Report, say

from woodpecker.errors import Unavailable
from woodpecker.kafka.admin.client import KafkaClient
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.frames import write_request
from woodpecker.kafka.wire.records_api import (
    FetchPartition,
    FetchRequest,
    FetchTopic,
    ProducePartition,
    ProduceRequest,
    ProduceTopic,
)
from woodpecker.kafka.wire.topics_api import CreateTopicsRequest, NewTopic
from woodpecker.streaming.codec.kafka_records import Record, pack
from woodpecker.testing.servers.process import LOOPBACK, ServerProcess, free_port

TOPIC = "many"
SERVED_S = 30.0  # all of them, after a kill
PATIENCE_S = 300.0
VALUE = b"x" * 10_000
AT_ONCE = 50  # clients that begin together, as a machine's would
PAUSE_S = 0.1
MIB = 1 << 20
STANDING_ROUNDS = 10  # each writes VALUE to every partition


class Alone(ServerProcess):
    """``woodpecker up`` on a directory."""

    def __init__(self, directory: Path) -> None:
        self.kafka = (LOOPBACK.address, free_port())
        http = f"{LOOPBACK.address}:{free_port()}"
        flags = {
            "port": str(free_port()),
            "http": http,
            "kafka": f"{self.kafka[0]}:{self.kafka[1]}",
        }
        words = [word for flag, value in flags.items() for word in (f"--{flag}", value)]
        store = ["--store", str(directory / "store")]
        super().__init__(
            [sys.executable, "-m", "woodpecker", *store, "up", *words],
            ready_url=f"http://{http}/readyz",
            data_dir=directory / "up",
        )

    @property
    def memory_mib(self) -> int:
        """What the process holds now."""
        return int(psutil.Process(self.pid).memory_info().rss / MIB)


class Member:
    """One client and its partitions."""

    def __init__(self, address: tuple[str, int], partitions: range) -> None:
        self._address = address
        self._partitions = partitions
        self._standing = AsyncExitStack()
        self._acked: Counter[int] = Counter()  # by partition
        self.lost = 0  # that were acknowledged

    async def live(self, turn: asyncio.Semaphore) -> None:
        """Write to every partition and read all of them, whatever it takes."""
        unwritten, unread = [*self._partitions], [*self._partitions]
        client: KafkaClient | None = None
        while unwritten or unread:
            try:
                async with turn:
                    if client is None:
                        client = KafkaClient(*self._address)
                        await self._standing.enter_async_context(client)
                    if unwritten:
                        unwritten = await self._write(client, unwritten)
                    if unread:
                        unread = await self._read(client, unread)
            except Unavailable:
                await self._standing.aclose()
                client = None
                await asyncio.sleep(PAUSE_S)

    async def stand_still(self) -> None:
        """On a second connection, ask for everything again and again, and read nothing."""
        _, writer = await asyncio.open_connection(*self._address)
        self._standing.callback(writer.transport.abort)
        writer.write(write_request(1, 11, 1, "still", _fetch(self._partitions)) * STANDING_ROUNDS)

    async def write_more(self, turn: asyncio.Semaphore) -> None:
        """Once more to every partition."""
        async with turn, KafkaClient(*self._address) as client:
            unwritten = [*self._partitions]
            while unwritten:
                unwritten = await self._write(client, unwritten)

    async def leave(self) -> None:
        """Close the connection."""
        await self._standing.aclose()

    async def _write(self, client: KafkaClient, partitions: list[int]) -> list[int]:
        """Those that did not take it."""
        batch = pack([Record(0, int(time.time() * 1000), None, VALUE, ())], base_offset=0)
        parts = [ProducePartition(index=index, records=batch) for index in partitions]
        topics = [ProduceTopic(name=TOPIC, partition_data=parts)]
        answer = await client.ask(ProduceRequest(acks=-1, timeout_ms=30_000, topic_data=topics))
        found = answer.responses[0].partition_responses
        self._acked.update(one.index for one in found if one.error_code == Error.NONE)
        return [one.index for one in found if one.error_code != Error.NONE]

    async def _read(self, client: KafkaClient, partitions: list[int]) -> list[int]:
        """From the beginning on; those of which nothing came."""
        answer = await client.ask(_fetch(partitions))
        found = answer.responses[0].partitions
        read = [one for one in found if any(map(len, one.records))]
        self.lost += sum(one.high_watermark < self._acked[one.partition_index] for one in read)
        return sorted({*partitions} - {one.partition_index for one in read})


def _fetch(partitions: Iterable[int]) -> FetchRequest:
    parts = [
        FetchPartition(partition=index, fetch_offset=0, partition_max_bytes=MIB)
        for index in partitions
    ]
    topics = [FetchTopic(topic=TOPIC, partitions=parts)]
    return FetchRequest(max_wait_ms=5_000, min_bytes=1, topics=topics)


async def _beside_standing(server: Alone, members: list[Member]) -> list[int]:
    """Memory after each round of writing, while all consumers stand still."""
    for member in members:
        await member.stand_still()
    turn, memory = asyncio.Semaphore(AT_ONCE), list[int]()
    for _ in range(STANDING_ROUNDS):
        await _timed(asyncio.gather(*(member.write_more(turn) for member in members)))
        memory.append(server.memory_mib)
    return memory


async def many(
    directory: Path, *, partitions: int, connections: int, seed: int, command: str
) -> Report:
    """Make them, kill the service, and wait for the last client."""
    report = Report(title="many clients of Kafka", seed=seed, command=command)
    report.counts.update(partitions=partitions, connections=connections)
    begun_s = time.monotonic()
    server = Alone(directory)
    each = -(-partitions // connections)
    members = [
        Member(server.kafka, range(begin, min(begin + each, partitions)))
        for begin in range(0, partitions, each)
    ]
    try:
        server.spawn()
        await server.wait_ready(PATIENCE_S)
        report.details["topic made, s"] = await _timed(_make(server.kafka, partitions))
        for life in range(2):
            turn = asyncio.Semaphore(AT_ONCE)
            work = asyncio.gather(*(member.live(turn) for member in members))
            served_s = await _timed(work)
            report.details["all served again after, s" if life else "all served, s"] = served_s
            report.details[f"memory, MiB{' (after the kill)' if life else ''}"] = server.memory_mib
            say(f"  {report.details}")
            if not life:
                await server.kill()
                report.counts["kills"] += 1
                for member in members:
                    await member.leave()
                server.spawn()
            elif lost := sum(member.lost for member in members):
                report.fail("loss", f"{lost} partitions end before what was acknowledged")
            elif served_s > SERVED_S:
                report.fail("served again", f"took {served_s} s, more than {SERVED_S:.0f}")
        report.details["memory, MiB (consumers stand still)"] = await _beside_standing(
            server, members
        )
    finally:
        for member in members:
            await member.leave()
        await server.kill()
    report.seconds = time.monotonic() - begun_s
    return report


async def _make(address: tuple[str, int], partitions: int) -> None:
    topic = NewTopic(name=TOPIC, num_partitions=partitions, replication_factor=1)
    async with KafkaClient(*address) as client:
        while True:
            answer = await client.ask(CreateTopicsRequest(topics=[topic], timeout_ms=60_000))
            if answer.topics[0].error_code in (Error.NONE, Error.TOPIC_ALREADY_EXISTS):
                return


async def _timed(work: Any) -> float:
    begun_s = time.monotonic()
    async with asyncio.timeout(PATIENCE_S):
        await work
    return round(time.monotonic() - begun_s, 1)
