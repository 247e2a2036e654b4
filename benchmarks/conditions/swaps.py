"""Many tasks set random keys, each on the condition that it still has the last known version."""

import asyncio
import random
import time
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass

import psutil
from benchmarks.conditions.clients import TASKS, VALUE

import woodpecker as wp
from woodpecker.streaming.core.bookmarks import bookmark_of

WRONG_LAST_SEQUENCE = {10071, 10164}


class Plain:
    """Woodpecker without a condition."""

    def __init__(self, producer):
        self._producer, self.verdicts = producer, Counter()

    async def set(self, key):
        await self._producer.send(VALUE, key=key)
        return True


class Conditional:
    """Woodpecker, with the position of each key's last write."""

    def __init__(self, channel, producer, start):
        self._channel, self._producer, self._start = channel, producer, bookmark_of([start])
        self._versions, self.verdicts = {}, Counter()

    async def set(self, key):
        self.verdicts["writes"] += 1
        since = self._versions.get(key, self._start)
        try:
            self._versions[key] = await self._producer.send(VALUE, key=key, unchanged_since=since)
        except wp.Conflict as conflict:
            if conflict.position is None:
                self.verdicts["false conflicts"] += 1
                self._versions[key] = bookmark_of([await self._channel.read_point()])
            return False
        return True


class Nats:
    """A stream with a subject for each key. Unlike a key-value bucket, it deletes no old values."""

    def __init__(self, stream):
        self._stream, self._versions = stream, {}

    async def open(self):
        await self._stream.add_stream(name="keys", subjects=["key.*"], storage="file")
        return self

    async def set(self, key):
        from nats.js.errors import APIError

        expected = {"Nats-Expected-Last-Subject-Sequence": str(self._versions.get(key, 0))}
        try:
            ack = await self._stream.publish(f"key.{key}", VALUE, headers=expected)
        except APIError as error:
            if error.err_code not in WRONG_LAST_SEQUENCE:
                raise
            return False
        self._versions[key] = ack.seq
        return True


@dataclass
class Rate:
    """Successful writes, and the CPU time of each in the client and in the server."""

    per_s: float
    client_us: float
    server_us: float

    def __str__(self):
        return f"{self.per_s:,.0f}/s (CPU {self.client_us:.0f} + {self.server_us:.0f} µs)"


def cpu_s(pid):
    """Return the CPU time of a server, with its children."""
    server, total = psutil.Process(pid), 0.0
    for process in (server, *server.children(recursive=True)):
        with suppress(psutil.NoSuchProcess):
            total += sum(process.cpu_times()[:2])
    return total


async def rate_of(system, pid, keys, seconds):
    names, rng = [str(key) for key in range(keys)], random.Random(1)

    async def task():
        done = 0
        while time.perf_counter() < began_s + seconds:
            done += await system.set(rng.choice(names))
        return done

    began_s, client_s, server_s = time.perf_counter(), time.process_time(), cpu_s(pid)
    count = sum(await asyncio.gather(*(task() for _ in range(TASKS))))
    return Rate(
        count / (time.perf_counter() - began_s),
        (time.process_time() - client_s) / count * 1e6,
        (cpu_s(pid) - server_s) / count * 1e6,
    )
