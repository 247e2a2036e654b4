"""The phases through which a cluster goes under load, and their targets."""

from __future__ import annotations

import asyncio
import time
from collections import deque
from contextlib import AsyncExitStack

from tests.faults.elastic.cluster import Cluster
from tests.faults.elastic.load import EvenLoad, Queue
from tests.faults.partial.load import CALL_S, LOGS
from tests.processes import clean_env

from woodpecker.bench.distant.distance import Distance
from woodpecker.bench.distant.proxy import delayed
from woodpecker.bench.distant.server import PUT_MS
from woodpecker.runtime.tasks import cancel_and_wait
from woodpecker.streaming import connect
from woodpecker.streaming.coordinator.term import GAUGES_MS

PEAK = 4
SPREAD_S, MOST_SHARES = 120, 1.5
SETTLE_S, MOST_PUTS, RATE_WINDOW_S = 180, 1.15, 15
PAUSE_S = 3
# This only ends a run that hangs.
PATIENCE_S = 300

# The number of members with which each phase begins if it runs first.
PHASES = {"grow": 1, "stop_one": PEAK, "stop_three": PEAK, "shrink": 1, "replace": 1}
CYCLE = ("grow", "stop_one", "shrink", "grow", "replace")


def say(text):
    print(time.strftime("%X"), text, flush=True)


async def run_phases(phases, store, directory):
    """Return the targets for times and rates that were missed. Any other failure raises."""
    async with AsyncExitStack() as stack:
        bucket = await stack.enter_async_context(delayed(store, Distance(put_ms=PUT_MS)))
        cluster = Cluster(bucket.url, directory, clean_env(XDG_STATE_HOME=str(directory)))
        await stack.enter_async_context(cluster.running())
        await cluster.grow_to(PHASES[phases[0]])
        client = await stack.enter_async_context(connect(cluster.address, timeout_s=CALL_S))
        queue = Queue(await client.create_channel("jobs", partitions=PEAK))
        tasks = [asyncio.create_task(work) for work in (queue.produce(), queue.work())]
        stack.push_async_callback(cancel_and_wait, *tasks)
        load = await asyncio.to_thread(EvenLoad, [cluster.bootstrap])
        trial = Trial(cluster, bucket, load, queue, tasks)
        await trial.begin()
        for phase in phases:
            say(f"--- {phase}")
            await getattr(trial, phase)()
        messages, transactions = await asyncio.to_thread(load.verify)
        counts = f"{messages} messages, {transactions} transactions and {queue.verify()} jobs"
        say(f"{counts} are stored once and in order")
        return trial.missed


class Trial:
    def __init__(self, cluster, bucket, load, queue, tasks):
        self._cluster, self._bucket = cluster, bucket
        self._load, self._queue, self._tasks = load, queue, tasks
        self._first_rate = None
        self.missed = []

    async def begin(self):
        count = min(LOGS, len(self._cluster.members))
        async for _ in self._seconds("the first logs do not spread"):
            if sum(map(bool, await self._shares())) >= count:
                break
        await self._pauses()
        if count == 1:
            self._first_rate = await self._put_rate(lambda _: True)
            say(f"one member makes {self._first_rate:.1f} PUTs a second")

    async def grow(self):
        began = time.monotonic()
        await self._cluster.grow_to(PEAK)
        total = self._load.partitions
        async for _ in self._seconds("the load does not spread"):
            shares = await self._shares()
            if (
                sum(shares) == total
                and 0 < min(shares) <= max(shares) <= MOST_SHARES * total / PEAK
            ):
                break
        self._judge(f"seconds until members lead {shares}", time.monotonic() - began, SPREAD_S)
        await self._pauses()

    async def stop_one(self):
        """Stop the coordinator, which has the most to hand over."""
        pauses = await self._stop(1)
        self._judge("seconds that producers paused", pauses["messages"], PAUSE_S)
        self._judge("seconds that consumers paused", pauses["groups"], PAUSE_S)
        self._judge("seconds that the queue paused", pauses["queue"], PAUSE_S)

    async def stop_three(self):
        await self._stop(3)

    async def shrink(self):
        if len(self._cluster.members) == 1:
            await self.grow()
        coordinator, *others, _ = await self._cluster.coordinator_first()
        began = time.monotonic()
        await self._cluster.remove(killed=[coordinator], stopped=others)
        await self._settle(began)

    async def replace(self):
        members, began = await self._cluster.coordinator_first(), time.monotonic()
        await self._cluster.remove(stopped=members[::2], killed=members[1::2])
        await self._cluster.grow_to(1)
        await self._settle(began)

    async def _stop(self, count):
        members, before = await self._cluster.coordinator_first(), await self._cluster.terms()
        began = time.monotonic()
        await self._cluster.remove(stopped=members[:count])
        exits = {one.name: one.exit_code for one in members[:count]}
        say(f"the exit codes are {exits} after {time.monotonic() - began:.1f} s")
        pauses, after = await self._pauses(), await self._cluster.terms()
        moves = [after[log] - before[log] for log in sorted(before.keys() & after.keys())]
        say(f"the logs were assigned {moves} times")
        return pauses

    async def _settle(self, began):
        await self._pauses()
        await asyncio.gather(self._departed_vanish(began), self._bill_returns(began))
        await self._pauses()

    async def _departed_vanish(self, began):
        [member] = self._cluster.members
        # The gauge is refreshed only now and then, so a new coordinator's first value says nothing.
        await asyncio.sleep(2 * GAUGES_MS / 1000)
        async for _ in self._seconds("departed members are not forgotten"):
            assert not await member.reported_down(), "a departed member would raise an alert"
            if not await member.count_gone():
                break
        self._judge("seconds until the departed are forgotten", time.monotonic() - began, SETTLE_S)

    async def _bill_returns(self, began):
        if self._first_rate is None:
            return
        most = MOST_PUTS * self._first_rate
        latest = began + SETTLE_S - RATE_WINDOW_S
        await self._put_rate(lambda rate: rate <= most or time.monotonic() > latest)
        # That window was chosen for being low, so a fresh one is judged.
        rate = await self._put_rate(lambda _: True)
        took_s, logs = time.monotonic() - began, len(await self._cluster.terms())
        self._judge(f"PUTs a second on {logs} logs after {took_s:.0f} s", rate, most)

    async def _put_rate(self, is_final):
        """Measure the PUTs a second over a sliding window, until a rate is final."""
        counts = deque(maxlen=RATE_WINDOW_S + 1)
        while True:
            counts.append(((await self._bucket.traffic()).requests["put"], time.monotonic()))
            (first, began), (last, now) = counts[0], counts[-1]
            if len(counts) == counts.maxlen and is_final(rate := (last - first) / (now - began)):
                return rate
            await asyncio.sleep(1)

    async def _shares(self):
        counts = await asyncio.to_thread(self._load.partitions_by_port)
        return [counts[member.kafka_port] for member in self._cluster.members]

    async def _pauses(self):
        """Wait until all clients have done new work. Return their pauses since the last call."""
        now = time.monotonic()
        async for _ in self._seconds("some clients do not continue"):
            if not (self._load.behind(now) or self._queue.is_behind(now)):
                break
        pauses = self._load.pauses | {"queue": self._queue.pause}
        self._load.count_from(now)
        self._queue.pause = 0.0
        say("longest waits: " + ", ".join(f"{kind} {s:.1f} s" for kind, s in pauses.items()))
        return pauses

    async def _seconds(self, failure):
        """Yield once a second, for as long as all clients and members run."""
        until = time.monotonic() + PATIENCE_S
        while True:
            errors = self._load.errors + [one.exception() for one in self._tasks if one.done()]
            assert not errors, f"clients gave up: {errors[:3]}"
            assert all(one.is_running for one in self._cluster.members), "a member has exited"
            assert time.monotonic() < until, failure
            yield
            await asyncio.sleep(1)

    def _judge(self, what, value, most):
        text = f"{value:.1f} {what}, at most {most:.1f}"
        say(f"{'ok' if value <= most else 'MISSED'}: {text}")
        if value > most:
            self.missed.append(text)
