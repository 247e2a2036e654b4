"""Fetch reads only the partitions that have changed, and its cached responses are never wrong."""

import asyncio
import random

import pytest
from tests.seeds import seeds
from tests.unit.kafka.service_kit import a_service, batch

from woodpecker.base.security.passes import KEY_BYTES, key_text
from woodpecker.errors import NotWritten
from woodpecker.kafka.backend.partition import LedPartition
from woodpecker.kafka.wire import records_api
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.frames import SIZE, write_request
from woodpecker.kafka.wire.records_api import (
    DeleteRecordsPartition,
    DeleteRecordsRequest,
    DeleteRecordsTopic,
    FetchPartition,
    FetchRequest,
    FetchResponse,
    FetchTopic,
)
from woodpecker.kafka.wire.tables import decode
from woodpecker.kafka.wire.topics_api import DeleteTopicsRequest
from woodpecker.streaming.codec.kafka_records import read_head
from woodpecker.streaming.core.access import users
from woodpecker.streaming.metadata.access import AccessRecords
from woodpecker.streaming.node.read import moving_starts
from woodpecker.testing.virtual import on_virtual_time

KEY = key_text(bytes(KEY_BYTES))
BATCH_BYTES = len(batch(bytes(100)))


def request(offsets, *, wait_ms=0, min_bytes=1, epoch=-1, partition_max_bytes=1 << 20, **more):
    """A Fetch of topic "t". ``offsets`` is a list by partition, or a dict in the order to ask."""
    pairs = offsets.items() if isinstance(offsets, dict) else enumerate(offsets)
    partitions = [
        FetchPartition(
            partition=index,
            current_leader_epoch=epoch,
            fetch_offset=offset,
            partition_max_bytes=partition_max_bytes,
        )
        for index, offset in pairs
    ]
    topics = [FetchTopic(topic="t", partitions=partitions)]
    return FetchRequest(max_wait_ms=wait_ms, min_bytes=min_bytes, topics=topics, **more)


async def fetch(client, offsets, **options):
    return (await client.ask(request(offsets, **options))).responses[0].partitions


async def waiting(client, offsets, **options):
    """Start a Fetch, and return its task once the server is waiting for records."""
    task = asyncio.ensure_future(fetch(client, offsets, wait_ms=5_000, **options))
    await asyncio.sleep(0.1)
    assert not task.done()
    return task


async def idle_consumer(service, partitions=2, settings=None):
    """A client whose responses at offset 1 of each partition are cached."""
    client = service.connect()
    assert not (await client.create("t", settings, partitions=partitions)).error_code
    for index in range(partitions):
        await client.produce("t", batch(b"old"), index)
    for _ in range(2):
        assert errors(await fetch(client, [1] * partitions)) == [0] * partitions
    return client


def errors(found):
    return [one.error_code for one in found]


def sizes(found):
    return [sum(map(len, one.records)) for one in found]


def starts(found):
    return [one.log_start_offset for one in found]


async def delete_records(client, index, before):
    one = DeleteRecordsPartition(partition_index=index, offset=before)
    topics = [DeleteRecordsTopic(name="t", partitions=[one])]
    response = await client.ask(DeleteRecordsRequest(topics=topics, timeout_ms=1000))
    return response.topics[0].partitions[0]


async def leader_of(service, index=0):
    return (await service.context.partitions.open("t", index))._leader


async def change_rules(service, change):
    service.context.authorizer.follow(
        await AccessRecords(service.records, service.runtime).change(change)
    )


@pytest.fixture
def reads(monkeypatch):
    """The vcids of the partitions that were read. Every read begins with the newest batch."""
    found, real = [], LedPartition.fetch_newest

    def counted(self, *arguments, **options):
        found.append(self.vcid)
        return real(self, *arguments, **options)

    monkeypatch.setattr(LedPartition, "fetch_newest", counted)
    return found


@on_virtual_time
async def test_only_changed_partitions_are_read_in_whatever_order_the_client_asks(reads):
    async with a_service() as service:
        client, offsets = await idle_consumer(service, 16), [1] * 16
        reads.clear()
        for turn in range(8):
            order = [(turn + step) % 16 for step in range(16)]
            task = await waiting(client, {index: offsets[index] for index in order})
            await service.connect().produce("t", batch(b"new"), turn)
            offsets[turn] += 1
            found = await task
            assert [one.partition_index for one in found] == order
            assert [one.high_watermark for one in found] == [offsets[index] for index in order]
            assert [one.partition_index for one in found if any(one.records)] == [turn]
        assert len(reads) == 8


@on_virtual_time
async def test_a_cached_partition_can_be_read_from_another_offset_or_epoch():
    async with a_service() as service:
        client = await idle_consumer(service)
        assert sizes(await fetch(client, [0, 1])) == [len(batch(b"old")), 0]
        assert errors(await fetch(client, [1, 2])) == [0, Error.OFFSET_OUT_OF_RANGE]
        epoch = (await service.context.partitions.open("t", 0)).leader_epoch
        for asked, error in (
            (0, 0),
            (-1, Error.FENCED_LEADER_EPOCH),
            (1, Error.UNKNOWN_LEADER_EPOCH),
        ):
            assert errors(await fetch(client, [1], epoch=epoch + asked)) == [error]


async def reader_with_a_key(service):
    await idle_consumer(service)
    grants = [users.make_grant("read", "t"), users.make_grant("write", "t")]
    await change_rules(
        service,
        lambda old: users.granted(
            users.with_key(users.with_user(old, "shop"), "shop", KEY, 0), "shop", grants
        ),
    )
    client, producer = service.connect(), service.connect()
    for one in (client, producer):
        one._connection.session.principal = service.context.authorizer.plain("shop", KEY)
    assert errors(await fetch(client, [1, 1])) == [0, 0]
    return client, producer, grants


@on_virtual_time
async def test_a_revoked_permission_takes_effect_at_once_and_during_a_wait():
    async with a_service() as service:
        client, producer, grants = await reader_with_a_key(service)
        denied = [Error.TOPIC_AUTHORIZATION_FAILED] * 2
        await change_rules(service, lambda old: users.revoked(old, "shop", grants[:1]))
        assert errors(await fetch(client, [1, 1])) == denied
        await change_rules(service, lambda old: users.granted(old, "shop", grants[:1]))
        task = await waiting(client, [1, 1])
        await change_rules(service, lambda old: users.revoked(old, "shop", grants[:1]))
        assert not (await producer.produce("t", batch(b"secret"))).error_code
        assert (errors(await task), sizes(await task)) == (denied, [0, 0])
        await change_rules(service, lambda old: users.revoked(old, "shop", grants[1:]))
        assert errors(await fetch(client, [2, 1])) == [Error.UNKNOWN_TOPIC_OR_PARTITION] * 2


@on_virtual_time
async def test_a_revoked_key_ends_a_waiting_fetch():
    async with a_service() as service:
        client, _, _ = await reader_with_a_key(service)
        task = await waiting(client, [1, 1])
        await change_rules(
            service, lambda old: users.without_key(old, "shop", old.users["shop"].keys[0].number)
        )
        with pytest.raises(EOFError):
            await task


@on_virtual_time
async def test_records_that_a_quota_holds_back_arrive_when_they_are_written():
    async with a_service() as service:
        client, producer = await idle_consumer(service), service.connect()
        await service.set_quota("t", bytes_s=1_000)
        for offset in range(1, 4):
            task = await waiting(client, [offset, 1])
            await producer.produce("t", batch(bytes(1_500)))
            assert [one.high_watermark for one in await task] == [offset + 1, 1]


@on_virtual_time
async def test_deleted_records_move_the_log_start():
    async with a_service() as service:
        client = await idle_consumer(service)
        await delete_records(service.connect(), 1, 1)
        assert starts(await fetch(client, [1, 1])) == [0, 1]
        assert errors(await fetch(client, [0, 0])) == [0, Error.OFFSET_OUT_OF_RANGE]


@on_virtual_time
async def test_a_trim_of_the_log_moves_the_log_start():
    async with a_service() as service:
        client = await idle_consumer(service, 1)
        leader = await leader_of(service)
        leader.earliest = leader.sequencer.acked
        assert starts(await fetch(client, [1])) == [1]


@pytest.mark.deep
@on_virtual_time
async def test_an_idle_consumer_sees_retention_move_the_log_start_for_good():
    async with a_service() as service:
        # This topic keeps the log from being trimmed.
        await service.connect().create("other", partitions=8)
        client, admin = await idle_consumer(service), service.connect()
        await admin.alter("t", {"retention.ms": "30000"})
        assert starts(await fetch(client, [1, 1])) == [0, 0]
        await asyncio.sleep(45)
        assert (await admin.offset("t", -2)).offset == 1
        assert starts(await fetch(client, [1, 1]))[0] == 1
        # Nobody asks where the other partition begins, so the archiver moves its start.
        await asyncio.sleep(120)
        assert starts(await fetch(client, [1, 1])) == [1, 1]
        for change in ({"retention.ms": "900000"}, {"cleanup.policy": "compact"}):
            await admin.alter("t", change)
            assert starts(await fetch(client, [1, 1])) == [1, 1]


@on_virtual_time
async def test_partitions_of_one_log_share_the_search_for_what_has_expired(monkeypatch):
    searched, real = [], moving_starts.seq_at
    monkeypatch.setattr(
        moving_starts, "seq_at", lambda leader, one: searched.append(leader) or real(leader, one)
    )
    async with a_service() as service:
        client = await idle_consumer(service, 16, {"retention.ms": "20000"})
        await asyncio.sleep(21)
        searched.clear()
        asked = [
            records_api.ListOffsetsPartition(partition_index=n, timestamp=-2) for n in range(16)
        ]
        topics = [records_api.ListOffsetsTopic(name="t", partitions=asked)]
        answer = await client.ask(records_api.ListOffsetsRequest(topics=topics))
        assert [one.offset for one in answer.topics[0].partitions] == [1] * 16
        assert 0 < len(searched) == len(set(searched)) < 16


@on_virtual_time
async def test_a_deleted_topic_is_reported_and_its_successor_is_not_confused_with_it():
    async with a_service() as service:
        client, admin = await idle_consumer(service), service.connect()
        task = await waiting(client, [1, 1])
        await admin.ask(DeleteTopicsRequest(topic_names=["t"], timeout_ms=1000))
        assert Error.UNKNOWN_TOPIC_OR_PARTITION in errors(await task)
        assert errors(await fetch(client, [1, 1])) == [Error.UNKNOWN_TOPIC_OR_PARTITION] * 2
        await admin.create("t", partitions=2)
        assert errors(await fetch(client, [1, 1])) == [Error.OFFSET_OUT_OF_RANGE] * 2


@on_virtual_time
async def test_a_leader_that_stops_is_reported_at_once_and_the_next_one_is_followed():
    async with a_service() as service:
        client = await idle_consumer(service, 1)
        leader = await leader_of(service)
        leader.stop_admitting("it is being moved")
        assert errors(await fetch(client, [1])) == [Error.NOT_LEADER_OR_FOLLOWER]
        leader.sequencer.end(NotWritten("it has moved"))
        await asyncio.sleep(30)
        task = await waiting(client, [1])
        await service.connect().produce("t", batch(bytes(100)))
        assert sizes(await task) == [BATCH_BYTES]


@on_virtual_time
async def test_cached_responses_do_not_keep_a_replaced_leader_from_finding_out(monkeypatch):
    async def replaced():
        return False

    async with a_service() as service:
        client = await idle_consumer(service, 1)
        leader = await leader_of(service)
        await asyncio.sleep(11)
        monkeypatch.setattr(type(leader.writer), "still_owner", lambda _: replaced())
        assert errors(await fetch(client, [1], wait_ms=500)) == [Error.NOT_LEADER_OR_FOLLOWER]


@on_virtual_time
async def test_min_bytes_adds_up_partitions_and_reads_each_change_once(reads):
    async with a_service() as service:
        client, producer = await idle_consumer(service, 3), service.connect()
        reads.clear()
        task = await waiting(client, [1, 1, 1], min_bytes=3 * BATCH_BYTES)
        for index in (2, 0, 2):
            await asyncio.sleep(0.1)
            assert not task.done()
            await producer.produce("t", batch(bytes(100)), index)
        await asyncio.sleep(0.1)
        assert sizes(task.result()) == [BATCH_BYTES, 0, 2 * BATCH_BYTES]
        assert len(reads) == 3


@pytest.mark.parametrize(
    ("max_bytes", "batches"), [(0, 1), (1, 1), (2 * BATCH_BYTES, 2), (3 * BATCH_BYTES - 1, 2)]
)
@on_virtual_time
async def test_what_max_bytes_leaves_out_comes_with_a_later_fetch(max_bytes, batches):
    async with a_service() as service:
        client, offsets = await idle_consumer(service, 4), [1] * 4
        for index in range(4):
            await client.produce("t", batch(bytes(100)), index)
        for first in range(0, 4, batches):
            expected = [first <= index < first + batches for index in range(4)]
            found = await fetch(client, offsets, max_bytes=max_bytes)
            assert sizes(found) == [BATCH_BYTES * is_there for is_there in expected]
            offsets = [
                offset + is_there for offset, is_there in zip(offsets, expected, strict=True)
            ]


@on_virtual_time
async def test_a_connection_that_ends_stops_watching():
    async with a_service() as service:
        client = await idle_consumer(service, 1)
        listeners = (await service.context.partitions.open("t", 0))._leader.listeners
        assert listeners.watchers
        client.close()
        await asyncio.sleep(0.1)
        assert not listeners.watchers


async def test_a_client_may_change_the_version_of_fetch(address, listening):
    await listening.context.topics.create("t", 2, {})
    reader, writer = await asyncio.open_connection(*address.split(":"))
    for version in (11, 10, 4, 5, 11):
        writer.write(write_request(1, version, 1, "c", request([0, 0])))
        (size,) = SIZE.unpack(await reader.readexactly(SIZE.size))
        response = decode(FetchResponse, version, memoryview(await reader.readexactly(size))[4:])
        found = response.responses[0].partitions
        assert [(one.partition_index, one.high_watermark) for one in found] == [(0, 0), (1, 0)]
    writer.close()


@pytest.mark.parametrize("seed", seeds(1, fast=1))
@on_virtual_time
async def test_a_connection_with_a_cache_gets_what_a_new_connection_gets(seed):
    rng = random.Random(seed)
    async with a_service() as service:
        client, admin, offsets = await idle_consumer(service, 5), service.connect(), [1] * 5
        for _ in range(100):
            index, draw = rng.randrange(5), rng.random()
            if draw < 0.5:
                await admin.produce("t", batch(*[bytes(50)] * rng.randint(1, 3)), index)
            elif draw < 0.6:
                await delete_records(admin, index, rng.randint(0, offsets[index]))
            elif draw < 0.7:
                await admin.alter("t", {"retention.ms": rng.choice(["5000", "900000", None])})
            elif draw < 0.8:
                await asyncio.sleep(10)
            asked = {one: offsets[one] for one in rng.sample(range(5), rng.randint(1, 5))}
            found = await fetch(client, asked, partition_max_bytes=1)
            assert found == await fetch(service.connect(), asked, partition_max_bytes=1)
            for one in found:
                if one.error_code == Error.OFFSET_OUT_OF_RANGE:
                    offsets[one.partition_index] += 1
                elif any(one.records):
                    head = read_head(one.records[0])
                    offsets[one.partition_index] = head.base_offset + head.count


@pytest.mark.parametrize("isolation_level", [0, 1])
@on_virtual_time
async def test_partitions_that_do_not_fit_have_their_true_offsets(isolation_level):
    """A client such as aiokafka takes any high watermark for the partition's end."""
    async with a_service() as service:
        client = service.connect()
        await client.create("t", partitions=4)
        for index in (0, 1, 1, 2, 2, 2):
            await client.produce("t", batch(bytes(100)), index)
        await delete_records(client, 2, 1)
        *found, unknown = await fetch(
            client, [0, 0, 1, 0, 0], max_bytes=1, isolation_level=isolation_level
        )
        assert sizes(found) == [BATCH_BYTES, 0, 0, 0]
        assert [one.high_watermark for one in found] == [1, 2, 3, 0]
        assert [one.last_stable_offset for one in found] == [1, 2, 3, 0]
        assert starts(found) == [0, 0, 1, 0]
        assert unknown.error_code == Error.UNKNOWN_TOPIC_OR_PARTITION
