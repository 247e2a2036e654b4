"""What a channel costs that is created, gets a message and ends, and whether it leaves anything.

    python -m benchmarks.short_channels first-send
    python -m benchmarks.short_channels turnover --channels 1000000
    python -m benchmarks.short_channels cpu

``first-send`` and ``turnover`` run on the model of the distant bucket, on virtual time. ``cpu`` starts
a server on a directory, and needs Linux. To measure a release, put its source into ``PYTHONPATH``.
"""

import argparse
import asyncio
import gc
import os
import subprocess
import sys
import tempfile
from collections import Counter
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

import woodpecker as wp
from woodpecker.base.host.ports import free_port
from woodpecker.base.runtime.waves import in_pool
from woodpecker.bench.distant.distance import Distance
from woodpecker.bench.distant.model import run_model
from woodpecker.log.rules.costs import price_of

AT_ONCE = 200
SETTLE_S = 2 * 3_600
EXPIRE_AFTER_S = 600
KINDS = {
    "records": ("stream/vc/",),
    "snapshot": ("meta/channels/",),
    "notes": ("topics/",),
}


@asynccontextmanager
async def service_on(bucket):
    async with (
        bucket.connect() as store,
        wp.streaming.Standalone(store) as service,
        service.connect() as client,
    ):
        yield client


async def send(channel):
    async with channel.producer() as producer:
        await producer.send(b"hello")


async def begin(client, name, **options):
    await send(await client.create_channel(name, attributes={"title": f"of {name}"}, **options))


async def first_send(bucket):
    """Return the time of a first send in later sends, and its PUTs alone and among many."""
    loop, count = asyncio.get_running_loop(), 50

    async def measured(work, items, at_once):
        began, before = loop.time(), bucket.traffic()
        await in_pool(work, items, at_once)
        puts = (bucket.traffic() - before).requests["put"]
        return (loop.time() - began) * 1000 / len(items), puts / len(items)

    async with service_on(bucket) as client:
        channel = await client.create_channel("first")
        await send(channel)
        later_ms, _ = await measured(lambda _: send(channel), range(count), 1)
        new = partial(begin, client)
        first_ms, puts = await measured(new, [f"a{n}" for n in range(count)], 1)
        _, shared_puts = await measured(new, [f"b{n}" for n in range(5 * AT_ONCE)], AT_ONCE)
    return {
        "later_send_ms": later_ms,
        "first_send_ms": first_ms,
        "lone_writes": first_ms / later_ms,
        "puts_alone": puts,
        "puts_concurrent": shared_puts,
    }


async def sizes(bucket):
    """Return the bytes in the bucket by kind, and the number of Python's live allocations."""
    found, newest = Counter(dict.fromkeys([*KINDS, "rest"], 0)), {}
    async for page in bucket.list(""):
        for info in page:
            folder, is_checkpoint, _ = info.key.partition("/checkpoints/")
            if is_checkpoint:
                newest[folder] = info.size
            kind = next((name for name, at in KINDS.items() if info.key.startswith(at)), "rest")
            found[kind] += info.size
    gc.collect()
    return {**found, "checkpoints": sum(newest.values()), "allocations": sys.getallocatedblocks()}


async def turnover(bucket, channels, *, rounds=2, expires=True):
    """Let channels come and go. Return the sizes before and after each round, and the requests."""
    options = {"expire_after_s": EXPIRE_AFTER_S} if expires else {}

    async def live(number):
        await begin(client, name := f"chat.{number}", **options)
        if not expires:
            await client.delete_channel(name)

    async with service_on(bucket) as client:
        await begin(client, "lasting")
        await asyncio.sleep(120)
        before = bucket.traffic()
        await asyncio.sleep(120)
        idle = (bucket.traffic() - before).requests
        found, before = [await sizes(bucket)], bucket.traffic()
        loop, each = asyncio.get_running_loop(), channels // rounds
        began = loop.time()
        for first in range(0, each * rounds, each):
            for at in range(first, first + each, 10_000):
                await in_pool(live, range(at, min(at + 10_000, first + each)), AT_ONCE)
            await asyncio.sleep(SETTLE_S)
            assert await client.list_channels() == ["lasting"]
            found.append(await sizes(bucket))
        spans = (loop.time() - began) / 120
        requests = (bucket.traffic() - before).requests
    return found, {
        kind: max(count - idle[kind] * spans, 0) / (each * rounds)
        for kind, count in requests.items()
    }


def cpu_ms(process):
    fields = Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) * 1000 / os.sysconf("SC_CLK_TCK")


async def cpu(server, address, count):
    """Return the server's CPU time for each step, with 32 calls at once."""
    names, channels, found = [f"chat.{n}" for n in range(count)], [], {}

    async def create(name):
        channels.append(await client.create_channel(name))

    async with wp.streaming.connect(address) as client:
        await begin(client, "first")
        steps = ("create", create, names), ("first_send", send, channels)
        for step, work, items in (*steps, ("delete", client.delete_channel, names)):
            before = cpu_ms(server)
            await in_pool(work, items, 32)
            found[f"{step}_ms"] = (cpu_ms(server) - before) / count
    return found


def on_a_directory(count):
    with tempfile.TemporaryDirectory() as folder:
        port, http = free_port(), f"127.0.0.1:{free_port()}"
        command = ["--store", folder, "up", "--port", str(port), "--kafka", "off", "--http", http]
        with subprocess.Popen(
            [sys.executable, "-m", "woodpecker", *command], stdout=subprocess.DEVNULL
        ) as server:
            try:
                return asyncio.run(cpu(server, f"127.0.0.1:{port}", count))
            finally:
                server.terminate()


def show(figures):
    print(", ".join(f"{name} {round(value, 2):,}" for name, value in figures.items()))


def main():
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("case", choices=["first-send", "turnover", "cpu"])
    parser.add_argument("--channels", type=int, default=2_000)
    parser.add_argument("--rounds", type=int, default=2)
    parser.add_argument("--delete", action="store_true", help="delete them instead of an expiry")
    args = parser.parse_args()
    if args.case == "first-send":
        show(run_model(first_send))
    elif args.case == "cpu":
        show(on_a_directory(args.channels))
    else:
        work = partial(
            turnover, channels=args.channels, rounds=args.rounds, expires=not args.delete
        )
        found, requests = run_model(work, Distance())
        for figures in (*found, requests):
            show(figures)
        dollars = 1e6 * sum(count * price_of(kind) for kind, count in requests.items())
        print(f"a million cost ${dollars:.2f} in requests, beside those of an idle service")


if __name__ == "__main__":
    main()
