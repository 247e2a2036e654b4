"""How fast a channel's replica catches up and restarts, with one server on the distant bucket."""

import asyncio
import multiprocessing
import os
from collections.abc import Sequence
from concurrent.futures import ProcessPoolExecutor
from time import perf_counter
from typing import IO

from woodpecker.app.streaming import connect
from woodpecker.base.host.machine import peak_rss_mb, rss_mb
from woodpecker.bench import pairs
from woodpecker.bench.append import Say
from woodpecker.bench.distant.server import DistantServer, distant_server
from woodpecker.bench.figures import Slice
from woodpecker.bench.goals.table import Found, Goal
from woodpecker.bench.processes import end_with_parent
from woodpecker.errors import Corrupt
from woodpecker.streaming.client.channel import Channel
from woodpecker.streaming.client.messages import Message

RATE = Goal("a replica catches up on four shards, beside `consume_batches`", 0.9)
PARTITIONS, ROW_BYTES, ROWS_AT_ONCE = 4, 512, 256
BACKLOG_MB, STATE_MB = 100, 1_000  # for each of the plan's seconds
MOST_BEYOND_MB, MB = 200, 1_000_000


async def measure(base: str, plan: pairs.Plan, say: Say) -> list[Found]:
    """Measure both on a new store. Raises: NotHere."""
    state_mb = plan.megabytes or max(1, round(STATE_MB * plan.seconds))
    async with distant_server(base) as server, connect(server.address) as client:
        say("catching up")
        rate = await _catch_up(await client.create_channel("rows", partitions=PARTITIONS), plan)
        say("a restart")
        await client.create_channel("large", partitions=PARTITIONS)
        await _in_new_process(server, state_mb)
        seconds, beyond_mb, loaded_mb = await _in_new_process(server, 0)
    if loaded_mb != state_mb:
        raise Corrupt(f"{state_mb} MB were saved, and {loaded_mb} MB loaded", where="large")
    restart = Goal(f"a restart from a snapshot of {state_mb:,} MB", None, " s")
    memory = Goal("its memory beyond the state", MOST_BEYOND_MB, " MB")
    return [rate, Found(goal=restart, value=seconds), Found(goal=memory, value=beyond_mb)]


async def _catch_up(channel: Channel, plan: pairs.Plan) -> Found:
    rows = [os.urandom(ROW_BYTES) for _ in range(ROWS_AT_ONCE)]
    calls = max(1, round(BACKLOG_MB * MB * plan.seconds / PARTITIONS / ROW_BYTES / ROWS_AT_ONCE))

    async def fill(number: int) -> None:
        async with channel.partition(number).producer() as producer:
            await asyncio.gather(*(producer.send_many(rows) for _ in range(calls)))

    async def read(*, as_replica: bool) -> Slice:
        found, began = Slice(), perf_counter()

        def apply(messages: Sequence[Message]) -> None:
            found.entries += len(messages)
            found.bytes += sum(len(one.payload) for one in messages)

        if as_replica:
            await (await channel.replica(apply)).close()
        else:
            async for messages in channel.consume_batches("earliest", end="tail"):
                apply(messages)
        found.seconds = perf_counter() - began
        if found.entries != PARTITIONS * calls * ROWS_AT_ONCE:
            raise Corrupt(f"only {found.entries} rows were read", where=channel.name)
        return found

    await asyncio.gather(*map(fill, range(PARTITIONS)))
    both = await pairs.measure(
        lambda _: read(as_replica=True), lambda _: read(as_replica=False), plan
    )
    ours, limit = (f"{one['mb_s']:.0f} MB/s" for one in (both.figures(), both.limit_figures()))
    return Found(goal=RATE, value=both.throughput_ratio, ours=ours, limit=limit)


async def _in_new_process(server: DistantServer, saved_mb: int) -> tuple[float, float, int]:
    """Only a process that has never had the state shows what loading it takes."""
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn"), end_with_parent) as pool:
        return await asyncio.get_running_loop().run_in_executor(
            pool, _run_replica, server.address, saved_mb
        )


def _run_replica(address: str, saved_mb: int) -> tuple[float, float, int]:
    """Start a replica, and save a state if it is given a size.

    Return the seconds of its start, its peak memory beyond the state, and the state's megabytes.
    """
    state: list[bytes] = []

    def load(file: IO[bytes]) -> None:
        state[:] = iter(lambda: file.read(MB), b"")

    async def run() -> tuple[float, float, int]:
        async with connect(address) as client:
            channel = await client.open_channel("large")
            before_mb, began = rss_mb(), perf_counter()
            async with channel.replica(
                lambda _: None,
                name="state",
                save=lambda file: file.writelines(state),
                load=load,
                load_in_thread=True,
            ) as replica:
                seconds, beyond_mb = perf_counter() - began, peak_rss_mb() - before_mb - len(state)
                if saved_mb:
                    state[:] = (os.urandom(MB) for _ in range(saved_mb))
                    async with channel.producer() as producer:
                        await replica.wait_for(await producer.send(b"row"))
                    await replica.snapshot()
        return seconds, beyond_mb, len(state)

    return asyncio.run(run())
