"""Shared subscriptions as a program uses them, on the real service and on virtual time."""

import asyncio
import logging
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, nullcontext

import pytest
from tests.seeds import seeds
from tests.unit.streaming.client.test_storms import CLIENT, NAMES, SETTINGS, Town
from tests.unit.streaming.test_colon_names import grants, service
from tests.unit.streaming.test_quotas import limited

import woodpecker as wp
from woodpecker.errors import Closed, InvalidRequest, NotFound, OutcomeUnknown, Overloaded
from woodpecker.streaming import StreamingClient, Where
from woodpecker.streaming.client.queues.worker import Worker
from woodpecker.streaming.core.access import users
from woodpecker.streaming.core.queues import rules as queue_rules
from woodpecker.streaming.node.queues.work_stream import ranges_of
from woodpecker.streaming.requests import Move
from woodpecker.testing.virtual import on_virtual_time


@asynccontextmanager
async def a_channel(jobs=0, partitions=1):
    async with service("none") as (_, client, _):
        channel = await client.create_channel("jobs", partitions=partitions)
        await fill(channel, jobs)
        yield client, channel


@asynccontextmanager
async def a_town(seed=1, timeout_s=60):
    town = Town(seed)
    for name in ("c", *NAMES):
        await town.start(name)
    runtime = town.cluster.site().runtime
    async with StreamingClient(
        town.network.dialer(CLIENT), ["c"], runtime=runtime, settings=SETTINGS, timeout_s=timeout_s
    ) as client:
        yield town, client
    for name in list(town.members):
        await town.stop(name)


async def fill(channel, count, first=0):
    async with channel.producer() as producer:
        for number in range(first, first + count):
            producer.submit(b"%d" % number, key=b"%d" % number)


def worker(channel, **options):
    return channel.subscribe("w", shared=True, **options)


async def drain(channel, **options):
    """Acknowledge all that comes, and return how often each job had been delivered."""
    found = {}
    async with worker(channel, **options) as jobs:
        while batch := await jobs.take(timeout_s=3):
            found |= {int(message.payload): message.delivery_count for message in batch}
            await jobs.ack(batch)
    return found


def now():
    return asyncio.get_running_loop().time()


@on_virtual_time
async def test_a_message_arrives_whole_and_an_acknowledged_one_stays_finished():
    async with a_channel(3) as (_, channel):
        async with channel.producer() as producer, producer.transaction() as transaction:
            await transaction.send(b"3")
            await transaction.send(b"4", key=b"k", type="t", properties={"p": "v"})
        expected = [message async for message in channel.consume(end="tail")]
        async with worker(channel) as jobs:
            got = await jobs.take()
            await jobs.ack([*got[:2], got[4]])
        for name in ("payload", "key", "type", "pairs", "offset", "tick", "position", "partition"):
            assert [getattr(one, name) for one in got] == [getattr(one, name) for one in expected]
        assert await drain(channel) == {2: 2, 3: 2}
        assert await drain(channel) == {}


@on_virtual_time
async def test_nack_extend_reject_and_silence():
    async with a_channel(1) as (_, channel), worker(channel, ack_wait_s=10) as jobs:
        message, began = await anext(jobs), now()
        await jobs.nack(message, delay_s=60)
        message = await anext(jobs)
        assert (message.delivery_count, round(now() - began)) == (2, 60)
        await asyncio.sleep(8)
        await jobs.extend(message)
        message = await anext(jobs)
        assert (message.delivery_count, round(now() - began)) == (3, 78)
        await jobs.reject(message, reason="\udcff" * 1000)
        await jobs.flush()
        assert await jobs.take(timeout_s=60) == []


@pytest.mark.deep
@pytest.mark.parametrize("partitions", [1, 4, 16])
@pytest.mark.parametrize("is_backlog", [True, False])
@on_virtual_time
async def test_ten_slow_workers_share_fifty_jobs_evenly(partitions, is_backlog):
    done = []

    async def work(number):
        async with worker(channel) as jobs:
            while batch := await jobs.take(1, timeout_s=5):
                await asyncio.sleep(2)
                done.append((number, batch[0].delivery_count, batch[0].payload))
                await jobs.ack(batch)

    async with a_channel(50 * is_backlog, partitions) as (_, channel):
        workers = asyncio.gather(*map(work, range(10)))
        await asyncio.sleep(1)
        await fill(channel, 50 * (not is_backlog))
        await workers
    assert Counter(one[:2] for one in done) == {(number, 1): 5 for number in range(10)}
    assert len({one[2] for one in done}) == 50


@on_virtual_time
async def test_a_fast_worker_fetches_ahead_and_hands_back_when_it_slows_down(monkeypatch):
    frames, on_jobs = [], Worker.on_jobs
    monkeypatch.setattr(Worker, "on_jobs", lambda *a: frames.append(a[1]) or on_jobs(*a))
    async with a_channel(3_000) as (_, channel), worker(channel, ack_wait_s=600) as fast:
        for _ in range(2_000):
            await fast.ack(await anext(fast))
        assert len(frames) < 20
        assert sum(len(frame.offsets) for frame in frames) > 2_000
        await anext(fast)
        assert await drain(channel) == dict.fromkeys(range(2_001, 3_000), 1)


@pytest.mark.parametrize("partitions", [1, 4])
@on_virtual_time
async def test_quick_jobs_are_fetched_ahead_although_some_task_always_waits(
    monkeypatch, partitions
):
    frames, on_jobs, done = [], Worker.on_jobs, []
    monkeypatch.setattr(Worker, "on_jobs", lambda *a: frames.append(a[1]) or on_jobs(*a))

    async def work(message):
        done.append(message.delivery_count)
        if len(done) == 1_000:
            jobs.stop()

    async with a_channel(1_000, partitions) as (_, channel), worker(channel) as jobs:
        await jobs.run(work, concurrency=8)
    assert done == [1] * 1_000
    assert len(frames) < 15 * partitions


@on_virtual_time
async def test_tasks_that_mostly_wait_fetch_no_more_than_they_can_start(monkeypatch):
    frames, on_jobs = [], Worker.on_jobs
    monkeypatch.setattr(Worker, "on_jobs", lambda *a: frames.append(a[1]) or on_jobs(*a))

    async def work(message):
        await asyncio.sleep(0 if int(message.payload) < 20 else 60)

    async with a_channel() as (_, channel), worker(channel) as jobs:
        running = asyncio.create_task(jobs.run(work, concurrency=4))
        for number in range(20):
            await asyncio.sleep(1)
            await fill(channel, 1, number)
        await fill(channel, 100, 20)
        await asyncio.sleep(1)
        assert sum(len(frame.offsets) for frame in frames) == 20 + 4
        jobs.stop()
        await running


@on_virtual_time
async def test_prefetched_messages_keep_their_time_in_a_healthy_worker():
    async with a_channel(10) as (_, channel), worker(channel, ack_wait_s=10, prefetch=10) as jobs:
        for number in range(10):
            message = await anext(jobs)
            assert (int(message.payload), message.delivery_count) == (number, 1)
            assert await drain(channel) == {}
            await asyncio.sleep(5.9)
            await jobs.ack(message)


@on_virtual_time
async def test_a_hung_worker_loses_everything_and_only_its_job_counts(caplog):
    async with a_channel(10) as (_, channel), worker(channel, ack_wait_s=10, prefetch=10) as hung:
        await anext(hung)
        await asyncio.sleep(11)
        assert await drain(channel) == {0: 2} | dict.fromkeys(range(1, 10), 1)
        await asyncio.sleep(5)
        await fill(channel, 1, 10)
        assert (await anext(hung)).payload == b"10"
    (warning,) = [one for one in caplog.records if one.levelno >= logging.WARNING]
    assert "1 message was not acknowledged within 10 s" in warning.getMessage()


@pytest.mark.parametrize("partitions", [1, 3])
@on_virtual_time
async def test_closing_counts_only_the_messages_that_the_program_took(partitions):
    async with a_town() as (_, client):
        channel = await client.create_channel("jobs", partitions=partitions)
        await fill(channel, 30)
        async with worker(channel, prefetch=10) as jobs:
            done, failed = await anext(jobs), await anext(jobs)
            await jobs.ack(done)
        expected = dict.fromkeys(range(30), 1) | {int(failed.payload): 2}
        del expected[int(done.payload)]
        assert await drain(channel) == expected
        with pytest.raises(Closed):
            await jobs.ack(failed)


@on_virtual_time
async def test_tasks_share_one_subscription_and_cancelling_one_loses_nothing():
    done = []

    async def work():
        async for message in jobs:
            await asyncio.sleep(1)
            done.append(message.delivery_count)
            await jobs.ack(message)

    async with a_channel() as (_, channel), worker(channel) as jobs:
        tasks = [asyncio.create_task(work()) for _ in range(6)]
        await asyncio.sleep(1)
        tasks[0].cancel()
        await fill(channel, 20)
        await asyncio.sleep(4.5)
        assert done == [1] * 20
    ends = await asyncio.gather(*tasks[1:], return_exceptions=True)
    assert {type(end) for end in ends} == {Closed}


@on_virtual_time
async def test_messages_larger_than_a_burst_all_arrive():
    async with a_channel() as (_, channel):
        async with channel.producer() as producer:
            for number in range(8):
                await producer.send(b"%d" % number + b" " * (3 << 20))
        shares = await asyncio.gather(drain(channel), drain(channel))
        assert all(shares)
        assert shares[0] | shares[1] == dict.fromkeys(range(8), 1)


@on_virtual_time
async def test_a_worker_keeps_its_job_and_its_acknowledgements_when_the_leader_changes():
    async with a_town() as (town, client):
        channel = await client.create_channel("jobs")
        await fill(channel, 2)
        async with worker(channel, ack_wait_s=600) as jobs:
            running, done = await jobs.take()
            for name in NAMES:
                town.network.hold(CLIENT, name)
            await jobs.ack(done)
            await asyncio.sleep(0.1)
            owner = client.environment.routing.owner(channel.pchannel).node
            other = next(name for name in NAMES if name != owner)
            town.network.release(CLIENT, other)
            admin = town.network.dialer("admin").endpoint("c")
            await admin.call(Move(pchannel=channel.pchannel, node=other))
            await jobs.flush()
            assert await drain(channel) == {}
            await jobs.nack(running)
            assert await drain(channel) == {0: 2}


@pytest.mark.parametrize("prefetch", [None, 10])
@on_virtual_time
async def test_a_job_that_kills_workers_takes_no_job_of_another_partition_with_it(prefetch):
    async with a_town() as (town, client):
        channel = await client.create_channel("jobs", partitions=4)
        for number in range(4):
            await fill(channel.partition(number), 1, number)

        def crash():
            for name in NAMES:
                town.network.snap(CLIENT, name)

        # Every job loses four workers, and is then isolated for its last delivery.
        for _ in range(4):
            async with worker(channel, max_deliveries=2) as jobs:
                held = []
                while len(held) < 4:
                    held += await jobs.take()
                crash()
            await asyncio.sleep(1)
        async with worker(channel, prefetch=prefetch) as jobs:
            (killer,) = await jobs.take()
            await asyncio.sleep(0.05)
            crash()
        assert await drain(channel) == dict.fromkeys({0, 1, 2, 3} - {int(killer.payload)}, 2)


@on_virtual_time
async def test_flush_and_close_say_when_nothing_confirms_an_acknowledgement():
    async with a_town(timeout_s=5) as (town, client):
        channel = await client.create_channel("jobs")
        await fill(channel, 1)
        jobs = await worker(channel).open()
        message = await anext(jobs)
        for name in NAMES:
            town.network.hold(CLIENT, name)
        await jobs.ack(message)
        for call in (jobs.flush, jobs.close):
            with pytest.raises(OutcomeUnknown, match="may be delivered again"):
                await call()


@pytest.mark.parametrize("seed", seeds(1, fast=1))
@on_virtual_time
async def test_every_job_is_finished_while_leaders_move_and_streams_break(seed):
    done = set()

    async def work(prefetch):
        async with worker(channel, ack_wait_s=5, prefetch=prefetch) as jobs:
            while len(done) < 150:
                for message in await jobs.take(1, timeout_s=1):
                    await asyncio.sleep(town.rng.uniform(0, 0.5))
                    done.add(message.payload)
                    await jobs.ack(message)

    async with a_town(seed) as (town, client), asyncio.timeout(200):
        channel = await client.create_channel("jobs", partitions=3)
        await fill(channel, 150)
        await asyncio.gather(town.nemesis(client, 12), *map(work, (None, 0, 8)))
        await asyncio.sleep(6)
        assert await drain(channel) == {}


@on_virtual_time
async def test_new_partitions_are_read_from_their_beginning_with_the_same_settings():
    async with a_channel(5) as (client, channel):
        async with worker(channel, start="latest", max_deliveries=1) as jobs:
            grown = await client.alter_channel("jobs", partitions=2)
            await fill(grown.partition(1), 1, 100)
            message = await anext(jobs)
            assert (message.payload, message.partition) == (b"100", 1)
            await jobs.nack(message)
        grown = await client.alter_channel("jobs", partitions=3)
        await fill(grown.partition(2), 1, 200)
        assert await drain(grown, start="latest") == {200: 1}


@on_virtual_time
async def test_options_are_applied_or_refused_by_name():
    async with a_channel(2, partitions=2) as (client, channel):
        where = Where(key=b"1")
        async with worker(channel, where=where, dead_letters="failed"):
            await client.open_channel("failed")
        for options in (
            {"ordered": "key"},
            {"where": Where(key=b"2")},
            {"dead_letters": "jobs"},
            {"dead_letters": "jobs:1"},
        ):
            with pytest.raises(InvalidRequest, match=next(iter(options))):
                await worker(channel, **options).open()
        async with worker(channel) as first, worker(channel, where=where, ack_wait_s=2):
            began = now()
            assert [(await anext(first)).payload for _ in range(2)] == [b"1", b"1"]
            assert round(now() - began) == 2
        with pytest.raises(InvalidRequest, match="shared"):
            await channel.subscribe("w").open()


@pytest.mark.parametrize(
    ("name", "good", "bad"),
    [
        ("ack_wait_s", 1, [0, -1, "1", True, float("nan"), float("inf"), 1e9]),
        ("max_deliveries", 0, [-1, 1.5, True, 1 << 70]),
        ("ordered", "key", [True, "partition", ""]),
        ("prefetch", 0, [-1, 2.0, 1 << 40]),
    ],
)
@on_virtual_time
async def test_bad_options_are_refused_at_once(name, good, bad):
    async with a_channel() as (_, channel):
        with pytest.raises(InvalidRequest, match=f"{name} is an option of shared"):
            channel.subscribe("w", **{name: good})
        for value in bad:
            with pytest.raises(InvalidRequest, match=name):
                worker(channel, **{name: value})


@on_virtual_time
async def test_only_its_own_messages_can_be_settled():
    async with a_channel(2) as (_, channel), worker(channel) as one, worker(channel) as other:
        mine, foreign = await anext(one), await anext(other)
        await other.ack(foreign)
        for wrong in (foreign, [mine, foreign], wp.Message(b""), mine.position, None, b"x"):
            with pytest.raises(InvalidRequest, match="give a message"):
                await one.ack(wrong)
        for call in (one.take(0), one.take(timeout_s=-1), one.nack(mine, delay_s=-1)):
            with pytest.raises(InvalidRequest):
                await call
        await one.ack([])


@on_virtual_time
async def test_polling_without_a_timeout_gets_messages():
    async with a_channel(3) as (_, channel), worker(channel) as jobs:
        for number in range(3):
            assert [int(one.payload) for one in await jobs.take(1, timeout_s=0)] == [number]
            await asyncio.sleep(1)


@on_virtual_time
async def test_a_worker_continues_after_a_reset_and_ends_when_its_subscription_is_deleted():
    async with a_channel(2) as (_, channel), worker(channel) as jobs:
        old = await jobs.take()
        await channel.reset_subscription("w", "earliest")
        await jobs.ack(old[0])
        again = await jobs.take()
        assert [(one.offset, one.delivery_count) for one in again] == [(0, 1), (1, 1)]
        await jobs.ack(again[0])
        await jobs.ack(old[1])
        assert [one.offset for one in await jobs.take()] == [1]
        await channel.delete_subscription("w")
        with pytest.raises(NotFound):
            await anext(jobs)


@on_virtual_time
async def test_the_messages_of_a_key_run_one_after_another():
    events = []

    async def work():
        async with worker(channel, ordered="key") as jobs:
            while batch := await jobs.take(1, timeout_s=5):
                events.append(batch[0].payload)
                await asyncio.sleep(1)
                events.append(batch[0].payload)
                await jobs.ack(batch)

    async with a_channel() as (_, channel):
        async with channel.producer() as producer:
            await producer.send_many(wp.Message(b"%d" % number, key=b"k") for number in range(3))
        await asyncio.gather(work(), work(), work())
    assert events == [b"0", b"0", b"1", b"1", b"2", b"2"]


@on_virtual_time
async def test_a_worker_ends_with_its_channel():
    async with a_channel(partitions=2) as (client, channel), worker(channel) as jobs:
        await client.delete_channel("jobs")
        with pytest.raises(NotFound):
            await anext(jobs)


@on_virtual_time
async def test_dead_letters_need_the_permission_to_write_and_a_revoked_worker_stops():
    async with service("db") as (ann, admin, access):
        channel = await ann.open_channel("db")
        for target in ("db:5432", "missing"):
            with pytest.raises(InvalidRequest, match="may not send dead letters"):
                await worker(channel, dead_letters=target).open()
        assert "missing" not in await admin.list_channels()
        await drain(await admin.open_channel("db"), dead_letters="db:5432")
        async with worker(channel, dead_letters="db:5432") as jobs:
            read = [users.make_grant("read", "db")]
            await access.change(lambda rules: users.revoked(rules, "ann", read))
            with pytest.raises(InvalidRequest, match="may not read"):
                await anext(jobs)
        with pytest.raises(InvalidRequest, match="may not read"):
            await worker(channel).open()


@on_virtual_time
async def test_a_worker_counts_as_a_consumer():
    async with limited("q", consumers=1) as (_, admin):
        channel = await admin.create_channel("q")
        second = worker(channel)
        async with worker(channel):
            with pytest.raises(Overloaded, match="1 consumer,"):
                await second.open()
        await fill(channel, 1)
        async with second:
            assert (await anext(second)).payload == b"0"


def test_offsets_become_ranges():
    assert ranges_of([]) == []
    assert ranges_of([2, 1, 2, 3]) == [(1, 4)]
    assert ranges_of([5, 0, 0, 1, 3, 6]) == [(0, 2), (3, 4), (5, 7)]


def test_threads_share_a_blocking_subscription():
    def work(_):
        message = next(jobs)
        jobs.ack(message)
        return message.payload

    with (
        wp.blocking.connect("memory://") as store,
        wp.blocking.streaming.Standalone(store) as standalone,
        standalone.connect() as client,
    ):
        channel = client.create_channel("jobs")
        with worker(channel, prefetch=2) as jobs, ThreadPoolExecutor(3) as pool:
            with channel.producer() as producer:
                producer.send_many([b"a", b"b", b"c", b"d"])
            assert len(set(pool.map(work, range(3)))) == 3
            jobs.nack(jobs.take())
            assert [message.delivery_count for message in jobs.take()] == [2]


@on_virtual_time
async def test_removing_or_replacing_dead_letters_needs_the_permission_for_the_old_channel():
    async with service("m*") as (ann, admin, _):
        own = await admin.create_channel("mail", partitions=2)
        channel = await ann.open_channel("mail")
        await drain(own, dead_letters="db:5432")
        for target in ("", "mine"):
            with pytest.raises(InvalidRequest, match="may not stop the dead letters"):
                await channel.alter_queue("w", dead_letters=target)
            with pytest.raises(InvalidRequest, match="may not stop the dead letters"):
                await worker(channel, dead_letters=target).open()
        assert "mine" not in await admin.list_channels()
        assert (await channel.alter_queue("w", ack_wait_s=9)).dead_letters == "db:5432"
        await own.alter_queue("w", dead_letters="mine")
        await admin.delete_channel("mine")
        assert (await channel.alter_queue("w", dead_letters="")).dead_letters is None


async def send_keys(channel, *keys):
    async with channel.producer() as producer:
        await producer.send_many(wp.Message(b"", key=key) for key in keys)


@pytest.mark.parametrize("is_finished", [False, True])
@on_virtual_time
async def test_a_trimmed_job_stops_its_queue_unless_its_worker_finishes_it(is_finished):
    async with a_channel() as (_, channel):
        await send_keys(channel, b"k")
        with nullcontext() if is_finished else pytest.raises(wp.OutOfRange, match="reset"):
            async with worker(channel, ordered="key") as jobs:
                first = await anext(jobs)
                await channel.trim("latest", force=True)
                await (jobs.ack(first) if is_finished else jobs.nack(first, delay_s=3600))
                await send_keys(channel, b"k")
                assert [one.offset for one in await jobs.take(timeout_s=3)] == [1]


@on_virtual_time
async def test_an_ordered_queue_at_its_limit_names_the_key_that_fills_it(monkeypatch):
    monkeypatch.setattr(queue_rules, "QUEUE_UNFINISHED", 100)
    async with a_channel(partitions=2) as (_, channel), worker(channel, ordered="key") as jobs:
        for count, expected in ((50, None), (60, "hot\\xff")):
            await send_keys(channel.partition(1), b"a", b"a", *[b"hot\xff"] * count)
            await jobs.nack(await jobs.take(timeout_s=3), delay_s=3600)
            assert (await channel.describe_queue("w")).busiest_key == expected


@on_virtual_time
async def test_a_worker_that_loses_all_permissions_is_told_so_and_its_job_is_not_counted():
    async with service("db") as (ann, admin, access):
        channel = await admin.open_channel("db")
        await fill(channel, 1)
        async with worker(await ann.open_channel("db")) as jobs:
            await anext(jobs)
            await access.change(lambda rules: users.revoked(rules, "ann", grants("db")))
            with pytest.raises(NotFound, match="or you have no permission"):
                await anext(jobs)
        assert await drain(channel) == {0: 1}
