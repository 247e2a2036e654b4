"""None of the user's functions runs once a replica or its client has been closed."""

import asyncio
from contextlib import suppress

import pytest
from tests.unit.log import test_replica as of_log
from tests.unit.streaming.replicas.kit import Rows, database, recovered, write_round

import woodpecker as wp
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time

pytestmark = pytest.mark.usefixtures("no_threads")


async def close_beside_a_snapshot(replica, state, turns, close):
    saving = asyncio.create_task(replica.snapshot())
    for _ in range(turns):
        await asyncio.sleep(0)
    await close()
    saves, state.seen = state.saves, []
    with suppress(wp.Closed):
        await saving
    assert state.saves == saves


@pytest.mark.parametrize("turns", [1, 2, 3, 5, 8, 13, 40])
@on_virtual_time
async def test_a_snapshot_of_a_channel_does_not_save_after_close(turns):
    async with database() as db:
        replica = await (state := Rows()).of(db.rows, trim=True)
        await write_round(db, "a", replica)
        await close_beside_a_snapshot(replica, state, turns, replica.close)
        assert await recovered(db) == "a0 a1"


@pytest.mark.parametrize("closes_client", [False, True])
@pytest.mark.parametrize("turns", [1, 2, 3, 5, 8])
@on_virtual_time
async def test_a_snapshot_of_a_log_does_not_save_after_close(turns, closes_client):
    async with wp.connect("memory://", runtime=VirtualRuntime()) as client:
        log = await client.create_log("rows")
        async with (state := of_log.Numbers()).of(log) as replica:
            await of_log.write(log, 10, replica)
            close = client.close if closes_client else replica.close
            await close_beside_a_snapshot(replica, state, turns, close)
        assert closes_client or await of_log.recovered(log) == 10


@on_virtual_time
async def test_close_waits_for_the_function_of_a_transaction():
    events = []

    async def decide():
        events.append("begins")
        await asyncio.sleep(10)
        events.append("ends")

    async with database(1) as db, db.rows.producer() as producer:
        replica = await Rows().of(db.rows)
        deciding = asyncio.create_task(replica.transact(producer, ["key"], decide))
        await asyncio.sleep(1)
        await replica.close()
        assert events == ["begins", "ends"]
        with pytest.raises(wp.Closed):
            await deciding


@pytest.mark.parametrize("concurrency", [1, 3])
@on_virtual_time
async def test_closing_a_queue_ends_its_running_jobs(concurrency):
    running = []

    async def job(message):
        running.append(message)
        try:
            await asyncio.sleep(10)
        finally:
            running.remove(message)

    async with database(1) as db, db.rows.subscribe("work", shared=True) as jobs:
        await write_round(db, "a")
        working = asyncio.create_task(jobs.run(job, concurrency=concurrency))
        await asyncio.sleep(1)
        assert running
        await jobs.close()
        assert not running
        with pytest.raises(wp.Closed):
            await working


@pytest.mark.parametrize("concurrency", [1, 3])
@on_virtual_time
async def test_a_job_may_close_its_own_queue(concurrency):
    ended = []

    async def job(message):
        await jobs.close()
        ended.append(message.payload)

    async with database(1) as db, db.rows.subscribe("work", shared=True) as jobs:
        await write_round(db, "a")
        with pytest.raises(wp.Closed):
            await jobs.run(job, concurrency=concurrency)
    assert ended == [b"a0"]
