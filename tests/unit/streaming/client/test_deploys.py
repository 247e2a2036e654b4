"""Long jobs go on at full concurrency after their worker is replaced, cleanly or not."""

import asyncio
from contextlib import suppress

import pytest
from tests.tiers import first_in_ci
from tests.unit.streaming.client.test_shared import a_town, fill, now, worker
from tests.unit.streaming.client.test_storms import NAMES, SETTINGS

import woodpecker as wp
from woodpecker.streaming import StreamingClient
from woodpecker.testing.virtual import on_virtual_time

JOBS, JOB_S, BAD = 200, 60, 137


class Program:
    """One life of a worker with a slot for every job. The bad job kills it after ``crash_s``."""

    def __init__(self, town, name, limit, done, crash_s=None):
        self.running, self.is_killed = set(), False
        self._town, self._name, self._done, self._crash_s = town, name, done, crash_s
        self._task = asyncio.create_task(self._run(limit))

    async def _run(self, limit):
        dialer, runtime = self._town.network.dialer(self._name), self._town.cluster.site().runtime
        async with StreamingClient(
            dialer, ["c"], runtime=runtime, settings=SETTINGS, timeout_s=5
        ) as client:
            channel = await client.open_channel("jobs")
            async with worker(channel, max_deliveries=limit) as jobs:
                await jobs.run(self._job, concurrency=JOBS)

    async def _job(self, message):
        self.running.add(number := int(message.payload))
        if number == BAD and self._crash_s is not None:
            await asyncio.sleep(self._crash_s)
            self.kill()
        await asyncio.sleep(JOB_S)
        self._done.add(number)

    def kill(self):
        """Nothing that it says from now on reaches a server."""
        self.is_killed = True
        for name in NAMES:
            self._town.network.block(self._name, name)
            self._town.network.snap(self._name, name)
        self._task.cancel()

    async def end(self):
        if not self.is_killed:
            self._task.cancel()
        with suppress(asyncio.CancelledError, wp.WoodpeckerError):
            await self._task


@pytest.mark.deep
@pytest.mark.parametrize(
    ("limit", "partitions", "crash_s"), first_in_ci(2, [(0, 1, None), (5, 1, 0), (1, 4, 20)])
)
@on_virtual_time
async def test_long_jobs_survive_deploys_and_kills_and_a_crashing_one_is_found(
    limit, partitions, crash_s
):
    async with a_town() as (town, client):
        channel, done = await client.create_channel("jobs", partitions=partitions), set()
        await fill(channel, JOBS)
        for life, fate in enumerate("ddkdddkddddkdd"):
            program, started = Program(town, f"w{life}", limit, done), now()
            while len(program.running) < JOBS:
                assert now() - started < 5, f"life {life} runs only {len(program.running)} jobs"
                await asyncio.sleep(0.1)
            await asyncio.sleep(2)
            if fate == "k":
                program.kill()
            await program.end()
            state = await channel.describe_queue("w")
            assert (state.dead, state.rejected, state.waiting) == (0, 0, JOBS)
            assert state.suspects == (JOBS if life >= 2 else 0)
        bad = set() if crash_s is None else {BAD}
        program, crashes = Program(town, "last", limit, done, crash_s), 0
        while len(done) < JOBS - len(bad) or (await channel.describe_queue("w")).dead < len(bad):
            await asyncio.sleep(1)
            if program.is_killed:
                await program.end()
                crashes += 1
                assert crashes <= 7
                program = Program(town, f"x{crashes}", limit, done, crash_s)
        await asyncio.sleep(10)
        await program.end()
        state = await channel.describe_queue("w")
        assert done == set(range(JOBS)) - bad
        assert (state.dead, state.waiting, state.suspects) == (len(bad), 0, 0)
        if bad:
            letters = (await client.open_channel("jobs.dead-letters")).consume(end="tail")
            assert [int(letter.payload) async for letter in letters] == [BAD]


@on_virtual_time
async def test_jobs_that_were_delayed_run_together_after_a_kill():
    async with a_town() as (town, client):
        channel = await client.create_channel("jobs")
        await fill(channel, JOBS)
        async with worker(channel, prefetch=JOBS) as jobs:
            await jobs.nack(await jobs.take(JOBS), delay_s=2)
        for life in range(2):
            program = Program(town, f"w{life}", 0, set())
            await asyncio.sleep(1 if life else 3)
            assert len(program.running) == JOBS
            program.kill()
            await program.end()
