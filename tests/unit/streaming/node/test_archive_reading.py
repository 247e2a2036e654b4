"""Kafka and native consumers read slices as they read the log, however far that was trimmed."""

import asyncio
from contextlib import asynccontextmanager

import pytest
from msgspec import structs
from tests.tiers import first_in_ci
from tests.unit.streaming.node.kit import (
    VCID,
    Consuming,
    consume,
    is_class,
    one_node,
    produce,
    until,
)
from tests.unit.streaming.node.test_archive_rounds import OTHER, copied, entries_of, write_object
from tests.unit.streaming.node.test_kafka import new_batch, opened

from woodpecker.kafka.batches import Connection, NewBatch
from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.streaming import frames
from woodpecker.streaming.codec.kafka_records import (
    CONTROL,
    KeyedBatch,
    Record,
    pack,
    read_head,
    unpack,
)
from woodpecker.streaming.codec.slices import KAFKA
from woodpecker.streaming.core.archive.records import Replacement
from woodpecker.streaming.core.archive.rules import name_of, needed_from
from woodpecker.streaming.core.batch_meta import Delete, Keep, Trim
from woodpecker.streaming.core.refusals import ErrorCode
from woodpecker.streaming.core.values import EndForm, Start, StartForm, Stop, Where
from woodpecker.streaming.node.upkeep.retention import note_trim
from woodpecker.testing.virtual import on_virtual_time

AGE_S = 20
# Each batch is a block of its own, and nothing stays in the tail buffer.
SMALL = {
    "archive_interval_ms": 2_000,
    "archive_min_age_ms": AGE_S * 1000,
    "archive_block_bytes": 1,
    "archive_slice_bytes": 200,
    "transaction_max_age_ms": 600_000,
    "tail_bytes": 1,
}
TO_TAIL = Stop(form=EndForm.TAIL)


@asynccontextmanager
async def shared_log(**settings):
    async with one_node(**SMALL | settings) as (cluster, member):
        await cluster.create(member, OTHER)
        yield cluster, member, await produce(cluster, member, "a"), await opened(cluster, member)


async def trim_log(member):
    """Trims as far as the archive allows. The leader finds that out only when it reads."""
    point = min(needed_from(member.leader.sequencer.fold), member.leader.sequencer.acked)
    await member.leader.log.trim(point, force=True)
    return point


async def archive_all(member):
    await copied(member)
    await member.leader.settled()
    return await trim_log(member)


async def control(member, body):
    await member.leader.written(member.leader.sequencer.write_entry(body, vcid=VCID))


async def natively(cluster, member, stop=TO_TAIL, **asked):
    """All that a consumer is sent until it ends, with positions and offsets, or its refusal."""
    consuming = await Consuming(cluster, member).open()
    await consuming.subscribe(stop=stop, **asked)
    last = await consuming.wait_for(
        lambda frame: isinstance(frame, frames.ConsumerEnded | frames.ConsumerRefused)
    )
    await consuming.close()
    if isinstance(last, frames.ConsumerRefused):
        return last.refusal
    offsets = [
        data.offset + column[at] - column[0]
        for data in consuming.data
        for column in [data.indexes or data.seqs]
        for at in range(len(column))
    ]
    got = consuming.got[1]
    return [(one, one.position.tick, offset) for one, offset in zip(got, offsets, strict=True)]


def payloads(found):
    return [one.payload for one, _, _ in found]


async def fetched(partition, offset, max_bytes=1 << 20):
    """The records from an offset to the end, each with its offset, as a Kafka client has them."""
    found, at = [], offset
    while at < partition.end:
        for batch in (await partition.fetch(at, max_bytes, 1_000)).batches:
            head = read_head(batch.data)
            assert head.span == batch.count
            assert batch.base_offset + batch.count > at
            at = batch.base_offset + batch.count
            if not head.attributes & CONTROL:
                found += [(batch.base_offset + one.offset_delta, one) for one in unpack(batch.data)]
    return [(at, one.value, one.key, one.time_ms, one.headers) for at, one in found if at >= offset]


def timed_batch(*times_ms):
    records = [Record(at, one, b"k", b"k%d" % one) for at, one in enumerate(times_ms)]
    return NewBatch(data=pack(records, base_offset=0), count=len(records), newest_ms=max(times_ms))


async def every_view(cluster, member, partition, stop):
    """What is read from each start, to each end, with filters, and by both kinds of clients."""
    whole = await natively(cluster, member, stop)
    asked = [{"where": where, "credit_bytes": 1} for where in (Where(key=b"k"), Where(type="t"))]
    for got, tick, _ in whole:
        at = got.position
        saved = {"value": at.seq, "index": at.index, "low": at.low, "term": at.term}
        asked += [
            {"start": Start(form=StartForm.POSITION, **saved)},
            {"start": Start(form=StartForm.AFTER, **saved)},
            {"start": Start(form=StartForm.SEQ, value=at.seq)},
            {"start": Start(form=StartForm.TICK, value=tick)},
            {"stop": Stop(form=EndForm.POSITION, value=at.seq, index=at.index)},
            {"stop": Stop(form=EndForm.TICK, value=tick)},
        ]
    views = [whole] + [await natively(cluster, member, **{"stop": stop} | one) for one in asked]
    stored = {"stop": stop, "takes_stored": True, "joins": True}
    assert [await natively(cluster, member, **stored | one) for one in [{}, *asked]] == views
    views += [await fetched(partition, offset, 1 + 200 * offset) for offset in range(len(whole))]
    times = {record[3] + more for record in await fetched(partition, 0) for more in (0, 1)}
    views += [await partition.find_time(time_ms) for time_ms in sorted(times)]
    return [*views, await partition.start_offset()]


@pytest.mark.deep
@pytest.mark.parametrize("block_bytes", first_in_ci(1, [1, 150]))
@on_virtual_time
async def test_every_start_and_end_gives_the_same_before_and_after_archiving(block_bytes):
    settings = {"archive_block_bytes": block_bytes, "archive_min_age_ms": 50_000}
    async with shared_log(**settings) as (cluster, member, producing, partition):
        await partition.produce(timed_batch(30, 10), Connection())
        await partition.produce(timed_batch(20), Connection())
        await partition.produce(timed_batch(5, 40), Connection())
        await producing.put(b"a", b"b", keys=[b"k", b""], types=["", "t"])
        await producing.put(b"other", vcid=OTHER)
        await producing.put(b"lar", txn_number=0, begin=True)
        await producing.put(b"ge", txn_number=0, commit=True, join=True)
        await producing.put(b"t1", txn_number=1, begin=True, keep_alive_ms=60_000)
        await producing.put(b"c", properties=[((b"n", b"v"),)])
        await asyncio.sleep(25)
        await producing.put(b"t2", txn_number=1, commit=True)
        await producing.put(b"d")
        stop = Stop(form=EndForm.POSITION, value=member.leader.sequencer.acked)
        before = await every_view(cluster, member, partition, stop)
        assert payloads(before[0])[5:] == [b"a", b"b", b"large", b"c", b"t1", b"t2", b"d"]
        archives = member.leader.sequencer.fold.archives
        assert not archives

        await until(lambda: archives)
        assert await trim_log(member) < archives[VCID].end_seq, "a transaction straddles the end"
        assert await every_view(cluster, member, partition, stop) == before
        assert archives[VCID].end_offset == 9

        assert await archive_all(member) >= stop.value
        assert await every_view(cluster, member, partition, stop) == before


async def lagging(cluster, member):
    """A consumer that has got its first message and has no credit for more."""
    consuming = await consume(cluster, member, credit_bytes=1, gives_credit=False, ticks=True)
    await consuming.until(1)
    return consuming


async def resume(consuming):
    consuming.gives_credit = True
    await consuming.stream.send(frames.Credit(consumer=1, size_bytes=1 << 20))


@pytest.mark.parametrize("assembly_bytes", [1, 1 << 20])
@on_virtual_time
async def test_a_reader_returns_to_the_slices_when_the_log_is_trimmed_under_it(assembly_bytes):
    async with shared_log(assembly_bytes=assembly_bytes) as (cluster, member, producing, partition):
        await producing.put(b"t1", txn_number=0, begin=True)
        await producing.put(b"a")
        await producing.put(b"t2", txn_number=0, commit=True)
        await producing.put(b"b")
        consuming = await lagging(cluster, member)
        await archive_all(member)
        await producing.put(b"c")
        await resume(consuming)
        assert await consuming.until(5) == [b"a", b"t1", b"t2", b"b", b"c"]
        await consuming.close()
        assert len(await fetched(partition, 0)) == 5


@on_virtual_time
async def test_requests_that_are_reading_the_log_continue_in_the_slices(monkeypatch):
    async with shared_log() as (cluster, member, producing, partition):
        await producing.put(b"a")
        await producing.put(b"b")
        runs, read = member.leader.runs, member.leader.runs.at

        async def slowly(seq, visible):
            await archive_all(member)
            return await read(seq, visible)

        monkeypatch.setattr(runs, "at", slowly)
        native, records, by_time, start = await asyncio.gather(
            natively(cluster, member),
            fetched(partition, 1),
            partition.find_time(0),
            partition.start_offset(),
        )
        assert payloads(native) == [b"a", b"b"]
        assert ([one[:2] for one in records], by_time.offset, start) == ([(1, b"b")], 0, 0)


@pytest.mark.parametrize("form", [StartForm.EARLIEST, StartForm.TICK, StartForm.SEQ])
@on_virtual_time
async def test_a_start_is_looked_up_again_if_its_messages_leave_the_log_meanwhile(
    monkeypatch, form
):
    async with shared_log() as (cluster, member, producing, partition):
        await producing.put(b"a")
        await producing.put(b"b")
        first, tick, _ = (await natively(cluster, member))[0]
        values = {StartForm.TICK: tick, StartForm.SEQ: first.position.seq}
        runs, read = member.leader.runs, member.leader.runs.at

        async def overtaken(seq, visible):
            monkeypatch.undo()
            run = await read(seq, visible)
            await note_trim(member.leader, await archive_all(member))
            return run

        monkeypatch.setattr(runs, "at", overtaken)
        start = Start(form=form, value=values.get(form, 0))
        assert payloads(await natively(cluster, member, start=start)) == [b"a", b"b"]
        assert len(await fetched(partition, 0)) == 2


@on_virtual_time
async def test_a_quiet_channel_keeps_its_positions_while_its_log_is_trimmed():
    async with shared_log() as (cluster, member, producing, partition):
        ack = await producing.put(b"a")
        await copied(member)
        saved = (await producing.put(b"other", vcid=OTHER)).seq
        await producing.put(b"other", vcid=OTHER)
        await asyncio.sleep(AGE_S + 5)
        assert await archive_all(member) > saved
        await producing.put(b"b")
        for seq in (ack.seq + 1, saved):
            start = Start(form=StartForm.SEQ, value=seq)
            assert payloads(await natively(cluster, member, start=start)) == [b"b"]
        assert payloads(await natively(cluster, member)) == [b"a", b"b"]
        assert [one[:2] for one in await fetched(partition, 1)] == [(1, b"b")]


@on_virtual_time
async def test_progress_in_the_slices_never_passes_a_message_that_was_not_sent():
    async with shared_log() as (cluster, member, producing, _):
        acks = [await producing.put(b"%d" % number) for number in range(3)]
        await archive_all(member)
        consuming = await lagging(cluster, member)
        await asyncio.sleep(3)
        assert consuming.progress
        for told in consuming.progress:
            assert told.position.seq <= acks[1].seq
            assert told.tick < acks[1].tick
        await resume(consuming)
        await consuming.until(3)
        await until(lambda: consuming.progress[-1].position.seq == member.leader.sequencer.acked)
        await consuming.close()


async def is_out_of_range(partition, offset):
    with pytest.raises(KafkaRefusal) as caught:
        await partition.fetch(offset, 1 << 20, 1_000)
    return caught.value.reason is Error.OFFSET_OUT_OF_RANGE


@pytest.mark.deep
@pytest.mark.parametrize("slice_bytes", first_in_ci(1, [1, 1 << 20]))
@pytest.mark.parametrize("how", ["trim", "delete records", "age"])
@on_virtual_time
async def test_the_start_of_a_channel_lies_within_its_slices(how, slice_bytes):
    async with shared_log(archive_slice_bytes=slice_bytes) as (
        cluster,
        member,
        producing,
        partition,
    ):
        old = [await producing.put(b"%d" % number) for number in range(3)]
        await asyncio.sleep(100)
        kept = await producing.put(b"kept")
        await archive_all(member)
        if how == "trim":
            await control(member, Trim(before=kept.seq))
        elif how == "age":
            await control(member, Keep(retention_age_s=90))
        else:
            assert await partition.delete_records(3) == 3
        assert await is_out_of_range(partition, 2)
        assert await partition.start_offset() == (await partition.find_time(0)).offset == 3
        assert payloads(await natively(cluster, member)) == [b"kept"]
        if how != "age":
            start = Start(form=StartForm.SEQ, value=old[2].seq)
            refusal = await natively(cluster, member, start=start)
            assert (refusal.kind, refusal.earliest) == (ErrorCode.OUT_OF_RANGE, kept.seq)


@pytest.mark.parametrize("deletes", [False, True])
@on_virtual_time
async def test_a_reader_in_the_slices_is_told_when_its_messages_are_dropped(deletes):
    async with shared_log(archive_slice_bytes=1) as (cluster, member, producing, _):
        acks = [await producing.put(b"%d" % number) for number in range(5)]
        await archive_all(member)
        consuming = await lagging(cluster, member)
        await control(member, Delete() if deletes else Trim(before=acks[4].seq))
        await resume(consuming)
        kind = ErrorCode.GONE if deletes else ErrorCode.OUT_OF_RANGE
        await consuming.wait_for(lambda frame: is_class(frame, kind))
        assert consuming.payloads() == ([b"0", b"1"] if deletes else [b"0"])
        await consuming.close()


async def rewrite(member, change):
    """Replaces all slices by one with ``change`` applied to each entry, and deletes their objects."""
    leader, fold = member.leader, member.leader.sequencer.fold
    old, writer = fold.archives[VCID].slices, leader.archive.new_slice(VCID)
    names = {name_of(fold.archive_objects[one.token]) for one in old}
    for entry in filter(None, map(change, await entries_of(member))):
        writer.add(entry)
    with leader.archive.new_object() as new:
        replacement = Replacement(VCID, tuple(one.location for one in old), (new.add(writer),))
        await write_object(member, new)
        assert leader.archive.replace([replacement], [new], {VCID: fold.policies.of(VCID)})
    await leader.log.objects.delete(*names)


def without_x(entry):
    """Removes the messages "x", as a compaction would."""
    if entry.kind == KAFKA:
        batch = KeyedBatch(entry.payloads[0])
        kept = [one.offset_delta for one in unpack(entry.payloads[0]) if one.value != b"x"]
        list(batch.keeping([one.offset_delta in kept for step in batch.steps() for one in step]))
        changes = {"payloads": [batch.rebuilt()]} if kept else {}
    else:
        kept = [at for at, one in enumerate(entry.payloads) if one != b"x"]
        changes = {"payloads": [entry.payloads[at] for at in kept], "indexes": kept}
    return kept and structs.replace(entry, span=kept[-1] + 1, messages=len(kept), **changes)


@on_virtual_time
async def test_compacted_batches_keep_their_positions_and_offsets():
    async with shared_log() as (cluster, member, producing, partition):
        await producing.put(b"x")
        await partition.produce(new_batch(b"x", b"k1", b"x", b"k2", b"x"), Connection())
        await partition.produce(new_batch(b"x", b"k3"), Connection())
        await producing.put(b"x", b"p1", b"x", b"p2")
        await producing.put(b"x", b"t1", b"x", b"t2", txn_number=0, begin=True, commit=True)
        await partition.produce(new_batch(b"x", b"x"), Connection())
        before, records = await natively(cluster, member), await fetched(partition, 0)
        await archive_all(member)
        await rewrite(member, without_x)
        assert await partition.start_offset() == 0, "a gap is not out of range"
        for at, (got, _, offset) in enumerate(before):
            start = Start(form=StartForm.POSITION, value=got.position.seq, index=got.position.index)
            wanted = [one for one in before[at:] if one[0].payload != b"x"]
            assert await natively(cluster, member, start=start) == wanted
            assert await fetched(partition, offset) == [o for o in records[at:] if o[1] != b"x"]
        consuming = await consume(cluster, member, unpacks=True)
        assert await consuming.until(7) == [b"k1", b"k2", b"k3", b"p1", b"p2", b"t1", b"t2"]
        await consuming.close()


@on_virtual_time
async def test_a_reader_that_misses_a_replaced_object_consults_the_fold_again(monkeypatch):
    async with shared_log() as (_, member, producing, partition):
        await producing.put(b"a")
        await archive_all(member)
        store = member.leader.archive
        read = store._objects.read

        async def too_late(*args, **options):
            monkeypatch.setattr(store._objects, "read", read)
            await rewrite(member, lambda entry: entry)
            return await read(*args, **options)

        monkeypatch.setattr(store._objects, "read", too_late)
        assert [one[:2] for one in await fetched(partition, 0)] == [(0, b"a")]


@pytest.mark.parametrize("is_replaced", [False, True])
@on_virtual_time
async def test_a_missing_object_is_corrupt_only_for_the_true_leader(is_replaced):
    async with shared_log() as (cluster, member, producing, partition):
        await producing.put(b"a")
        await copied(member)
        await member.leader.settled()
        if is_replaced:
            successor = await cluster.node("n2")
            await cluster.assign(successor)
            await rewrite(successor, lambda entry: entry)
        else:
            (lost,) = await cluster.log.objects.list("archive/")
            await cluster.log.objects.delete(lost.name)
            assert (await natively(cluster, member)).kind is ErrorCode.CORRUPT
        with pytest.raises(KafkaRefusal) as caught:
            await partition.fetch(0, 1 << 20, 1_000)
        wanted = Error.NOT_LEADER_OR_FOLLOWER if is_replaced else Error.CORRUPT_MESSAGE
        assert caught.value.reason is wanted
