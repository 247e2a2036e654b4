"""Channels as Kafka's clients see them: dense offsets, both ways between their producers and ours."""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager

import pytest
from tests.unit.streaming.node.kit import (
    VCID,
    Cluster,
    Member,
    P,
    a_cluster,
    consume,
    one_node,
    produce,
)

from woodpecker.kafka.backend.lookup import LedPartitions
from woodpecker.kafka.backend.partition import LedPartition
from woodpecker.kafka.batches import Connection, NewBatch
from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.streaming.codec.kafka_records import Record, pack, unpack
from woodpecker.streaming.codec.records import VCHANNELS
from woodpecker.streaming.core.read import marks
from woodpecker.streaming.core.records import Life, VchannelRecord
from woodpecker.streaming.core.values import Start, StartForm, Where
from woodpecker.streaming.node.upkeep import offset_index as index
from woodpecker.streaming.requests import AppendControl
from woodpecker.streaming.unpacking import spread, unpacked
from woodpecker.testing.virtual import on_virtual_time

NAME = f"c{VCID}"


def new_batch(*values: bytes, producer: int = -1, epoch: int = 0, sequence: int = 0) -> NewBatch:
    records = [Record(at, 1_000 + at, b"k", value) for at, value in enumerate(values)]
    return NewBatch(
        data=pack(records, base_offset=0),
        count=len(values),
        newest_ms=1_000 + len(values) - 1,
        producer_id=producer,
        producer_epoch=epoch if producer >= 0 else -1,
        sequence=sequence if producer >= 0 else -1,
    )


async def opened(cluster: Cluster, member: Member) -> LedPartition:
    record = VchannelRecord(name=NAME, vcid=VCID, pchannel=P, state=Life.ACTIVE)
    await cluster.admin.change(VCHANNELS.key(NAME), lambda found: found or record)
    return await LedPartitions(member.node).open(NAME, 0)


@asynccontextmanager
async def one_partition(**settings: int) -> AsyncIterator[tuple[Cluster, Member, LedPartition]]:
    async with one_node(**settings) as (cluster, member):
        yield cluster, member, await opened(cluster, member)


async def read(partition: LedPartition, offset: int = 0) -> list[tuple[int, bytes | None]]:
    """All from an offset on, as a client has it."""
    found: list[tuple[int, bytes | None]] = []
    at = offset
    while at < partition.end:
        fetched = await partition.fetch(at, 1 << 20, 1_000)
        assert fetched.batches, f"nothing at {at} of {fetched}"
        for batch in fetched.batches:
            assert batch.base_offset <= at < batch.base_offset + batch.count
            records = unpack(batch.data)
            assert len(records) == batch.count
            found += [(batch.base_offset + one.offset_delta, one.value) for one in records]
            at = batch.base_offset + batch.count
    return [one for one in found if one[0] >= offset]


def numbered(values: Sequence[bytes], begin: int = 0) -> list[tuple[int, bytes]]:
    return list(enumerate(values, begin))


@on_virtual_time
async def test_batches_get_dense_offsets_and_come_back_as_they_were_sent():
    async with one_partition() as (_, _, partition):
        connection = Connection()
        first = partition.produce(new_batch(b"a", b"b"), connection)
        second = partition.produce(new_batch(b"c"), connection)
        assert (await first, await second) == (0, 2)
        assert await partition.end_offset() == 3
        assert await read(partition) == numbered([b"a", b"b", b"c"])
        assert await read(partition, 1) == [(1, b"b"), (2, b"c")]
        at_end = await partition.fetch(3, 1 << 20, 0)
        assert (at_end.batches, at_end.start, at_end.end) == ([], 0, 3)
        with pytest.raises(KafkaRefusal) as caught:
            await partition.fetch(4, 1 << 20, 0)
        assert caught.value.reason is Error.OFFSET_OUT_OF_RANGE


@on_virtual_time
async def test_a_repeat_gets_its_first_offset_a_gap_and_an_old_epoch_are_refused():
    async with one_partition() as (_, _, partition):
        connection = Connection()

        async def send(*values: bytes, epoch: int = 0, sequence: int) -> int | Error:
            batch = new_batch(*values, producer=5, epoch=epoch, sequence=sequence)
            try:
                return await partition.produce(batch, connection)
            except KafkaRefusal as error:
                return error.reason

        assert await send(b"a", b"b", sequence=7) is Error.LEADER_NOT_AVAILABLE
        assert await send(b"a", b"b", sequence=7) == 0, "an unknown one's retry may begin anywhere"
        assert await send(b"c", sequence=9) == 2
        assert await send(b"a", b"b", sequence=7) == 0
        assert await send(b"x", sequence=6) is Error.OUT_OF_ORDER_SEQUENCE_NUMBER
        assert await send(b"x", sequence=11) is Error.OUT_OF_ORDER_SEQUENCE_NUMBER
        assert await send(b"d", epoch=1, sequence=0) == 3
        assert await send(b"x", epoch=0, sequence=10) is Error.INVALID_PRODUCER_EPOCH
        assert await read(partition) == numbered([b"a", b"b", b"c", b"d"])


@on_virtual_time
async def test_messages_of_both_kinds_of_producers_reach_both_kinds_of_consumers():
    async with one_partition() as (cluster, member, partition):
        producing = await produce(cluster, member)
        await producing.send(b"n0", b"n1", types=["t", ""], keys=[b"k", b""])
        await producing.ack()
        await partition.produce(new_batch(b"k2", b"k3"), Connection())
        await producing.send(b"n4", txn_number=0, begin=True)
        await producing.ack()
        await partition.produce(new_batch(b"k4"), Connection())
        await producing.send(b"n5", txn_number=0, commit=True)
        await producing.ack()
        wanted = [b"n0", b"n1", b"k2", b"k3", b"k4", b"n4", b"n5"]
        assert await read(partition) == numbered(wanted)
        consuming = await consume(cluster, member)
        assert await consuming.until(len(wanted)) == wanted
        got = consuming.got[1]
        assert got[2].position.seq == got[3].position.seq
        assert (got[2].position.index, got[3].position.index) == (0, 1)


@on_virtual_time
async def test_clients_that_can_unpack_batches_themselves():
    async with one_partition() as (cluster, member, partition):
        batch = new_batch(b"a", b"b", b"c")
        await partition.produce(batch, Connection())
        plain, packed = [
            await consume(cluster, member, unpacks=unpacks) for unpacks in (False, True)
        ]
        await plain.until(3)
        await packed.until(1)
        (told,), (whole,) = packed.data, plain.data
        assert (told.packed, [*told.messages.payloads]) == (True, [batch.data])
        (messages,) = unpacked(batch.data)
        found = spread(told, messages, range(len(messages)))
        assert found.messages == whole.messages
        places = [[*zip(one.seqs, one.indexes, one.ticks, strict=True)] for one in (found, whole)]
        assert places[0] == places[1]
        # Where something must be chosen, the node looks inside.
        seq = whole.seqs[0]
        later = Start(form=StartForm.POSITION, value=seq, index=1)
        rest = await consume(cluster, member, unpacks=True, start=later)
        assert await rest.until(2) == [b"b", b"c"]
        keyed = await consume(cluster, member, unpacks=True, where=Where(key=b"k"))
        assert await keyed.until(3) == [b"a", b"b", b"c"]


@on_virtual_time
async def test_the_next_owner_goes_on_and_reads_the_log():
    async with one_partition() as (cluster, _, partition):
        connection = Connection()
        for number in range(30):
            batch = new_batch(b"%d" % number, b"x", producer=9, sequence=2 * number)
            await partition.produce(batch, connection)
        other = await cluster.node("n2")
        await cluster.assign(other)
        with pytest.raises(KafkaRefusal) as caught:
            await partition.produce(new_batch(b"late"), connection)
        assert caught.value.reason is Error.NOT_LEADER_OR_FOLLOWER
        after = await opened(cluster, other)
        assert after.leader_epoch > partition.leader_epoch
        assert await after.end_offset() == 60
        repeat = new_batch(b"29", b"x", producer=9, sequence=58)
        assert await after.produce(repeat, connection) == 58
        assert await after.produce(new_batch(b"new"), connection) == 60
        got = await read(after)
        assert [offset for offset, _ in got] == list(range(61))
        assert got[58:] == [(58, b"29"), (59, b"x"), (60, b"new")]


@on_virtual_time
async def test_the_next_owner_finds_offsets_and_times_by_the_index(
    monkeypatch: pytest.MonkeyPatch,
):
    monkeypatch.setattr(marks, "PART_BYTES", 20_000)
    monkeypatch.setattr(marks, "APART_BYTES", 2_000)
    async with one_partition(checkpoint_bytes=10_000, checkpoint_age_ms=1_000) as (
        cluster,
        member,
        partition,
    ):
        for number in range(200):
            record = Record(0, 1_000 + number, b"k", b"%d" % number * 50)
            batch = NewBatch(data=pack([record], base_offset=0), count=1, newest_ms=1_000 + number)
            await partition.produce(batch, Connection())
            if number % 20 == 0:
                await cluster.runtime.sleep_ms(1_500)
        names = [one.name for one in await member.leader.log.objects.list(index.PREFIX)]
        assert len(names) == 2, "parts are replaced until they are large enough"
        other = await cluster.node("n2")
        await cluster.assign(other)
        after = await opened(cluster, other)
        for offset in range(200):
            place, _ = await other.leader.index.start_of_offset(VCID, offset)
            assert offset - 30 <= place <= offset + 3, "near it, and never beyond"
            found = await after.fetch(offset, 1, 1_000)
            assert [one.base_offset for one in found.batches] == [offset]
            timed = await after.find_time(1_000 + offset)
            assert timed is not None
            assert (timed.offset, timed.time_ms) == (offset, 1_000 + offset)
        read_bytes, own_bytes = other.leader.runs.used_bytes[VCID]
        assert 0 < own_bytes <= read_bytes
        assert await after.delete_records(120) == 120
        assert await after.start_offset() == 120
        await other.leader.log.objects.delete(*names)
        third = await cluster.node("n3")
        await cluster.assign(third)
        last = await opened(cluster, third)
        assert [offset for offset, _ in await read(last, 120)] == list(range(120, 200))


@on_virtual_time
async def test_messages_from_before_the_level_rose_count_down_from_there(
    monkeypatch: pytest.MonkeyPatch,
):
    monkeypatch.setattr(marks, "APART_BYTES", 500)
    async with a_cluster(level=1) as cluster:
        member = await cluster.node("n1")
        await cluster.assign(member)
        for vcid in (VCID, VCID + 1):
            await cluster.create(member, vcid)
        producing = await produce(cluster, member)
        for number in range(30):
            await producing.send(b"%d" % number)
            await producing.send(b"x", b"y", vcid=VCID + 1)
        await producing.send(b"30", txn_number=0, begin=True)
        await producing.send(b"31", txn_number=0, commit=True)
        for _ in range(62):
            await producing.ack()
        await cluster.upgrade(member)
        partition = await opened(cluster, member)
        last = partition.end
        assert last >= 32, "never less than there are messages"
        assert await partition.produce(new_batch(b"32"), Connection()) == last
        await cluster.runtime.sleep_ms(1_000)
        start = await partition.start_offset()
        assert start == last - 32
        wanted = numbered([b"%d" % number for number in range(33)], start)
        assert await read(partition, start) == wanted
        for offset, value in wanted:
            assert (await read(partition, offset))[0] == (offset, value)
        await cluster.assign(await cluster.node("n2"))
        after = await opened(cluster, cluster.members["n2"])
        assert await read(after, start) == wanted
        timed = await after.find_time(0)
        assert timed is not None
        assert timed.offset == start


@on_virtual_time
async def test_a_replaced_leader_does_not_say_for_ever_that_there_is_nothing_new():
    async with one_partition() as (cluster, _, partition):
        await partition.produce(new_batch(b"a"), Connection())
        await cluster.assign(await cluster.node("n2"))
        assert (await partition.fetch(1, 1 << 20, 0)).batches == []
        await cluster.runtime.sleep_ms(11_000)
        await partition.fetch(1, 1 << 20, 0)
        await cluster.runtime.sleep_ms(100)
        with pytest.raises(KafkaRefusal) as caught:
            await partition.fetch(1, 1 << 20, 0)
        assert caught.value.reason is Error.NOT_LEADER_OR_FOLLOWER


@on_virtual_time
async def test_who_waits_for_a_deleted_partition_hears_of_it():
    async with one_partition() as (cluster, member, partition):
        rung: list[bool] = []
        partition.watch(lambda: rung.append(True))
        await member.endpoint.call(
            AppendControl(pchannel=P, term=cluster.term, kind="vc-delete", vcid=VCID)
        )
        assert rung
        for work in (
            partition.fetch(0, 1 << 20, 0),
            partition.produce(new_batch(b"a"), Connection()),
        ):
            with pytest.raises(KafkaRefusal) as caught:
                await work
            assert caught.value.reason is Error.UNKNOWN_TOPIC_OR_PARTITION
        await cluster.admin.change(
            VCHANNELS.key(NAME),
            lambda _: VchannelRecord(name=NAME, vcid=VCID, pchannel=P, state=Life.DELETED),
        )
        with pytest.raises(KafkaRefusal) as caught:
            await LedPartitions(member.node).open(NAME, 0)
        assert caught.value.reason is Error.UNKNOWN_TOPIC_OR_PARTITION


@on_virtual_time
async def test_a_leader_serves_only_once_the_record_that_begins_the_counting_is_durable():
    async with one_node(level=1) as (cluster, member):
        leader = await cluster.upgrade(member)
        assert 0 < leader.durable.counted_from < leader.sequencer.acked
        assert (await opened(cluster, member)).end == leader.durable.end_offset(VCID)
