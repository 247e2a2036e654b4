"""How the members of a share group take and acknowledge messages."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
from tests.unit.kafka.service_kit import a_service, batch
from tests.unit.kafka.share_kit import EARLIEST, Sharer, configure, delete, progress, reset, said
from tests.unit.kafka.txn_kit import GROUP, LOG_OF, a_cluster, a_producer
from tests.unit.streaming.node.queue_kit import ARCHIVING

from woodpecker.kafka.wire import share_fetch_api as api
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.share_fetch_api import ACCEPT, GAP, REJECT, RELEASE, RENEW
from woodpecker.kafka.wire.topics_api import DeleteTopicsRequest
from woodpecker.streaming import standalone
from woodpecker.streaming.codec.kafka_records import Record, pack
from woodpecker.testing.virtual import on_virtual_time


@asynccontextmanager
async def two_members(settings=None, partitions=1):
    """Partition 0 has one batch with the messages 0 to 3."""
    async with a_service() as service:
        client = service.connect()
        await client.create("t", partitions=partitions)
        assert (await configure(client, EARLIEST | (settings or {}))).error_code == Error.NONE
        await client.produce("t", batch(b"0", b"1", b"2", b"3"))
        a, b = [await Sharer(service.connect(), name).heartbeat() for name in "ab"]
        yield service, client, a, b


def errors_of(answer):
    return [one.error_code for topic in answer.responses for one in topic.partitions]


@on_virtual_time
async def test_members_share_a_batch_and_only_released_messages_come_again():
    async with two_members() as (_, client, a, b):
        assert await a.take(max_records=3) == [(b"0", 1), (b"1", 1), (b"2", 1)]
        assert await b.take() == [(b"3", 1)]
        assert await a.acknowledge(said(0, 2, ACCEPT, RELEASE, REJECT)) == Error.NONE
        assert await progress(client) == [(1, 2)]
        assert await b.take(said(3, 3, GAP)) == [(b"1", 2)]
        assert await b.take(said(1, 1, ACCEPT)) == []
        assert await progress(client) == [(4, 0)]


@on_virtual_time
async def test_the_usual_mode_takes_a_batch_whole():
    async with two_members() as (_, client, a, _):
        await client.produce("t", batch(b"4"))
        assert len(await a.take(max_records=1, share_acquire_mode=api.BATCH_OPTIMIZED)) == 4


@on_virtual_time
async def test_a_waiting_fetch_keeps_its_limit_across_partitions_and_none_starves():
    async with two_members(partitions=3) as (_, client, a, b):
        assert len(await b.take()) == 4
        waiting = asyncio.ensure_future(a.take(max_records=2, max_wait_ms=20_000))
        await asyncio.sleep(1)
        for index in range(3):
            await client.produce("t", batch(*[b"p%d" % index] * 20), index)
        assert await waiting == [(b"p0", 1)] * 2
        taken = [await a.take(max_records=2) for _ in range(6)]
        assert [len(one) for one in taken] == [2] * 6
        assert {one[0][0] for one in taken} == {b"p0", b"p1", b"p2"}


@on_virtual_time
async def test_a_fetch_waits_for_its_minimum_of_bytes():
    async with two_members() as (_, client, a, _):
        waiting = asyncio.ensure_future(a.take(min_bytes=1000, max_wait_ms=20_000))
        await asyncio.sleep(1)
        await client.produce("t", batch(b"x" * 1000))
        assert len(await waiting) == 5


@on_virtual_time
async def test_a_lock_that_expires_during_the_fetch_shows_each_message_once():
    async with two_members({"share.record.lock.duration.ms": "1000"}) as (_, _, a, _):
        taken = await a.take(min_bytes=100_000, max_wait_ms=1_800)
        assert [value for value, _ in taken] == [b"0", b"1", b"2", b"3"]
        assert await a.acknowledge(said(0, 3, ACCEPT)) == Error.NONE


@on_virtual_time
async def test_a_lock_expires_unless_it_is_renewed():
    async with two_members({"share.record.lock.duration.ms": "4000"}) as (_, _, a, b):
        assert (await a.fetch(max_records=2)).acquisition_lock_timeout_ms == 4000
        await asyncio.sleep(3)
        assert await a.take(said(0, 0, RENEW), is_renew_ack=True) == []
        await asyncio.sleep(3)
        assert await b.take() == [(b"1", 2), (b"2", 1), (b"3", 1)]
        assert await a.acknowledge(said(0, 1, ACCEPT)) == Error.INVALID_RECORD_STATE
        assert await a.acknowledge(said(0, 0, ACCEPT)) == Error.NONE


@on_virtual_time
async def test_a_message_is_given_up_at_the_delivery_limit():
    async with two_members({"share.delivery.count.limit": "2"}) as (_, client, a, _):
        await a.take()
        assert await a.take(said(0, 0, RELEASE), said(1, 3, ACCEPT)) == [(b"0", 2)]
        assert await a.take(said(0, 0, RELEASE)) == []
        assert await progress(client) == [(4, 0)]


@pytest.mark.parametrize("how", ["disconnect", "close", "reopen"])
@on_virtual_time
async def test_messages_return_when_their_session_ends(how):
    async with two_members() as (_, _, a, b):
        await a.take()
        assert await a.acknowledge(said(0, 1, ACCEPT)) == Error.NONE
        if how == "disconnect":
            a.client.close()
        elif how == "close":
            assert await a.acknowledge(share_session_epoch=api.CLOSE) == Error.NONE
            assert (await a.fetch()).error_code == Error.SHARE_SESSION_NOT_FOUND
        else:
            await a.fetch(share_session_epoch=api.OPEN, topics=[])
        assert await b.take() == [(b"2", 2), (b"3", 2)]


@on_virtual_time
async def test_a_forgotten_partition_gives_nothing_more_but_keeps_its_locks():
    async with two_members() as (_, _, a, _):
        await a.take(max_records=1)
        forgotten = [api.ForgottenShareTopic(topic_id=key, partitions=[0]) for key in a.assigned]
        assert await a.take(forgotten_topics_data=forgotten) == []
        assert await a.acknowledge(said(0, 0, ACCEPT)) == Error.NONE


@on_virtual_time
async def test_wrong_requests_change_nothing():
    async with two_members() as (_, client, a, b):
        assert (await b.fetch(said(0, 0, ACCEPT))).error_code == Error.INVALID_REQUEST
        assert await b.acknowledge(said(0, 0, ACCEPT)) == Error.SHARE_SESSION_NOT_FOUND
        await a.take()
        wrong = [
            [said(1, 0, ACCEPT)],
            [said(-1, 0, ACCEPT)],
            [said(0, 2, ACCEPT, ACCEPT)],
            [said(0, 0)],
            [said(0, 1, ACCEPT), said(1, 2, ACCEPT)],
            [said(0, 1, ACCEPT, 9)],
            [said(0, 0, RENEW)],
        ]
        assert {await a.acknowledge(*one) for one in wrong} == {Error.INVALID_REQUEST}
        assert await a.acknowledge(said(0, (1 << 63) - 1, ACCEPT)) == Error.INVALID_RECORD_STATE
        assert await a.acknowledge(share_session_epoch=1) == Error.INVALID_SHARE_SESSION_EPOCH
        assert await progress(client) == [(0, 4)]


@on_virtual_time
async def test_a_recreated_topic_is_not_served_under_its_old_id():
    async with two_members() as (_, client, a, _):
        await a.take()
        await client.ask(DeleteTopicsRequest(topic_names=["t"], timeout_ms=10_000))
        assert errors_of(await a.fetch()) == [Error.UNKNOWN_TOPIC_OR_PARTITION]
        await client.create("t")
        await client.produce("t", batch(b"new"))
        assert errors_of(await a.fetch()) == [Error.UNKNOWN_TOPIC_ID]
        await asyncio.sleep(3)
        await a.heartbeat()
        a.session_epoch = api.OPEN
        assert await a.take() == [(b"new", 1)]


@on_virtual_time
async def test_a_quota_counts_members_as_consumers():
    async with two_members() as (service, _, a, b):
        await service.set_quota("t", consumers=1)
        assert len(await a.take(max_records=1)) == 1
        assert errors_of(await b.fetch()) == [Error.POLICY_VIOLATION]


@on_virtual_time
async def test_native_producers_and_workers_use_the_same_queue():
    async with two_members() as (service, client, a, _):
        channel = await service.native.open_channel("t")
        async with channel.producer() as producer:
            await asyncio.gather(producer.send(b"n0"), producer.send(b"n1"))
        assert (await a.take(max_records=5))[3:] == [(b"3", 1), (b"n0", 1)]
        assert await a.acknowledge(said(0, 0, RELEASE), said(1, 4, ACCEPT)) == Error.NONE
        async with channel.subscribe("g", shared=True) as jobs:
            taken = [await anext(jobs), await anext(jobs)]
            assert {(one.payload, one.delivery_count) for one in taken} == {(b"0", 2), (b"n1", 1)}
            await jobs.ack(taken)
        assert await progress(client) == [(6, 0)]


async def member_in(cluster, settings):
    """Return a member whose group, partition and first broker are three different members."""
    other, coordinator, leader = [await cluster.leading(LOG_OF[one]) for one in ("b", GROUP, "a")]
    assert (await configure(other.connect(), settings, GROUP)).error_code == Error.NONE
    member = Sharer(leader.connect(), topics=["a"], group=GROUP, coordinator=coordinator.connect())
    return await member.heartbeat()


@pytest.mark.parametrize(
    ("level", "values"), [(None, [b"kept"]), ("read_uncommitted", [b"aborted", b"kept"])]
)
@on_virtual_time
async def test_the_isolation_level_decides_about_aborted_messages(level, values):
    async with a_cluster() as cluster:
        member = await member_in(cluster, {"share.isolation.level": level})
        producer = await a_producer(cluster)
        for value in (b"aborted", b"kept"):
            await producer.add("a")
            await producer.send("a", value)
            await producer.end(commit=value == b"kept")
        assert [value for value, _ in await member.take() + await member.take()] == values


@on_virtual_time
async def test_a_new_leader_delivers_only_what_was_not_acknowledged():
    async with a_cluster() as cluster:
        member = await member_in(cluster, EARLIEST)
        await member.client.produce("a", batch(b"0", b"1", b"2"))
        await member.take()
        assert await member.acknowledge(said(1, 1, ACCEPT)) == Error.NONE
        await cluster.move(LOG_OF["a"], "n0")
        assert await member.acknowledge(said(0, 0, ACCEPT)) == Error.NOT_LEADER_OR_FOLLOWER
        assert errors_of(await member.fetch()) == [Error.NOT_LEADER_OR_FOLLOWER]
        member.client, member.session_epoch = cluster.brokers["n0"].connect(), api.OPEN
        assert [value for value, _ in await member.take(max_wait_ms=9_000)] == [b"0", b"2"]


@on_virtual_time
async def test_a_new_coordinator_admits_members_again_and_keeps_the_start():
    async with a_cluster() as cluster:
        member = await member_in(cluster, {})
        await member.client.produce("a", batch(b"0"))
        await cluster.move(LOG_OF[GROUP], "n0")
        assert (await member.send()).error_code == Error.NOT_COORDINATOR
        member.coordinator = cluster.brokers["n0"].connect()
        assert (await member.send()).error_code == Error.UNKNOWN_MEMBER_ID
        await member.heartbeat(subscribed_topic_names=["a"])
        assert await member.take() == [(b"0", 1)]


@on_virtual_time
async def test_a_new_coordinator_does_not_take_a_running_group_for_an_empty_one():
    async with a_cluster() as cluster:
        member = await member_in(cluster, {})
        await member.take()
        await cluster.move(LOG_OF[GROUP], "n0")
        admin = cluster.brokers["n0"].connect()
        assert await reset(admin, 0, group=GROUP, topic="a") == Error.NON_EMPTY_GROUP
        assert await delete(admin, GROUP) == Error.NON_EMPTY_GROUP
        await member.acknowledge(share_session_epoch=api.CLOSE)
        assert await delete(admin, GROUP) == Error.NONE


@on_virtual_time
async def test_a_compacted_topic_gives_what_is_left_at_its_offsets(monkeypatch):
    monkeypatch.setattr(standalone, "SETTINGS", replace(standalone.SETTINGS, **ARCHIVING))
    async with a_service() as service:
        client = service.connect()
        await client.create("t", {"cleanup.policy": "compact"})
        for pairs in (["a0", "b1", "c2", "d3"], ["a4"], ["a5", "c6"]):
            records = [
                Record(offset_delta=at, time_ms=1_000, key=one[:1].encode(), value=one.encode())
                for at, one in enumerate(pairs)
            ]
            await client.produce("t", pack(records, base_offset=0))
        channel = await service.native.open_channel("t")
        async with asyncio.timeout(300):
            while len([one async for one in channel.consume("earliest", end="tail")]) > 4:
                await asyncio.sleep(2)
        await configure(client, EARLIEST)
        member, found = await Sharer(client).heartbeat(), []
        while taken := await member.take(share_acquire_mode=api.BATCH_OPTIMIZED):
            found += [value for value, _ in taken]
        assert found == [b"b1", b"d3", b"a5", b"c6"]
        done = [said(offset, offset, ACCEPT) for offset in (1, 3, 5, 6)]
        assert await member.acknowledge(*done) == Error.NONE
        assert await progress(client) == [(7, 0)]


@on_virtual_time
async def test_dead_letters_have_their_reason_and_their_kafka_time():
    async with two_members({"share.delivery.count.limit": "2"}) as (service, _, a, _):
        await (await service.native.open_channel("t")).alter_queue("g", dead_letters="dead")
        await a.take(max_records=2)
        assert await a.acknowledge(said(0, 0, REJECT), said(1, 1, RELEASE)) == Error.NONE
        assert await a.take(max_records=1) == [(b"1", 2)]
        assert await a.acknowledge(said(1, 1, RELEASE)) == Error.NONE
        dead = await service.native.open_channel("dead")
        async with asyncio.timeout(60):
            while len(table := await dead.to_arrow().read_all()) < 2:
                await asyncio.sleep(1)
    headers = [{one["name"]: one["value"] for one in row} for row in table["headers"].to_pylist()]
    assert [one[b"woodpecker.dead.reason"] for one in headers] == [
        b"rejected by a member of the share group",
        b"max_deliveries (2) reached: released by a member of the share group",
    ]
    assert table["kafka_time"].cast("int64").to_pylist() == [1_000, 1_000]
    assert b"kafka.timestamp" not in headers[0]


@pytest.mark.deep
@pytest.mark.parametrize("how", ["disconnect", "close"])
@pytest.mark.parametrize("limit", ["1", "3"])
@on_virtual_time
async def test_only_the_message_that_ends_its_consumers_is_given_up(how, limit):
    async with two_members({"share.delivery.count.limit": limit}, 2) as (service, client, a, _):
        await client.produce("t", batch(b"bad"), 1)
        member, done = a, []
        for turn in range(20):
            values = [value for value, _ in await member.take(min_bytes=10_000)]
            if b"bad" not in values:
                done += values
                await member.acknowledge(*[said(int(one), int(one), ACCEPT) for one in values])
                continue
            if how == "close":
                await member.acknowledge(share_session_epoch=api.CLOSE)
            member.client.close()
            member = await Sharer(service.connect(), f"a{turn}").heartbeat()
        assert done == [b"0", b"1", b"2", b"3"]
        assert await progress(client) == [(4, 0), (1, 0)]


@on_virtual_time
async def test_closing_a_session_does_not_cost_a_message_its_last_delivery():
    async with two_members({"share.delivery.count.limit": "1"}) as (service, client, _, _):
        for name in "cde":
            member = await Sharer(service.connect(), name).heartbeat()
            assert (await member.take())[0] == (b"0", 1)
            await member.acknowledge(share_session_epoch=api.CLOSE)
        assert await progress(client) == [(0, 4)]
