"""What a client that adds almost no load sees beside a fleet."""

import asyncio
import itertools
import time
from contextlib import closing, suppress
from dataclasses import replace
from math import inf

from woodpecker.base.host.machine import now
from woodpecker.bench.fleet import native
from woodpecker.bench.fleet.connection import API_VERSIONS, Address, Client, addresses_of, connect
from woodpecker.bench.fleet.consumer import follow
from woodpecker.bench.fleet.plan import LIGHT, STAMP, Job, Progress
from woodpecker.bench.fleet.producer import Producer
from woodpecker.errors import Unavailable

PING_S, LIGHT_S, LIGHT_LIFE_S = 0.02, 0.1, 10.0


class Probes:
    """Times ApiVersions requests on open connections, and the messages of a light client.

    Beside one-shot producers, the light client's producer is replaced now and then, because a
    server that has too many sessions may refuse only new ones.

    Args:
        native_job: if the light client is to be a native one.
    """

    def __init__(self, job: Job, native_job: Job | None = None) -> None:
        self.progress = Progress()
        self._job = replace(job, size_bytes=STAMP.size)
        self._native_job = native_job and replace(native_job, size_bytes=STAMP.size)
        self._pause_s = 0.0
        self._asked_at: dict[Address, float] = {}
        self._unread_ms: list[int] = []

    async def run(self) -> None:
        """Measure until cancelled."""
        with closing(Client(self._job, LIGHT)) as client:
            async with asyncio.TaskGroup() as tasks:
                for address in addresses_of(self._job):
                    tasks.create_task(self._ping(address))
                if self._native_job is None:
                    tasks.create_task(follow(client, {0: 0}, self._take))
                else:
                    tasks.create_task(native.follow(self._native_job, LIGHT, self._read_until))
                tasks.create_task(self._produce())

    def take_pause_ms(self) -> float:
        """Return the longest wait since the last call, including those that have not ended."""
        longest_s, self._pause_s = self._pause_s, 0.0
        return 1000 * max([longest_s, *(now() - one for one in self._asked_at.values())])

    def take_latencies_ms(self) -> list[float]:
        """Return the latencies since the last call, and the ages of messages that are overdue."""
        taken, self.progress.latencies_ms = self.progress.latencies_ms, []
        longest_ms, now_ms = max(taken, default=0), time.time() * 1000
        return taken + [now_ms - one for one in self._unread_ms if now_ms - one > longest_ms]

    async def _ping(self, address: Address) -> None:
        while True:
            with suppress(Unavailable), closing(await connect(self._job, address)) as connection:
                while True:
                    self._asked_at[address] = now()
                    try:
                        await connection.send(API_VERSIONS, inf)
                    finally:
                        self._pause_s = max(self._pause_s, now() - self._asked_at.pop(address))
                    await asyncio.sleep(PING_S)
            await asyncio.sleep(LIGHT_S)

    async def _produce(self) -> None:
        job = self._native_job or self._job
        make = Producer if self._native_job is None else native.NativeProducer
        for number in itertools.count():
            with closing(make(job, LIGHT, number, b"", self.progress)) as producer:
                until = now() + (LIGHT_LIFE_S if self._job.one_shot else inf)
                while now() < until:
                    self._unread_ms.append(int(time.time() * 1000))
                    producer.add(self._unread_ms[-1])
                    producer.flush()
                    await asyncio.sleep(LIGHT_S)
                while producer.waiting:  # noqa: ASYNC110  it has no event, to stay light
                    await asyncio.sleep(PING_S)

    def _take(self, _: int, records: bytes, batches: list[tuple[int, int, int, int]]) -> None:
        # A record ends with its value and one byte.
        self._read_until(STAMP.unpack_from(records, batches[-1][3] - 1 - STAMP.size)[2])

    def _read_until(self, newest_ms: int) -> None:
        now_ms = time.time() * 1000
        self.progress.latencies_ms += [now_ms - one for one in self._unread_ms if one <= newest_ms]
        self._unread_ms = [one for one in self._unread_ms if one > newest_ms]
