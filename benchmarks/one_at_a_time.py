"""Measures work that goes one request at a time: ``python -m benchmarks.one_at_a_time LOAD``.

``jobs`` and ``commits`` are the loads of the manual's tables, on a disk, and ``redis-jobs`` is the
peer of the first. Beside the rate, it prints for each operation the CPU time, and the server's writes
to sockets and files. It needs Linux. To measure another version, put its ``src`` on PYTHONPATH.
"""

import argparse
import asyncio
import gc
import os
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

import uvloop

from woodpecker.base.host import machine
from woodpecker.bench.goals import groups, queues
from woodpecker.bench.group_client import PARTITIONS, patiently
from woodpecker.bench.peers.kafka import make_topic
from woodpecker.bench.processes import HOST, free_port
from woodpecker.bench.queues.crew import redis_systems, woodpecker_system

GROUPS = 1_000
WARM_UP_S = 1.0


async def jobs(folder, stack):
    system = await stack.enter_async_context(woodpecker_system(folder))
    return await _workers(system, folder, stack)


async def redis_jobs(folder, stack):
    (system,) = await stack.enter_async_context(redis_systems(folder))
    return await _workers(system, folder, stack)


async def _workers(system, folder, stack):
    crew = await queues._crew(system, 1, folder, stack)

    async def work(seconds):
        return (await crew.flood(seconds)).entries

    return system.pid, work


async def commits(folder, stack):
    machine.raise_open_files_limit()
    pid = await stack.enter_async_context(groups._server(folder, port := free_port()))
    topic = await asyncio.to_thread(make_topic, f"{HOST}:{port}", {}, PARTITIONS)
    clients = []
    for number in range(GROUPS):
        clients.append(await groups._connect(stack, port, topic, f"app-{number}"))
        await patiently(clients[-1].find_coordinators)
    await patiently(clients[0].commit)
    gc.set_threshold(100_000)

    async def repeat(until, client):
        count = 0
        while machine.now() < until:
            await client.commit()
            count += 1
        return count

    async def work(seconds):
        return sum(await asyncio.gather(*map(partial(repeat, machine.now() + seconds), clients)))

    return pid, work


LOADS = {"jobs": jobs, "redis-jobs": redis_jobs, "commits": commits}


def _used(server):
    """Returns the CPU seconds of the server and of all clients, and the server's calls of write."""
    own = machine.cpu_seconds_of(server)
    every = sum(map(machine.cpu_seconds_of, machine.family_of(os.getpid())))
    counts = dict(line.split(": ") for line in Path(f"/proc/{server}/io").read_text().splitlines())
    return own, every - own, int(counts["syscw"])


async def measure(options):
    async with AsyncExitStack() as stack:
        folder = Path(stack.enter_context(TemporaryDirectory(dir=options.dir)))
        server, work = await LOADS[options.load](folder, stack)
        await work(WARM_UP_S)
        for _ in range(options.rounds):
            before, begun = _used(server), machine.now()
            count = await work(options.seconds)
            rate = count / (machine.now() - begun)
            pairs = zip(before, _used(server), strict=True)
            own, others, writes = ((last - first) / count for first, last in pairs)
            print(
                f"{options.load}: {rate:,.0f} a second; for each, {own * 1e6:.0f} µs in the server, "
                f"{others * 1e6:.0f} µs in the clients, and {writes:.2f} writes",
                flush=True,
            )


def main():
    parser = argparse.ArgumentParser(prog="python -m benchmarks.one_at_a_time", description=__doc__)
    parser.add_argument("load", choices=LOADS)
    parser.add_argument("--seconds", type=float, default=3.0, help="of each round")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--dir", help="a folder on the disk to measure")
    uvloop.run(measure(parser.parse_args()))


if __name__ == "__main__":
    main()
