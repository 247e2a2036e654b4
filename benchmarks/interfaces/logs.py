"""The ways to write and to read a log in Python."""

import asyncio

from benchmarks.interfaces.cases import READ, TASK_SWITCH, TASKS, WRITE, WRITE_EACH, way

import woodpecker as wp


def _entries(run, payloads):
    if not run.properties:
        return payloads
    return [wp.Entry(payload, headers=run.properties) for payload in payloads]


@way("append_many", WRITE, "asyncio", log=True)
async def append_many(run, log):
    async with log.open_writer() as writer:
        with run.timed():
            for batch in run.batches(run.payloads):
                await writer.append_many(_entries(run, batch))


@way("blocking append_many", WRITE, "blocking", log=True)
def blocking_append_many(run, log):
    with log.open_writer() as writer, run.timed():
        for batch in run.batches(run.payloads):
            writer.append_many(_entries(run, batch))


@way("ready and submit to a log", WRITE, "asyncio", log=True)
async def submit(run, log):
    headers = run.properties
    async with log.open_writer() as writer:
        with run.timed():
            for payload in run.payloads:
                await writer.ready()
                writer.submit(payload, headers=headers)
            await writer.flush()


@way("blocking submit to a log", WRITE, "blocking", log=True)
def blocking_submit(run, log):
    headers = run.properties
    with log.open_writer() as writer, run.timed():
        for payload in run.payloads:
            writer.submit(payload, headers=headers)
        writer.flush()


@way(f"append in {TASKS} tasks", WRITE, "asyncio", log=True, reason=TASK_SWITCH)
async def append_in_tasks(run, log):
    async def append():
        for payload in payloads:
            await writer.append(payload, headers=run.properties)

    payloads = iter(run.payloads)
    async with log.open_writer() as writer:
        with run.timed():
            await asyncio.gather(*(append() for _ in range(TASKS)))


@way("append", WRITE_EACH, "asyncio", log=True)
async def append(run, log):
    async with log.open_writer() as writer:
        with run.timed():
            for payload in run.payloads:
                await writer.append(payload, headers=run.properties)


@way("blocking append", WRITE_EACH, "blocking", log=True)
def blocking_append(run, log):
    with log.open_writer() as writer, run.timed():
        for payload in run.payloads:
            writer.append(payload, headers=run.properties)


@way("read", READ, "asyncio", log=True)
async def read(run, log):
    with run.timed():
        return [entry.payload async for entry in log.read()]


@way("blocking read", READ, "blocking", log=True)
def blocking_read(run, log):
    with run.timed():
        return [entry.payload for entry in log.read()]


@way("read_batches", READ, "asyncio", log=True)
async def read_batches(run, log):
    with run.timed():
        return [entry.payload async for batch in log.read_batches() for entry in batch]


@way("blocking read_batches", READ, "blocking", log=True)
def blocking_read_batches(run, log):
    with run.timed():
        return [entry.payload for batch in log.read_batches() for entry in batch]


@way("replica of a log", READ, "asyncio", log=True)
async def replica(run, log):
    seen = []
    with run.timed():
        async with log.replica(lambda entry: seen.append(entry.payload)):
            return seen


@way("blocking replica of a log", READ, "blocking", log=True)
def blocking_replica(run, log):
    seen = []
    with run.timed(), log.replica(lambda entry: seen.append(entry.payload)):
        return seen
