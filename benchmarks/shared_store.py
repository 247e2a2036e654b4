"""Measures a process that shares a store with its host, beside `woodpecker up` and Redis Streams.

All three sync each write before they acknowledge it, and take turns on new directories. It needs an
idle machine, `redis-server`, and Redis's client, which `make .cache/peers` installs:

    PYTHONPATH=.cache/peers python -m benchmarks.shared_store

The exit code is 1 if a median of the shared store is worse than that of `woodpecker up`.
"""

import argparse
import asyncio
import os
import sys
import time
from collections import defaultdict
from contextlib import asynccontextmanager
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

import woodpecker as wp
from woodpecker.base.host.children import WOODPECKER
from woodpecker.bench.peers import redis
from woodpecker.bench.peers.base import PeerFolders
from woodpecker.bench.processes import HOST, free_port, serving
from woodpecker.streaming import Standalone

MESSAGE_BYTES, BATCH, IN_FLIGHT, WARM_UP = 1024, 1000, 4, 200
TAIL_PAUSE_S = 0.002
SHARED, UP = "shared store", "woodpecker up"
LONE, BULK, TAIL = "lone send, ms", "bulk, MB/s", "tail, ms"
HOSTING = """
import asyncio, sys
import woodpecker as wp

async def main():
    async with wp.connect(sys.argv[1]) as store, wp.streaming.Standalone(store):
        print("ready", flush=True)
        await asyncio.Event().wait()

asyncio.run(main())
"""


class Channel:
    """A channel of Woodpecker, with the calls that ``Stream`` has too."""

    def __init__(self, client, channel, producer):
        self._client, self._channel = client, channel
        self.send, self.send_many = producer.send, producer.send_many

    async def follow(self, arrived):
        async with self._channel.consume() as messages:
            async for message in messages:
                arrived(message.payload)

    async def count(self):
        return (await self._client.describe_channels(self._channel.name))[0].messages


class Stream:
    """A stream of Redis."""

    def __init__(self, client, name):
        self._client, self._name = client, name

    async def send(self, payload):
        await self._client.xadd(self._name, {"v": payload})

    async def send_many(self, payloads):
        async with self._client.pipeline(transaction=False) as pipeline:
            for payload in payloads:
                pipeline.xadd(self._name, {"v": payload})
            await pipeline.execute()

    async def follow(self, arrived):
        last = "0"
        while True:
            ((_, entries),) = await self._client.xread({self._name: last}, block=0)
            for _, fields in entries:
                arrived(fields[b"v"])
            last = entries[-1][0]

    async def count(self):
        return await self._client.xlen(self._name)


def channels_of(client):
    @asynccontextmanager
    async def create(name):
        channel = await client.create_channel(name)
        async with channel.producer() as producer:
            yield Channel(client, channel, producer)

    return create


@asynccontextmanager
async def shared(folder):
    url = str(folder / "store")
    async with (
        serving([sys.executable, "-c", HOSTING, url], None, folder / "host.log") as host,
        wp.connect(url) as store,
        Standalone(store) as service,
        service.connect() as client,
    ):
        yield channels_of(client)
        assert service.host_pid == host.pid, "the measuring process must not be the host"


@asynccontextmanager
async def up(folder):
    argv = [*WOODPECKER, "up", "--store", str(folder / "store"), "--port", str(port := free_port())]
    argv += ["--kafka", "off", "--http", f"{HOST}:{free_port()}"]
    async with (
        serving(argv, port, folder / "up.log"),
        wp.streaming.connect(f"{HOST}:{port}") as client,
    ):
        yield channels_of(client)


@asynccontextmanager
async def redis_streams(folder):
    from redis.asyncio import Redis

    @asynccontextmanager
    async def create(name):
        yield Stream(client, name)

    async with (
        redis.running(PeerFolders(directory=folder, cache=folder)) as server,
        Redis(host=HOST, port=server.port) as client,
    ):
        yield create


SYSTEMS = {SHARED: shared, UP: up, "Redis Streams": redis_streams}


async def lone(stream, options):
    """Return the median time of a send that follows the previous one's acknowledgement."""
    payload, times_s = os.urandom(MESSAGE_BYTES), []
    for _ in range(WARM_UP + options.sends):
        began_s = time.perf_counter()
        await stream.send(payload)
        times_s.append(time.perf_counter() - began_s)
    return 1e3 * median(times_s[WARM_UP:])


async def bulk(stream, options):
    payloads = [os.urandom(MESSAGE_BYTES) for _ in range(BATCH)]

    async def send(batches):
        for _ in batches:
            await stream.send_many(payloads)

    await send(range(IN_FLIGHT))
    batches, began_s = iter(range(options.batches)), time.perf_counter()
    await asyncio.gather(*(send(batches) for _ in range(IN_FLIGHT)))
    took_s = time.perf_counter() - began_s
    assert await stream.count() == (IN_FLIGHT + options.batches) * BATCH
    return options.batches * BATCH * MESSAGE_BYTES / took_s / 1e6


async def tail(stream, options):
    """Return the median time from the start of a send until a waiting reader has the message."""
    arrivals, times_s = asyncio.Queue(), []
    async with asyncio.TaskGroup() as tasks:
        reader = tasks.create_task(
            stream.follow(lambda payload: arrivals.put_nowait((payload, time.perf_counter())))
        )
        for _ in range(WARM_UP + options.sends // 2):
            payload, began_s = os.urandom(MESSAGE_BYTES), time.perf_counter()
            await stream.send(payload)
            arrived, at_s = await arrivals.get()
            assert arrived == payload
            times_s.append(at_s - began_s)
            await asyncio.sleep(TAIL_PAUSE_S)
        reader.cancel()
    return 1e3 * median(times_s[WARM_UP:])


async def measure(options):
    """Return the figures of all rounds, by system and load."""
    figures = defaultdict(lambda: defaultdict(list))
    for _ in range(options.rounds):
        for name in options.systems:
            with TemporaryDirectory(dir=options.dir) as folder:
                async with SYSTEMS[name](Path(folder)) as create:
                    # Bulk comes last, because a server goes on working after it.
                    for title, load in ((LONE, lone), (TAIL, tail), (BULK, bulk)):
                        async with create(load.__name__) as stream:
                            figures[name][title].append(await load(stream, options))
    return figures


def misses(figures):
    """Return the loads in which the shared store is slower than a server."""
    ratios = {x: median(figures[SHARED][x]) / median(figures[UP][x]) for x in (LONE, TAIL, BULK)}
    return [title for title, ratio in ratios.items() if (ratio < 1 if title == BULK else ratio > 1)]


def main(argv=None):
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--dir", help="a directory on the disk to measure")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--sends", type=int, default=1000, help="lone ones, twice the tail's")
    parser.add_argument("--batches", type=int, default=200, help=f"of {BATCH} messages each")
    parser.add_argument("--no-redis", action="store_true")
    options = parser.parse_args(argv)
    options.systems = [SHARED, UP] if options.no_redis else list(SYSTEMS)
    figures = asyncio.run(measure(options))
    for name, loads in figures.items():
        for title, values in loads.items():
            rounds = " ".join(f"{value:.3g}" for value in values)
            print(f"{name:14} {title:14} {median(values):7.3g}   ({rounds})")
    for title in (missed := misses(figures)):
        print(f"slower than {UP}: {title}")
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main())
