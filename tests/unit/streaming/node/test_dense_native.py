"""However large a native request is, the event loop does little in each of its iterations.

The work is counted in lines of the product.
"""

import asyncio
import sys
import tracemalloc
from contextlib import contextmanager
from pathlib import Path

import pytest
from tests.tiers import first_in_ci
from tests.unit.streaming.node.kit import VCID, Consuming, P, consume, until
from tests.unit.streaming.node.queue_kit import NAME, a_channel, open_queue, row_of

import woodpecker
from woodpecker.streaming import work_frames
from woodpecker.streaming.core.queues.records import Disposition
from woodpecker.streaming.core.values import Start, StartForm, Where
from woodpecker.streaming.node.sequencer import moved
from woodpecker.testing.virtual import on_virtual_time

COUNT = 2_000
PRODUCT = str(Path(woodpecker.__file__).parent)


@contextmanager
def in_short_steps(most_lines=100_000):
    loop, lines = asyncio.get_running_loop(), [0]
    run_once, before = loop._run_once, sys.gettrace()

    def count(*_):
        lines[-1] += 1
        return count

    loop._run_once = lambda: (lines.append(0), run_once())
    sys.settrace(lambda frame, *_: count if frame.f_code.co_filename.startswith(PRODUCT) else None)
    try:
        yield
    finally:
        sys.settrace(before)
        del loop._run_once
    assert max(lines) < most_lines < sum(lines)


def columns(count=COUNT, pairs=30):
    return {
        "keys": [b"key %d" % (at % 50) for at in range(count)],
        "types": [f"type {at % 2}" for at in range(count)],
        "properties": [
            tuple((b"%02d" % name, b"%02d" % (at % 7)) for name in range(pairs * bool(at % 9)))
            for at in range(count)
        ],
    }


@pytest.mark.deep
@pytest.mark.parametrize("source", first_in_ci(1, ["tail", "log", "archive"]))
@pytest.mark.parametrize("ends", [{}, {"txn_number": 0, "begin": True, "commit": True}])
@on_virtual_time
async def test_a_batch_is_written_archived_and_read_in_steps_and_arrives_whole(source, ends):
    sent = columns()
    rows = list(zip(*sent.values(), strict=True))
    settings = {"archive_interval_ms": 5_000, "archive_min_age_ms": 10_000}
    settings |= {} if source == "tail" else {"tail_bytes": 1}
    async with a_channel(**settings) as (cluster, member, producer):
        with in_short_steps():
            await producer.put(*[b"x"] * COUNT, **sent, **ends)
            if source == "archive":
                await until(lambda: member.leader.sequencer.fold.archives.of(VCID).slices)
            reader = await consume(cluster, member)
            await reader.until(COUNT)
        assert len(reader.data) == 1
        everything = reader.got[1]
        assert [(one.key, one.type, one.properties) for one in everything] == rows
        place, pair = everything[700].position, (b"29", b"03")
        start = Start(form=StartForm.POSITION, value=place.seq, index=place.index)
        await reader.subscribe(2, start=start, where=Where(properties=(pair,)), credit_bytes=9_000)
        expected = [one for one in everything[700:] if pair in one.properties]
        await reader.until(len(expected), 2)
        assert reader.got[2] == expected
        assert reader.data[1].offset == everything.index(expected[0])
        await reader.close()


@on_virtual_time
async def test_the_filters_of_many_consumers_take_turns():
    async with a_channel() as (cluster, member, producer):
        readers, keys = await Consuming(cluster, member).open(), columns(pairs=0)["keys"]
        for number in range(50):
            await readers.subscribe(number, where=Where(key=keys[number]))
        with in_short_steps(50_000):
            await producer.put(*keys, keys=keys)
            await until(lambda: len(readers.data) == 50)
        assert [readers.payloads(at) for at in range(50)] == [keys[at::50] for at in range(50)]
        await readers.close()


@on_virtual_time
async def test_a_filter_compares_each_of_its_properties_once():
    compared = []

    class Name(bytes):
        __hash__ = bytes.__hash__

        def __eq__(self, other):
            compared.append(other)
            return bytes(self) == other

    pairs = tuple((b"%d" % at, b"") for at in range(200))
    async with a_channel() as (cluster, member, producer):
        await producer.put(b"x", properties=[pairs])
        where = Where(properties=tuple((Name(name), value) for name, value in pairs))
        reader = await consume(cluster, member, where=where)
        await reader.until(1)
        assert len(compared) < 2 * len(pairs)
        await reader.close()


@on_virtual_time
async def test_the_tail_buffer_counts_the_memory_of_properties():
    async with a_channel() as (_, member, producer):
        tracemalloc.start()
        try:
            await producer.put(*[b"x"] * 500, **columns(500))
            await producer.put(b"x")
            before, _ = tracemalloc.get_traced_memory()
            counted = member.leader.tail.evict(1 << 40)
            used = before - tracemalloc.get_traced_memory()[0]
        finally:
            tracemalloc.stop()
        assert counted / 3 < used < counted


@pytest.mark.deep
@on_virtual_time
async def test_a_queue_filters_a_large_batch_in_steps():
    sent, pair = columns(20_000, 1), (b"00", b"03")
    payloads = [b"%d" % at for at in range(20_000)]
    expected = [at for at, pairs in enumerate(sent["properties"]) if pair in pairs]
    async with a_channel() as (_, member, producer):
        await producer.put(*payloads, **sent)
        queue, handouts = await open_queue(member, where=Where(properties=(pair,))), []
        with in_short_steps(200_000):
            queue.attach(handouts.extend, lambda _: None).add_credit(20_000, 1 << 30)
            await until(lambda: len(handouts) == len(expected))
        found = [(one.first, *one.outgoing().messages.payloads) for one in handouts]
        assert found == [(at, payloads[at]) for at in expected]


@pytest.mark.deep
@on_virtual_time
async def test_scattered_offsets_are_settled_and_taken_back_in_steps():
    async with a_channel() as (cluster, member, producer):
        await producer.put(*[b"x"] * 30_000)
        queue, stream = await open_queue(member), member.endpoint.work()
        life = member.node.incarnation
        await stream.send(work_frames.WorkHello(pchannel=P, term=cluster.term, incarnation=life))
        await stream.send(work_frames.Join(worker=1, vcid=VCID, name=NAME))
        await stream.send(work_frames.Demand(worker=1, total=30_000))
        while 29_999 not in getattr(await stream.receive(), "offsets", ()):
            pass
        offsets = range(1, 30_000, 2)
        settle = work_frames.Settle(
            worker=1, disposition=Disposition.ACK, generation=queue.generation, offsets=offsets,
            number=1,
        )  # fmt: skip
        with in_short_steps(300_000):
            await stream.send(settle)
            assert await stream.receive() == work_frames.Settled(worker=1, number=1)
        assert row_of(member).finished == tuple((at, at + 1) for at in offsets)
        with in_short_steps(300_000):
            stream.cut()
            await until(lambda: len(row_of(member).returned) == len(offsets))
        assert (queue.describe().waiting, queue.state.held) == (len(offsets), {})


@pytest.mark.parametrize("is_flushed", [False, True])
@on_virtual_time
async def test_a_queue_that_ends_between_the_steps_of_a_write_confirms_only_all_of_it(is_flushed):
    async with a_channel() as (_, member, producer):
        await producer.put(*[b"x"] * 3_000)
        queue, answers, why = await open_queue(member), [], moved("it stops")
        worker = queue.attach(lambda _: None, lambda _: None)
        worker.add_credit(3_000, 1 << 30)
        await until(lambda: worker.held == 3_000)
        worker.settle(Disposition.ACK, [(at, at + 1) for at in range(1, 3_000, 2)])
        queue.when_durable(answers.append)
        queue.run()
        if is_flushed:
            queue.write_progress()
        queue.end(why)
        await until(lambda: answers)
        expected = ([None], 1_500) if is_flushed else ([why], 1_000)
        assert (answers, len(row_of(member).finished)) == expected
