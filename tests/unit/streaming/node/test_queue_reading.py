"""What queues read: every kind of message, from the tail buffer, the log and the archive."""

import asyncio

import pytest
from tests.unit.kafka.isolation_kit import Transactions
from tests.unit.streaming.node.kit import EARLIEST, VCID, produce, until
from tests.unit.streaming.node.queue_kit import (
    ARCHIVING,
    OTHER,
    Working,
    a_channel,
    next_leader,
    open_queue,
    row_of,
)
from tests.unit.streaming.node.test_archive_compaction import Topic
from tests.unit.streaming.node.test_archive_rounds import copied

from woodpecker.errors import Corrupt, Unavailable
from woodpecker.streaming.core.batch_meta import Cut, Trim
from woodpecker.streaming.core.queues.records import Disposition
from woodpecker.streaming.core.refusals import ErrorCode
from woodpecker.streaming.core.values import Start, StartForm, Where
from woodpecker.streaming.node.queues import payloads
from woodpecker.streaming.node.queues.queue import UNLIMITED
from woodpecker.testing.virtual import on_virtual_time

SOURCES = pytest.mark.parametrize("source", ["tail", "log", "archive"])


def settings_for(source):
    return ARCHIVING if source == "archive" else {}


async def moved_to(source, cluster, member):
    """Return a leader that must read everything so far from the source."""
    if source == "archive":
        await copied(member)
    return member if source == "tail" else await next_leader(cluster)


@pytest.mark.parametrize("source", ["live", "tail", "log", "archive"])
@on_virtual_time
async def test_every_kind_of_message_is_delivered_and_found_again(source):
    async with a_channel(**settings_for(source)) as (cluster, member, _):
        topic, txns = await Topic(cluster).follow(member), Transactions(member.leader, VCID)
        if source == "live":
            working = Working(await open_queue(member))
        put = topic.producing.put
        await put(b"a", b"b")
        await put(b"t1", txn_number=0, begin=True)
        await put(b"other", vcid=OTHER)
        await topic.kafka((None, b"k1"), (b"k", b"k2"))
        await put(b"t2", txn_number=0, commit=True)
        await txns.write(1, b"aborted")
        await txns.write(2, b"committed")
        await txns.abort(1)
        await put(b"lar", txn_number=1, begin=True)
        await put(b"ge", txn_number=1, commit=True, join=True)
        await txns.commit(2)
        if source != "live":
            reading = await moved_to(source, cluster, member)
            working = Working(await open_queue(reading, start=EARLIEST))
        jobs = await working.next(8)
        assert b" ".join(job.payload for job in jobs) == b"a b k1 k2 t1 t2 committed large"
        assert [job.offset for job in jobs] == [0, 1, 2, 3, 4, 5, 7, 9]
        for job in jobs:
            await working.say(Disposition.NACK, job)
            assert await working.payloads(1) == [job.payload]
        await working.ack(*jobs)
        assert working.queue.describe().first == 11


@on_virtual_time
async def test_only_a_queue_of_uncommitted_messages_passes_an_open_transaction():
    async with a_channel() as (_, member, producing):
        committed = Working(await open_queue(member))
        everything = Working(await open_queue(member, "all", is_committed=False))
        txns = Transactions(member.leader, VCID)
        await txns.write(1, b"open")
        await producing.put(b"behind")
        assert await everything.payloads(2) == [b"open", b"behind"]
        await committed.next(0)
        await txns.abort(1)
        assert await committed.payloads(1) == [b"behind"]


@SOURCES
@on_virtual_time
async def test_a_queue_starts_within_a_batch_or_a_transaction(source):
    async with a_channel(**settings_for(source)) as (cluster, initial, producing):
        plain = await producing.put(b"a", b"b", b"c")
        txn = await producing.put(b"d", b"e", txn_number=0, begin=True, commit=True)
        member = await moved_to(source, cluster, initial)
        for first, start in [
            (1, Start(form=StartForm.SEQ, value=plain.seq + 1)),
            (2, Start(form=StartForm.TICK, value=plain.tick + 2)),
            (4, Start(form=StartForm.AFTER, value=txn.seq)),
            (5, Start(form=StartForm.LATEST)),
        ]:
            queue = await open_queue(member, f"from {first}", start=start)
            assert queue.describe().first == first


@SOURCES
@on_virtual_time
async def test_a_queue_without_a_hold_finishes_filtered_and_trimmed_messages(source):
    async with a_channel(**settings_for(source)) as (cluster, initial, producing):
        await open_queue(initial, where=Where(key=b"k"), holds=False)
        sent = await producing.put(b"0", b"1", b"2", b"3", b"4", keys=[b"k", b"k", b"", b"k", b""])
        await producing.put(b"5", b"6", keys=[b"k", b"k"])
        member = await moved_to(source, cluster, initial)
        write = member.leader.sequencer.write_entry
        write(Trim(before=sent.seq + 1), vcid=VCID)
        working = Working(await open_queue(member), credit=3)
        jobs = await working.next(3)
        assert [job.payload for job in jobs] == [b"1", b"3", b"5"]
        await working.say(Disposition.NACK, *jobs)
        await member.leader.written(write(Cut(before=sent.seq + 5, offset=6), vcid=VCID))
        working.worker.add_credit(9)
        await working.ack(*await working.next(1))
        assert (row_of(member).first, row_of(member).returned) == (7, ())


@on_virtual_time
async def test_compaction_finishes_messages_and_an_unreadable_batch_is_one_message():
    async with a_channel(**ARCHIVING) as (cluster, member, _):
        topic = await Topic(cluster).follow(member)
        working = Working(await open_queue(member, is_ordered=True), credit=1)
        await topic.native((b"a", b"old"), (b"b", b"1"), (b"c", b"old"), (b"d", b"2"))
        await working.say(Disposition.NACK, *await working.next(1), delay_ms=20_000)
        await topic.kafka((b"e", b"3"), (b"c", b"old"), (b"c", b"4"), (b"a", b"5"))
        await topic.set_policy()
        await until(lambda: sum(one.messages for one in topic.archive.slices) == 5)
        working.worker.detach()
        await topic.kafka((b"x", b"x"), (b"y", b"y"), damage=b"\xff" * 9)
        await asyncio.sleep(20)
        working = Working(working.queue)
        jobs = await working.next(6)
        assert sorted(job.offset for job in jobs) == [1, 3, 4, 6, 7, 8]
        await working.ack(*jobs)
        assert row_of(member).first == 10


@on_virtual_time
async def test_messages_from_before_offsets_were_counted_are_delivered():
    async with a_channel(level=1) as (cluster, member, producing):
        await producing.put(b"a", b"b")
        await producing.put(b"other", vcid=OTHER)
        await producing.put(b"c", txn_number=0, begin=True, commit=True)
        await cluster.upgrade(member)
        working = Working(await open_queue(member, start=EARLIEST))
        await (await produce(cluster, member, "b")).put(b"d")
        assert await working.payloads(4) == [b"a", b"b", b"c", b"d"]


@on_virtual_time
async def test_a_failing_read_holds_up_no_new_message_and_corruption_ends_the_workers(monkeypatch):
    async with a_channel() as (_, member, producing):
        working = Working(await open_queue(member))
        await producing.put(b"old")
        (old,) = await working.next(1)
        error = Unavailable("the bucket is down")

        async def failing(*_):
            raise error

        with monkeypatch.context() as patch:
            patch.setattr(payloads, "read_stretch", failing)
            await working.say(Disposition.NACK, old)
            await producing.put(b"new")
            assert await working.payloads(1) == [b"new"]
            error = Corrupt("a block fails its checksum", where="here")
            await until(lambda: working.ended)
        assert working.ended.kind is ErrorCode.CORRUPT
        assert sorted(await Working(working.queue).payloads(2)) == [b"new", b"old"]


@SOURCES
@on_virtual_time
async def test_a_queue_makes_progress_in_a_node_without_memory_to_spare(source):
    async with a_channel(tail_bytes=1, **settings_for(source)) as (cluster, initial, producing):
        for number in range(10):
            await producing.put(b"%d" % number, b"", keys=[b"k", b"k"])
        member = await moved_to(source, cluster, initial)
        working = Working(await open_queue(member, is_ordered=True))
        for offset in range(20):
            (job,) = await working.next(1)
            assert job.offset == offset
            await working.ack(job)


@pytest.mark.deep
@on_virtual_time
async def test_memory_and_reads_stay_small_with_a_backlog_of_a_million(monkeypatch):
    async with a_channel(tail_bytes=16 << 20) as (cluster, member, _):
        producing = await produce(cluster, member)
        for _ in range(1000):
            await producing.put(*[b"12345678"] * 1000)
        queue = await open_queue(member, ack_wait_ms=3_600_000)
        hung = Working(queue, credit=10)
        held = await hung.next(10)
        reads, read = [], payloads.read_stretch
        monkeypatch.setattr(payloads, "read_stretch", lambda *a: reads.append(a) or read(*a))
        peaks = []

        def work(handouts):
            state = queue.state
            ranges = len(state.unread.rows) + len(state.ready.rows) + len(row_of(member).finished)
            peaks.append((state.unfinished, ranges, queue._payloads.size_bytes))
            worker.settle(Disposition.ACK, [(one.first, one.end) for one in handouts])
            worker.add_credit(sum(one.end - one.first for one in handouts))

        worker = queue.attach(work, lambda _: None)
        worker.add_credit(2500, UNLIMITED)
        await until(lambda: row_of(member).finished == ((10, 1_000_000),))
        unfinished, ranges, size_bytes = map(max, zip(*peaks, strict=True))
        assert (unfinished < 4000, ranges < 5, size_bytes < 3 << 20) == (True, True, True)
        assert len(reads) < 100
        worker.detach()
        reads.clear()
        await hung.say(Disposition.NACK, held[3])
        hung.worker.add_credit(1)
        assert [job.offset for job in await hung.next(1)] == [3]
        assert [wanted for *_, wanted, _ in reads] == [(3, 4)]


@on_virtual_time
async def test_a_message_that_was_compacted_while_it_was_locked_does_not_come_back():
    async with a_channel(**ARCHIVING) as (cluster, member, _):
        topic = await Topic(cluster).follow(member)
        working = Working(await open_queue(member, ack_wait_ms=600_000), credit=4)
        await topic.native((b"a", b"0"), (b"b", b"old"), (b"c", b"2"), (b"b", b"3"))
        jobs = await working.next(4)
        await topic.set_policy()
        await until(lambda: sum(one.messages for one in topic.archive.slices) == 3)
        await working.say(Disposition.NACK, jobs[0], jobs[2])
        working.worker.add_credit(1)
        await working.next(1)
        await working.say(Disposition.NACK, jobs[1])
        working.worker.add_credit(9)
        assert await working.payloads(1) == [b"2"]
        assert row_of(member).finished == ((1, 2),)


@on_virtual_time
async def test_a_queue_that_cannot_deliver_does_not_read_in_circles(monkeypatch):
    monkeypatch.setattr(payloads, "MOST_BYTES", 1)
    reads, read = [], payloads.read_stretch

    async def counted(*arguments):
        reads.append(arguments)
        await asyncio.sleep(0.01)
        return await read(*arguments)

    monkeypatch.setattr(payloads, "read_stretch", counted)
    monkeypatch.setattr("woodpecker.streaming.node.queues.source.STRETCH_BYTES", 1)
    async with a_channel() as (cluster, member, producing):
        await open_queue(member)
        for payload in (b"a", b"b", b"c"):
            await producing.put(payload)
        await Working(await open_queue(await next_leader(cluster))).next(3)
        assert len(reads) <= 4
