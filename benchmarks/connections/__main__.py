"""Measures Kafka connections that use TLS and log in. It needs Linux.

`cost` prints the CPU time of a new connection, on the server's event loop and in all. `most` opens
connections until the server takes no more, and checks that the others go on and that it recovers.
"""

import argparse
import asyncio
import os
import statistics
import sys
from contextlib import closing, suppress
from dataclasses import asdict
from pathlib import Path
from tempfile import TemporaryDirectory

from woodpecker.base.host.machine import open_files_limit, raise_open_files_limit
from woodpecker.base.runtime.tasks import cancel_and_wait
from woodpecker.bench.fleet.connection import addresses_of, connect
from woodpecker.bench.fleet.plan import Fleet, FleetPlan, Job
from woodpecker.bench.fleet.probes import Probes
from woodpecker.bench.fleet.servers import woodpecker
from woodpecker.bench.target import open_target
from woodpecker.errors import Unavailable

PLAN = FleetPlan(fleet=Fleet(tls=True, partitions=1))
AT_ONCE, COUNT, ROUNDS = 32, 640, 5


async def open_many(site, count, opened):
    """Add up to this many connections, and stop at the first that fails."""

    async def one_by_one():
        with suppress(Unavailable):
            for _ in range(count // AT_ONCE):
                opened.append(await connect(site, addresses_of(site)[0]))

    await asyncio.gather(*(one_by_one() for _ in range(AT_ONCE)))


def cpu_us(pid):
    """Return the CPU time of the main thread, and of all threads."""
    threads = Path(f"/proc/{pid}/task").glob("*/schedstat")
    times = {int(one.parent.name): int(one.read_text().split()[0]) / 1000 for one in threads}
    return times[pid], sum(times.values())


async def cost(target):
    async with woodpecker(target, PLAN, None) as servers:
        rounds, pid = [], servers.processes[0].pid
        for _ in range(ROUNDS):
            opened, before = [], cpu_us(pid)
            await open_many(servers.site, COUNT, opened)
            assert len(opened) == COUNT
            rounds.append([(b - a) / COUNT for a, b in zip(before, cpu_us(pid), strict=True)])
            for connection in opened:
                connection.close()
            await asyncio.sleep(1)
    loop_us, all_us = map(statistics.median, zip(*rounds, strict=True))
    print(f"{loop_us:.0f} us on the event loop, {all_us:.0f} us in all")


async def most(target):
    async with woodpecker(target, PLAN, None) as servers:
        site, opened = servers.site, []
        probes = Probes(Job(**asdict(site), text="", size_bytes=0))
        probing = asyncio.create_task(probes.run())
        await asyncio.sleep(3)
        probes.take_pause_ms(), probes.take_latencies_ms()
        await open_many(site, open_files_limit() - 200, opened)
        print(f"{len(opened):,} connections, in {servers.use()['peak_mb']:.0f} MB")
        print(f"longest pause: {probes.take_pause_ms():.0f} ms")
        print(f"a light client's slowest message: {max(probes.take_latencies_ms()):.0f} ms")
        print(*(text for text, _ in servers.warnings()), sep="\n")
        await cancel_and_wait(probing)
        is_whole = all(one.is_open for one in opened) and not probes.progress.failed
        for connection in opened[:100]:
            connection.close()
        with closing(await connect(site, addresses_of(site)[0])):
            print("once some have left, a new client is served")
        for connection in opened:
            connection.close()
        return None if is_whole else "a connection was closed, or a message has failed"


async def run(given):
    with TemporaryDirectory() as folder:
        async with open_target(folder) as target:
            return await (most(target) if given.what == "most" else cost(target))


def main():
    parser = argparse.ArgumentParser(prog="python -m benchmarks.connections", description=__doc__)
    parser.add_argument("what", choices=("cost", "most"))
    parser.add_argument("--memory", metavar="SIZE", help="the server's, such as 512MiB")
    given = parser.parse_args()
    if given.memory:
        os.environ["WOODPECKER_STREAMING_MEMORY_BYTES"] = given.memory
    raise_open_files_limit()
    return asyncio.run(run(given))


if __name__ == "__main__":
    sys.exit(main())
