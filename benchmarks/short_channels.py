"""What a channel costs that is created, gets a message and is deleted.

    python -m benchmarks.short_channels first-send
    python -m benchmarks.short_channels cpu

``first-send`` runs on the model of the distant bucket, on virtual time. ``cpu`` starts
a server on a directory, and needs Linux. To measure a release, put its source into ``PYTHONPATH``.
"""

import argparse
import asyncio
import os
import subprocess
import sys
import tempfile
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

import woodpecker as wp
from woodpecker.base.host.ports import free_port
from woodpecker.base.runtime.waves import in_pool
from woodpecker.bench.distant.model import run_model

AT_ONCE = 200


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
    parser.add_argument("case", choices=["first-send", "cpu"])
    parser.add_argument("--channels", type=int, default=2_000)
    args = parser.parse_args()
    if args.case == "first-send":
        show(run_model(first_send))
    else:
        show(on_a_directory(args.channels))


if __name__ == "__main__":
    main()
