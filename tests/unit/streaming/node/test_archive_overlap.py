"""What may happen to a real leader while several of its rounds are in flight, on virtual time."""

import asyncio
import gc
import weakref
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
from tests.unit.kafka.isolation_kit import Transactions
from tests.unit.kafka.service_kit import a_service, batch
from tests.unit.streaming.node.kit import VCID, consume, until
from tests.unit.streaming.node.test_archive_holds import subscribe
from tests.unit.streaming.node.test_archive_reading import (
    control,
    fetched,
    natively,
    payloads,
    trim_log,
)
from tests.unit.streaming.node.test_archive_rounds import (
    OTHER,
    QUICK,
    archived,
    copied,
    shared_log,
    start_of,
)
from tests.unit.streaming.node.test_kafka import opened

from woodpecker.errors import Unavailable
from woodpecker.streaming import standalone
from woodpecker.streaming.core.archive import overlap, timing
from woodpecker.streaming.core.batch_meta import Delete, Keep
from woodpecker.streaming.core.values import Start, StartForm
from woodpecker.streaming.node.archive import archiver
from woodpecker.streaming.node.archive.scan import LogScan
from woodpecker.streaming.node.archive.store import ArchiveStore
from woodpecker.streaming.node.read import moving_starts
from woodpecker.streaming.node.read.lineage import Lineage
from woodpecker.testing.virtual import on_virtual_time

pytestmark = pytest.mark.deep

ROUND_S = 3  # with the times of `shared_log`, a message is in a round after this long


class Uploads:
    """Holds back chosen uploads, which are numbered from 0, until the test decides their outcome."""

    def __init__(self, monkeypatch, held):
        self.objects = []
        self._ended = {number: asyncio.Event() for number in held}
        self._failing = set()
        write = ArchiveStore.write

        async def write_later(store, new, pace):
            number = len(self.objects)
            self.objects.append(weakref.ref(new))
            if number in self._ended:
                await self._ended[number].wait()
            if number in self._failing:
                raise Unavailable("the bucket is unreachable")
            await write(store, new, pace)

        monkeypatch.setattr(ArchiveStore, "write", write_later)

    def release(self, number):
        self._ended[number].set()

    def fail(self, number):
        self._failing.add(number)
        self.release(number)


@asynccontextmanager
async def held_log(monkeypatch, held=(0,), **settings):
    """A shared log with held uploads. In the end, its rounds must have given everything back."""
    uploads = Uploads(monkeypatch, held)
    async with shared_log(**settings) as (cluster, member, producing):
        leader = member.leader
        yield cluster, member, producing, uploads
    assert not leader.archive.pending
    assert leader.archive.figures.rounds == 0
    line = leader.context.budget.memory.archiving
    assert (line.held_bytes, line.used_bytes, line.waiting) == (0, 0, [])


async def a_round_each(producing, *values):
    """Send each value to both channels, and wait until a round has gathered it."""
    for value in values:
        await producing.put(value)
        await producing.put(value, vcid=OTHER)
        await asyncio.sleep(ROUND_S)


def numbered(*values):
    return list(enumerate(values))


@pytest.mark.parametrize("failing", [0, 1, 2])
@on_virtual_time
async def test_a_failed_round_is_repeated_with_all_that_follow_it(monkeypatch, failing):
    values = b"a", b"b", b"c", b"d"
    async with held_log(monkeypatch, [failing]) as (_, member, producing, uploads):
        await a_round_each(producing, *values)
        assert len(member.leader.archive.pending) == len(values) - failing
        assert await archived(member) == numbered(*values[:failing])
        uploads.fail(failing)
        await copied(member)
        assert await archived(member) == await archived(member, OTHER) == numbered(*values)


@on_virtual_time
async def test_failed_rounds_free_their_objects_without_the_garbage_collector(monkeypatch):
    async with held_log(monkeypatch) as (_, member, producing, uploads):
        # A captured log record would keep the error, and with it the round.
        monkeypatch.setattr("woodpecker.streaming.node.archive.archiver._log.disabled", True)
        await a_round_each(producing, b"a", b"b", b"c")
        gc.disable()
        try:
            uploads.fail(0)
            await copied(member)
            assert [one() for one in uploads.objects[:3]] == [None] * 3
        finally:
            gc.enable()


@pytest.mark.parametrize("turns", range(1, 6))
@on_virtual_time
async def test_a_leader_that_ends_just_after_a_failure_closes_its_reader(monkeypatch, turns):
    small = {"archive_object_bytes": 1, "tail_bytes": 1}
    async with held_log(monkeypatch, [0, 1], **small) as (_, member, producing, uploads):
        readers = watch_readers(monkeypatch)
        for _ in range(8):
            await producing.send(b"a")
        await asyncio.sleep(ROUND_S)
        (copying,) = (one for one in asyncio.all_tasks() if "archive rounds" in one.get_name())
        (reader,) = readers
        uploads.fail(0)
        for _ in range(turns):
            await asyncio.sleep(0)
        copying.cancel()
        await asyncio.wait([copying])
        assert reader._is_closed
        assert await archived(member) == []


@pytest.mark.parametrize("offset", [1, 2, 3])
@on_virtual_time
async def test_a_trim_removes_what_rounds_in_flight_hold(monkeypatch, caplog, offset):
    async with held_log(monkeypatch) as (_, member, producing, uploads):
        await a_round_each(producing, b"a", b"b")
        await producing.put(b"c")
        await moving_starts.delete_below(member.leader, VCID, offset)
        start = start_of(member)
        await a_round_each(producing, b"d")
        uploads.release(0)
        await copied(member)
        assert await archived(member) == numbered(b"a", b"b", b"c", b"d")[offset:]
        assert start_of(member) == start
        assert "the log was trimmed" not in caplog.text


@on_virtual_time
async def test_rounds_in_flight_do_not_bring_a_deleted_channel_back(monkeypatch):
    async with held_log(monkeypatch) as (_, member, producing, uploads):
        await a_round_each(producing, b"a", b"b", b"c")
        await control(member, Delete())
        uploads.release(0)
        await copied(member)
        assert list(member.leader.sequencer.fold.archives) == [OTHER]
        assert await archived(member, OTHER) == numbered(b"a", b"b", b"c")


@on_virtual_time
async def test_a_longer_retention_brings_back_what_rounds_in_flight_have_skipped(monkeypatch):
    async with held_log(monkeypatch, archive_min_age_ms=2000) as (_, member, producing, uploads):
        await control(member, Keep(retention_age_s=1))
        await a_round_each(producing, b"a", b"b")
        assert [vcid for vcid, _ in uploads.objects[0]().slices] == [OTHER]
        await control(member, Keep(retention_age_s=3600))
        await a_round_each(producing, b"c")
        uploads.release(0)
        await copied(member)
        assert await archived(member) == numbered(b"a", b"b", b"c")
        assert start_of(member) == (0, 0)


@pytest.mark.parametrize("subscribes", ["before", "after", "never"])
@on_virtual_time
async def test_skipping_an_abort_respects_the_message_of_an_earlier_round(monkeypatch, subscribes):
    async with held_log(monkeypatch, archive_min_age_ms=4000) as (_, member, producing, uploads):
        leader, txns = member.leader, Transactions(member.leader, VCID)
        seq = leader.sequencer.acked
        await producing.put(b"a")
        await until(lambda: uploads.objects)
        if subscribes == "before":
            await subscribe(member)
        await txns.write(1, b"aborted")
        await txns.abort(1)
        await control(member, Keep(retention_age_s=1))
        await asyncio.sleep(6)
        if subscribes == "after":
            # Opening a subscription applies the age, so that is lifted for a moment.
            await control(member, Keep(retention_age_s=3600))
            await subscribe(member)
            await control(member, Keep(retention_age_s=1))
        uploads.release(0)
        await copied(member)
        if subscribes == "never":
            end = leader.starts.sequenced(VCID).removed_end
            assert (start_of(member)[1], end.seq, end.index) == (3, seq, 1)
        else:
            assert await archived(member) == numbered(b"a")


@pytest.mark.parametrize("outcome", [Uploads.release, Uploads.fail])
@on_virtual_time
async def test_a_native_transaction_across_rounds_in_flight_stays_whole(monkeypatch, outcome):
    settings = {"tail_bytes": 1, "transaction_max_age_ms": 600_000}
    async with held_log(monkeypatch, [0, 2], **settings) as (cluster, member, producing, uploads):
        await producing.put(b"t1", txn_number=0, begin=True)
        await a_round_each(producing, b"a")
        await producing.put(b"t2", txn_number=0)
        await a_round_each(producing, b"b")
        await producing.put(b"t3", txn_number=0, commit=True)
        await until(lambda: len(uploads.objects) == 3)
        uploads.release(0)
        await asyncio.sleep(1)
        assert await archived(member) == numbered(b"a", b"b")
        await trim_log(member)
        whole = [b"a", b"b", b"t1", b"t2", b"t3"]
        assert payloads(await natively(cluster, member)) == whole
        outcome(uploads, 2)
        await copied(member)
        assert await archived(member) == numbered(*whole)


@pytest.mark.parametrize("is_delayed", [True, False], ids=["delayed", "without the rule"])
@pytest.mark.parametrize("client", ["kafka", "native"])
@on_virtual_time
async def test_a_consumer_two_seconds_behind_reads_from_memory(monkeypatch, client, is_delayed):
    if not is_delayed:
        monkeypatch.setattr(timing, "FOLLOWER_MS", 0)
    # The reads of a merge would be taken for the consumer's.
    monkeypatch.setattr(archiver, "OBJECTS_PER_EXPIRY", 1000)
    # The tail buffer holds about four seconds of this load.
    sizes = {"tail_bytes": 480_000, "archive_object_bytes": 25_000, "archive_block_bytes": 1 << 18}
    times = {"archive_interval_ms": 20_000, "archive_min_age_ms": 60_000}
    async with shared_log(**sizes, **times) as (cluster, member, producing):
        partition, reads, read = await opened(cluster, member), [], ArchiveStore.read_parts
        monkeypatch.setattr(ArchiveStore, "read_parts", lambda *a: reads.append(1) or read(*a))
        readers = watch_readers(monkeypatch)

        async def send_and_read(offset):
            await asyncio.sleep(offset / 10)
            ack = await producing.put(value := b"%10000d" % offset)
            await asyncio.sleep(2)
            if client == "kafka":
                assert (await fetched(partition, offset))[0][1] == value
            else:
                start = Start(form=StartForm.POSITION, value=ack.seq, low=ack.seq)
                consuming = await consume(cluster, member, start=start)
                await until(consuming.payloads)
                await consuming.close()
                assert consuming.payloads()[0] == value

        await asyncio.gather(*map(send_and_read, range(60)))
        assert member.leader.sequencer.fold.archives[VCID].end_offset > 30
        assert (not reads and not readers) == is_delayed


@on_virtual_time
async def test_objects_in_flight_take_no_more_memory_than_the_tail_buffers(monkeypatch):
    sizes = {"tail_bytes": 160_000, "archive_object_bytes": 50_000}
    # The first uploads are quick, so that the log itself would allow eight at once.
    held = range(8, 20)
    async with held_log(monkeypatch, held, **sizes) as (_, member, producing, uploads):
        values = [b"%50000d" % number for number in range(20)]
        for value in values:
            await producing.put(value)
        await asyncio.sleep(ROUND_S)
        assert member.leader.archive.figures.rounds == 3
        # They take nothing from the tail buffer, which still has its two messages.
        assert 100_000 < member.leader.tail.size_bytes <= 160_000
        for number in held:
            uploads.release(number)
        await copied(member)
        assert await archived(member) == numbered(*values)


@pytest.mark.parametrize("bound", ["MOST_ROUNDS", "MOST_PARTS"])
@on_virtual_time
async def test_only_so_many_rounds_queue_behind_one_that_hangs(monkeypatch, bound):
    monkeypatch.setattr(overlap, bound, 4)
    async with held_log(monkeypatch) as (_, member, producing, uploads):
        await a_round_each(producing, *[b"a"] * 6)
        assert 2 <= len(uploads.objects) <= 4
        uploads.release(0)
        await copied(member)
        assert await archived(member) == numbered(*[b"a"] * 6)


@on_virtual_time
async def test_the_backlog_after_a_failover_is_read_with_one_reader(monkeypatch):
    settings = {"archive_object_bytes": 2000, "archive_min_age_ms": 20_000}
    async with held_log(monkeypatch, [], **settings) as (cluster, _, producing, uploads):
        values = [b"%1000d" % number for number in range(30)]
        for first in range(0, len(values), 3):
            # Blocks have three batches and rounds two, so that some rounds end inside a block.
            for value in values[first : first + 3]:
                await producing.send(value)
            for _ in range(3):
                await producing.ack()
        readers = watch_readers(monkeypatch)
        second = await cluster.node("n2")
        await cluster.assign(second)
        await copied(second)
        assert len(uploads.objects) >= 15
        assert len(readers) == 1
        assert await archived(second) == numbered(*values)


@on_virtual_time
async def test_only_two_logs_are_read_from_the_store_at_once(monkeypatch):
    settings = replace(standalone.SETTINGS, pchannels=4, **QUICK)
    monkeypatch.setattr(standalone, "settings_for", lambda _: settings)
    monkeypatch.setattr(standalone, "PCHANNELS", 4)
    waiting, answers, block_at = [], asyncio.Event(), LogScan._block_at

    async def held(scan, *seqs):
        waiting.append(scan)
        await answers.wait()
        return await block_at(scan, *seqs)

    monkeypatch.setattr(LogScan, "_block_at", held)
    async with a_service() as service:
        wire, leaders = service.connect(), [one.serving for one in service.node.owners.values()]
        # After a restart, the tail buffers have none of the backlog.
        monkeypatch.setattr(type(leaders[0].tail), "batches", lambda *_: [])
        await wire.create("orders", partitions=8)
        for index in range(8):
            assert not (await wire.produce("orders", batch(b"a"), index)).error_code
        await until(lambda: waiting)
        await asyncio.sleep(10 * ROUND_S)
        assert len(waiting) == 2
        answers.set()
        await until(lambda: not any(one.sequencer.fold.uncopied for one in leaders))
        assert len(set(waiting)) == 4


def watch_readers(monkeypatch):
    """Return a list that collects every reader of the log that a leader opens from now on."""
    readers, read_batches = [], Lineage.read_batches

    def watched(*arguments):
        readers.append(read_batches(*arguments))
        return readers[-1]

    monkeypatch.setattr(Lineage, "read_batches", watched)
    return readers
