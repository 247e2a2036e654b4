"""The ways to work off a queue in Python. Each acknowledges every job."""

from uuid import uuid4

from benchmarks.interfaces.cases import WORK, way

BATCH = 500
TO_A_THREAD = "each job is handed to a thread and back"


def _queue(channel):
    return channel.subscribe(uuid4().hex, shared=True)


@way("take", WORK, "asyncio")
async def take(run, channel):
    seen = []
    with run.timed():
        async with _queue(channel) as jobs:
            while len(seen) < run.count:
                batch = await jobs.take(BATCH)
                seen += [job.payload for job in batch]
                await jobs.ack(batch)
    return seen


@way("blocking take", WORK, "blocking")
def blocking_take(run, channel):
    seen = []
    with run.timed(), _queue(channel) as jobs:
        while len(seen) < run.count:
            batch = jobs.take(BATCH)
            seen += [job.payload for job in batch]
            jobs.ack(batch)
    return seen


@way("loop over jobs", WORK, "asyncio")
async def loop(run, channel):
    seen = []
    with run.timed():
        async with _queue(channel) as jobs:
            async for job in jobs:
                seen.append(job.payload)
                await jobs.ack(job)
                if len(seen) == run.count:
                    break
    return seen


@way("blocking loop over jobs", WORK, "blocking")
def blocking_loop(run, channel):
    seen = []
    with run.timed(), _queue(channel) as jobs:
        for job in jobs:
            seen.append(job.payload)
            jobs.ack(job)
            if len(seen) == run.count:
                break
    return seen


def _noting(run, jobs, seen):
    def note(job):
        seen.append(job.payload)
        if len(seen) == run.count:
            jobs.stop()

    return note


@way("run", WORK, "asyncio")
async def run_coroutines(run, channel):
    async def work(job):
        note(job)

    seen = []
    with run.timed():
        async with _queue(channel) as jobs:
            note = _noting(run, jobs, seen)
            await jobs.run(work, concurrency=8)
    return seen


@way("run in threads", WORK, "asyncio", reason=TO_A_THREAD)
async def run_in_threads(run, channel):
    seen = []
    with run.timed():
        async with _queue(channel) as jobs:
            await jobs.run(_noting(run, jobs, seen), concurrency=8)
    return seen


@way("blocking run", WORK, "blocking")
def blocking_run(run, channel):
    seen = []
    with run.timed(), _queue(channel) as jobs:
        jobs.run(_noting(run, jobs, seen))
    return seen
