"""Every reader finds a key's messages in order, although added partitions have moved the key."""

import asyncio
from contextlib import suppress

import pytest
from tests.unit.streaming.replicas.kit import Rows, database
from tests.unit.streaming.replicas.test_key_order import KEYS, by_key, give_lead, moving, put
from tests.unit.streaming.split_kit import run_cluster

from woodpecker.errors import InvalidRequest, WoodpeckerError
from woodpecker.streaming.coordinator import changing, growing
from woodpecker.streaming.core import features
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.testing.virtual import on_virtual_time

ROUNDS = 5


async def write_through(db, counts):
    """Write five values of each key for each number of partitions, and return them by key."""
    for step, count in enumerate(counts):
        rows = await db.client.alter_channel("rows", partitions=count)
        async with rows.producer() as producer:
            for value in range(step * ROUNDS, (step + 1) * ROUNDS):
                for key in KEYS:
                    await producer.send(b"%s=%d" % (key, value), key=key)
    return {key.decode(): [*range(len(counts) * ROUNDS)] for key in KEYS}


async def texts_of(reader, acknowledge=None):
    found = []
    with suppress(TimeoutError):
        async with asyncio.timeout(5):
            async for message in reader:
                found.append(message.payload.decode())
                if acknowledge:
                    await acknowledge(message)
    return found


@pytest.mark.parametrize("counts", [(2, 3), (1, 4), (2, 3, 5, 6)], ids=str)
@on_virtual_time
async def test_readers_with_a_backlog_finish_the_old_partitions_first(counts):
    async with database(counts[0]) as db, db.rows.subscribe("slow") as slow:
        following = db.rows.consume(credit_bytes=4096)
        await following.positions()
        expected = await write_through(db, counts)
        assert by_key(await texts_of(db.rows.consume(end="tail"))) == expected
        assert by_key(await texts_of(following)) == expected
        assert by_key(await texts_of(slow, slow.ack)) == expected
        async with db.rows.subscribe("late", start="earliest") as late:
            assert by_key(await texts_of(late, late.ack)) == expected


@on_virtual_time
async def test_a_reader_resumes_in_order_from_any_message():
    async with database(2) as db:
        expected, found, start = await write_through(db, (2, 3, 5)), [], "earliest"
        while len(found) < 3 * ROUNDS * len(KEYS):
            async with db.rows.consume(start) as reader:
                found += [(await anext(reader)).payload.decode() for _ in range(20)]
                start = await reader.positions()
        assert by_key(found) == expected


@on_virtual_time
async def test_a_reader_beyond_the_cuts_does_not_wait_for_idle_partitions():
    async with database(2) as db:
        await write_through(db, (2, 3))
        async with db.rows.consume("latest") as reader:
            await reader.positions()
            await put(db.rows, b"7", "now")
            async with asyncio.timeout(0.05):
                assert (await anext(reader)).payload == b"now"


@on_virtual_time
async def test_a_cut_takes_no_offset():
    async with database(1) as db:
        await write_through(db, (1, 2))
        offsets = [one.offset async for one in db.rows.partition(0).consume(end="tail")]
        assert offsets == [*range(len(offsets))]


@on_virtual_time
async def test_a_subscription_stores_nothing_beyond_a_cut_before_what_precedes_it():
    key = moving((2, 3), (0, 2))
    async with database(2) as db:
        await put(db.rows, key, "old")
        await db.client.alter_channel("rows", partitions=3)
        await put(db.rows, key, "new")
        async with db.rows.subscribe("s", start="earliest") as subscription:
            for _ in range(2):
                await subscription.ack(await anext(subscription))
            # Only the timer of the key's new partition fires before the consumer is replaced.
            await subscription._parts[2]._commit()
            async with db.rows.subscribe("s") as successor:
                assert await texts_of(successor) == []
            with suppress(WoodpeckerError):
                await subscription.close()


@on_virtual_time
async def test_a_growth_that_has_cut_only_some_partitions_is_finished(monkeypatch):
    async def cut_one(owners, partitions):
        monkeypatch.undo()
        real = owners.call

        async def only_first(pchannel, make, **options):
            if make(0).vcid != partitions[0].vcid:
                raise Refused(Refusal(kind=ErrorCode.INVALID, message="its leader is gone"))
            return await real(pchannel, make, **options)

        monkeypatch.setattr(owners, "call", only_first)
        try:
            await growing.cut_all(owners, partitions)
        finally:
            monkeypatch.undo()

    async with database(2) as db:
        monkeypatch.setattr(changing, "cut_all", cut_one)
        with pytest.raises(InvalidRequest, match="its leader is gone"):
            await db.client.alter_channel("rows", partitions=3)
        await put(db.rows.partition(0), b"7", "beyond")
        assert await texts_of(db.rows.consume()) == ["beyond"]
        assert (await db.client.open_channel("rows")).partitions == 3


@on_virtual_time
async def test_partitions_are_added_under_an_ordered_queue_once_its_jobs_are_finished():
    async def refused():
        with pytest.raises(InvalidRequest, match=r"'steps' .* ordered by key and has unfinished"):
            await db.client.alter_channel("rows", partitions=3)

    async with database(2) as db, db.rows.subscribe("steps", shared=True, ordered="key") as jobs:
        await put(db.rows, moving((2, 3), (1, 2)), "first")
        job = await anext(jobs)
        await refused()
        await jobs.nack(job, delay_s=60)
        await jobs.flush()
        await refused()
        await jobs.ack(await anext(jobs))
        await jobs.flush()
        assert (await db.client.alter_channel("rows", partitions=3)).partitions == 3
        await put(db.rows, b"k", "unfinished")
        assert (await db.client.alter_channel("rows", partitions=4, force=True)).partitions == 4


@on_virtual_time
async def test_a_job_that_arrives_during_a_growth_is_finished_before_its_key_moves(monkeypatch):
    async def cut_late(owners, partitions):
        monkeypatch.undo()
        await put(db.rows, key, "first")
        await growing.cut_all(owners, partitions)

    key = moving((2, 3), (1, 2))
    async with database(2) as db:
        async with db.rows.subscribe("steps", shared=True, ordered="key"):
            pass
        monkeypatch.setattr(changing, "cut_all", cut_late)
        with pytest.raises(WoodpeckerError, match="start a worker"):
            await db.client.alter_channel("rows", partitions=3)
        sending = asyncio.create_task(put(db.rows, key, "second"))
        async with db.rows.subscribe("steps", shared=True) as jobs:
            (first,) = await jobs.take(9, timeout_s=5)
            assert await jobs.take(9, timeout_s=5) == []
            await jobs.ack(first)
            await sending
            assert (first.partition, (await anext(jobs)).partition) == (1, 2)


@on_virtual_time
async def test_no_channel_grows_under_an_ordered_queue_while_older_members_may_run(monkeypatch):
    monkeypatch.setattr(features, "LEVEL", features.OLDEST_SERVED)
    async with database(2) as db, db.rows.subscribe("steps", shared=True, ordered="key"):
        with pytest.raises(InvalidRequest, match="cluster upgrade"):
            await db.client.alter_channel("rows", partitions=3)


@on_virtual_time
async def test_an_ordered_queue_neither_begins_nor_is_reset_before_a_cut():
    async with database(2) as db:
        await write_through(db, (2, 3))
        with pytest.raises(InvalidRequest, match="cannot keep each key's order"):
            await db.rows.subscribe("steps", shared=True, ordered="key", start="earliest").open()
        assert not await db.rows.subscriptions()
        async with db.rows.subscribe("steps", shared=True, ordered="key", start="latest"):
            with pytest.raises(InvalidRequest, match="cannot keep each key's order"):
                await db.rows.reset_subscription("steps", "earliest")


@on_virtual_time
async def test_a_replica_of_one_partition_ends_at_a_cut_unless_it_accepts_growth():
    key = moving((2, 3), (0, 0))
    async with database(2) as db:
        await put(db.rows, key, "before")
        replica = await db.rows.partition(0).replica((running := Rows()).apply)
        await db.client.alter_channel("rows", partitions=3)
        await put(db.rows, key, "after")
        with pytest.raises(InvalidRequest, match="accept_growth=True"):
            await replica.catch_up()
        with suppress(InvalidRequest):
            await replica.close()
        assert running.seen == ["before"]
        for number in (0, 2):
            with pytest.raises(InvalidRequest, match="partitions were added"):
                await db.rows.partition(number).replica(Rows().apply)
        async with db.rows.partition(0).replica((state := Rows()).apply, accept_growth=True):
            assert state.seen == ["before", "after"]


@pytest.mark.deep
def test_a_replica_follows_the_cuts_where_the_ticks_disagree():
    async def scenario(cluster):
        rows = await cluster.client.create_channel("rows", partitions=2, own_log=True)
        key = moving((2, 3), (0, 2))
        give_lead(cluster.leaders[rows.partition(0).pchannel])
        await put(rows, key, "old")
        with pytest.MonkeyPatch.context() as patch:
            # A leader that does not answer in time is left out of the alignment.
            patch.setattr(changing, "align_ticks", lambda *_: asyncio.sleep(0))
            await cluster.client.alter_channel("rows", partitions=3)
        await put(rows, key, "new")
        async with rows.replica((state := Rows()).apply):
            assert state.seen == ["old", "new"]

    run_cluster(scenario)


@pytest.mark.deep
def test_partitions_that_are_younger_than_partition_0_do_not_make_a_channel_grown():
    async def scenario(cluster):
        await cluster.grow()
        for leader in list(cluster.leaders.values())[1:]:
            give_lead(leader)
        for name in ("a", "b", "c"):
            rows = await cluster.client.create_channel(name, partitions=4)
            async with rows.replica(Rows().apply) as replica:
                assert not replica._progress.reader._merges

    run_cluster(scenario)
