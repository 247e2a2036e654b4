"""The web application's HTTP clients, and the comparison of what they were told with the store."""

import asyncio
import itertools
import time
from collections import Counter, defaultdict
from dataclasses import dataclass
from math import inf

import aiohttp

WRITERS = 2
PAUSE_S = 0.3


@dataclass
class Call:
    """One request. It has failed if it has an ``error``."""

    id: str
    kind: str
    began_s: float
    ended_s: float = inf
    answer: object = None
    error: str = ""


@dataclass
class Window:
    """The time from a fault until the web server has recovered."""

    name: str
    began_s: float
    ended_s: float = inf

    def meets(self, began_s, ended_s):
        return self.began_s <= ended_s and began_s <= self.ended_s


class Visitors:
    """Writes orders and jobs, follows the orders, and raises a counter. No request is repeated."""

    def __init__(self, run, url):
        self.calls, self.seen, self.served = [], [], Counter()
        self._run, self._url, self._ids = run, url, itertools.count()
        self._start, self._is_ending = "earliest", set()
        # A connection for each request spreads them over the workers.
        self.http = aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(force_close=True),
            timeout=aiohttp.ClientTimeout(total=run.patience_s),
        )
        run.stack.push_async_callback(self.http.close)

    def start(self):
        steps = [self._read, self._race, self._queue, *[self.order] * WRITERS]
        self._tasks = [(step, self._run.spawn(self._repeat(step))) for step in steps]

    async def finish(self):
        # The reader comes first, because it waits for further orders.
        for step, task in self._tasks:
            self._is_ending.add(step)
            await task

    async def progress(self):
        before = self.served.copy()
        kinds = {"orders", "jobs", "read", "increment"}
        await self._run.until_none(
            lambda: kinds - (self.served - before).keys(), "these are not served", poll_s=0.05
        )

    async def call(self, path, **query):
        call = Call(str(next(self._ids)), query.get("channel", path), time.monotonic())
        self.calls.append(call)
        try:
            async with self.http.post(f"{self._url}/{path}", params=query | {"id": call.id}) as got:
                got.raise_for_status()
                call.answer = await got.json()
            self.served[call.kind] += 1
        except (aiohttp.ClientError, TimeoutError) as error:
            call.error = repr(error)
        call.ended_s = time.monotonic()
        return call

    async def order(self):
        return await self.call("write", channel="orders")

    async def _queue(self):
        await self.call("write", channel="jobs")

    async def _race(self):
        await asyncio.gather(self.call("increment"), self.call("increment"))

    async def _read(self):
        call = await self.call("read", start=self._start)
        if not call.error:
            orders, self._start = call.answer
            self.seen += orders

    async def _repeat(self, step):
        while step not in self._is_ending:
            await step()
            if step != self._read:
                await asyncio.sleep(PAUSE_S)

    def acknowledged(self, kind):
        """Return the ids of the writes that are known to be stored."""
        return {call.id for call in self.calls if call.kind == kind and call.answer}


def check_requests(run, calls, began, killed, windows):
    """Only a kill may fail a request. ``began`` has the worker of each that one has begun."""
    for call in (call for call in calls if call.error):
        if call.id in began:
            run.report.counts["requests that failed in a killed worker"] += 1
            run.check(began[call.id] in killed, f"{call} succeeds in {began[call.id]}", "failed")
        else:
            # A worker that ends closes the connections on which it has read nothing yet.
            run.report.counts["connections closed before the application saw a request"] += 1
            met = [one.name for one in windows if one.meets(call.began_s, call.ended_s)]
            run.check(any("stop" not in name for name in met), f"{call} arrives", "failed")


def check_writes(run, visitors, kind, stored):
    """Each acknowledged write is stored once, after all that had ended before it began."""
    calls = {call.id: call for call in visitors.calls if call.kind == kind}
    lost = visitors.acknowledged(kind) - {*stored}
    run.check(not lost, f"{kind}: {sorted(lost)} are stored", "lost")
    repeated = [one for one, count in Counter(stored).items() if count > 1]
    run.check(not repeated, f"{kind}: {repeated} are stored once", "repeated")
    refused = [one for one in stored if calls[one].answer is False]
    run.check(not refused, f"{kind}: the refused {refused} are not stored", "refused")
    latest_s = -inf
    for call in (calls[one] for one in stored):
        run.check(call.error or call.ended_s >= latest_s, f"{call} is stored in order", "order")
        latest_s = max(latest_s, call.began_s)


def check_jobs(run, calls, stored, worked, windows):
    """Each stored job has run, and only one that met a fault has run again.

    ``worked`` has the id and the time of each run.
    """
    times, began_s = defaultdict(list), {call.id: call.began_s for call in calls}
    for job, at_s in worked:
        times[job].append(at_s)
    run.check(times.keys() == {*stored}, f"jobs {times.keys() ^ {*stored}} ran and exist", "lost")
    for job in (job for job in times if len(times[job]) > 1):
        # An acknowledgement is durable a little after the end of its job.
        met = [one.name for one in windows if one.meets(began_s[job], times[job][0] + 1)]
        run.check(met, f"job {job} runs once, because it met no fault", "repeated")
        run.report.counts[f"jobs that ran again after {' and '.join(met)}"] += 1
