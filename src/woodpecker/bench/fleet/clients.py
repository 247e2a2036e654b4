"""Plays a fleet with our own clients, in one process. ``Job`` has its arguments and commands."""

import asyncio
import gc
import itertools
import json
import os
import random
import sys
import time
from asyncio import sslproto
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from importlib import import_module
from math import inf
from pathlib import Path
from typing import Protocol

from woodpecker.base.host.machine import now
from woodpecker.bench.fleet.connection import Client
from woodpecker.bench.fleet.consumer import GroupMember
from woodpecker.bench.fleet.plan import BUSY, EMPTY, IDLE_GROUP_SIZE, STAMP, Job, Progress
from woodpecker.bench.fleet.producer import Producer

LINGER_S, IDLE_APART_S = 0.005, 0.004
TLS_BUFFER_BYTES = 32 << 10


class Sender(Protocol):
    """A producer of either protocol. ``Producer`` describes it."""

    acked: bytearray
    waiting: int

    def add(self, due_ms: int) -> None:
        """Add a message for the next ``flush``."""

    def flush(self) -> None:
        """Send what may be sent now."""

    def leave(self) -> None:
        """Close as soon as no message waits."""

    def close(self) -> None:
        """Close at once."""


class Clients:
    """The clients of one job. They speak Kafka's protocol, unless a subclass makes others."""

    def __init__(self, job: Job) -> None:
        self.job, self.text = job, Path(job.text).read_bytes()
        self._groups = job.groups.split(",") if job.groups else []
        self.progress = Progress(read=[0] * len(self._groups))
        self._acked: list[bytearray] = []  # by producer
        self._random = random.Random()  # noqa: S311  no secret

    async def obey(self) -> None:
        """Carry out the commands, and end the process after the last."""
        commands = asyncio.StreamReader()
        protocol = asyncio.StreamReaderProtocol(commands)
        await asyncio.get_running_loop().connect_read_pipe(lambda: protocol, sys.stdin)
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._consume(tasks))
            producing = None
            while command := (await commands.readline()).decode().strip():
                if command == "start":
                    producing = tasks.create_task(self._produce())
                    continue
                if command == "stop" and producing is not None:
                    producing.cancel()
                    await self._flush()
                print(json.dumps(vars(self.progress)), flush=True)
                self.progress.latencies_ms.clear()
                if command == "stop":
                    for number, acked in enumerate(self._acked, self.job.first):
                        print(number, acked.decode())
                    break
            sys.stdout.flush()
            # Closing thousands of clients one by one would only take time.
            os._exit(0)

    async def _flush(self) -> None:
        until, progress = now() + self.job.flush_s, self.progress
        sent = sum(map(len, self._acked))
        while progress.acked + progress.failed < sent and now() < until:  # noqa: ASYNC110  cheaper than events
            await asyncio.sleep(LINGER_S)

    async def _consume(self, tasks: asyncio.TaskGroup) -> None:
        job = self.job
        for (number, group), at in itertools.product(enumerate(self._groups), range(job.members)):
            tasks.create_task(self.consume(BUSY, group, slice(at, None, job.members), number))
        for number in range(job.idle):
            group = f"idle-{job.first}-{number // IDLE_GROUP_SIZE}"
            share = slice(number % IDLE_GROUP_SIZE, None, IDLE_GROUP_SIZE)
            tasks.create_task(self.consume(EMPTY, group, share, None))
            await asyncio.sleep(IDLE_APART_S)

    def producer(self, topic: str, number: int) -> Sender:
        """Return a new producer."""
        return Producer(self.job, topic, number, self.text, self.progress)

    async def consume(self, topic: str, group: str, share: slice, number: int | None) -> None:
        """Be a member of a group, which has a ``number`` unless it is idle, until cancelled."""
        take = (lambda *_: None) if number is None else partial(self._take, number)
        await GroupMember(Client(self.job, topic), group, take, self.progress).run()

    def _take(
        self, group: int, _: int, records: bytes, batches: list[tuple[int, int, int, int]]
    ) -> None:
        job, progress, now_ms = self.job, self.progress, int(time.time() * 1000)
        read = progress.read[group]
        for _, count, _, end in batches:
            # A batch's last record stands for all of them. It ends with its value and one byte.
            if timed := (read + count) // job.stride - read // job.stride:
                due_ms = STAMP.unpack_from(records, end - 1 - job.size_bytes)[2]
                progress.latencies_ms += [now_ms - due_ms] * timed
            read += count
        progress.read[group] = read

    def _new_producer(self) -> tuple[Sender, float]:
        """Return a producer, and the time at which it is to be replaced."""
        job = self.job
        producer = self.producer(BUSY, job.first + len(self._acked))
        self._acked.append(producer.acked)
        return producer, time.time() + (job.life_s * self._random.uniform(0.9, 1.1) or inf)

    async def _produce(self) -> None:
        """Hand each message to a random producer when it is due, with one timer for all."""
        job, due, chance = self.job, time.time(), self._random
        places: dict[int, tuple[Sender, float]] = {}
        leaving: set[Sender] = set()
        while job.producers:
            moment, touched = time.time(), set()
            while due <= moment:
                if not job.one_shot:
                    place = int(chance.random() * job.producers)
                    producer, until = places.get(place) or places.setdefault(
                        place, self._new_producer()
                    )
                    producer.add(int(due * 1000))
                    touched.add(producer)
                    if due >= until:
                        producer.leave()
                        del places[place]
                elif len(leaving) < job.producers:
                    producer, _ = self._new_producer()
                    producer.add(int(due * 1000))
                    producer.leave()
                    leaving.add(producer)
                due += chance.expovariate(job.rate)
            for producer in touched:
                producer.flush()
            leaving = {one for one in leaving if one.waiting}
            await asyncio.sleep(LINGER_S)


def main(arguments: list[str], kind: type[Clients] = Clients) -> None:
    """Play the clients of the job that these arguments describe."""
    # By default, asyncio keeps 256 KiB for each connection with TLS.
    sslproto.SSLProtocol.max_size = TLS_BUFFER_BYTES
    # With thousands of requests in flight, frequent collections would make this the bottleneck.
    gc.freeze()
    gc.set_threshold(100_000)
    new_loop: Callable[[], asyncio.AbstractEventLoop] | None = None
    with suppress(ImportError):
        new_loop = import_module("uvloop").new_event_loop
    with asyncio.Runner(loop_factory=new_loop) as runner:
        runner.run(kind(Job.of(arguments)).obey())


if __name__ == "__main__":
    main(sys.argv[1:])
