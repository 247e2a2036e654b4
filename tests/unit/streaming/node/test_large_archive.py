"""No step of a leader, and no request for a checkpoint, grows with the archive."""

import asyncio
import gc
import sys
import weakref

import msgspec
import pytest
from tests.kit.faulty import Fault
from tests.unit.streaming.node.kit import VCID, one_node, until
from tests.unit.streaming.node.test_archive_rounds import write_object
from tests.unit.streaming.node.test_freeing import (
    SETTLE_S,
    named_by,
    objects_of,
    read,
    shared_log,
)
from tests.unit.streaming.split_kit import run_cluster

from woodpecker.base.runtime.tasks import cancel_and_wait
from woodpecker.errors import Corrupt, OutcomeUnknown, OutOfRange
from woodpecker.log.objects import LogObjects
from woodpecker.server import pauses
from woodpecker.streaming.codec import checkpoint
from woodpecker.streaming.codec.rows import to_wire
from woodpecker.streaming.core import steps
from woodpecker.streaming.core.archive import rules as archive
from woodpecker.streaming.core.archive.expiry import Expiry, cut_after, cut_of
from woodpecker.streaming.core.archive.records import ArchiveObject, Slice
from woodpecker.streaming.core.batch_meta import Delete
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.splits.cutting import child_fold, cutting_child
from woodpecker.streaming.core.splits.slots import Cession, slot_of
from woodpecker.streaming.core.tables.archive import Archive
from woodpecker.streaming.node import splitting
from woodpecker.streaming.node.upkeep import checkpoints, dead_objects
from woodpecker.streaming.node.write.pressure import loads_of, spacing_bytes
from woodpecker.testing.virtual import on_virtual_time

CESSION = Cession(parent="p0", child="p1", below=3, slots=(slot_of(2),))


def fold_with(count):
    """Two channels have so many slices each, and share half of their objects."""
    fold = Fold(features=8, counted_from=0)
    for vcid in (1, 2):
        slices = tuple(
            Slice(n + n % 2 * vcid * count, vcid, 10, 1, 0, n, n + 1, n, n + 1, n, n, 0, 1, 9, end_index=n % 3)
            for n in range(count)
        )  # fmt: skip
        fold.archives[vcid] = Archive(count, count, 1, 9 * count, slices, (vcid - 1, 0))
        objects = {one.token: ArchiveObject(one.token, 1, 0, 25) for one in slices}
        fold.archive_objects.add_slices(slices, objects, 1)
    return fold


def longest_step(work):
    """Returns the most lines of Python that one step executes."""
    counts, before = [0], sys.gettrace()

    def count(*_):
        counts[-1] += 1
        return count

    sys.settrace(count)
    try:
        counts.extend(0 for _ in work)
    finally:
        sys.settrace(before)
    return max(counts)


@pytest.fixture
def _short_steps(monkeypatch):
    monkeypatch.setattr(steps, "SLICES_A_STEP", 20)
    monkeypatch.setattr(checkpoint, "LARGE_ROW_BYTES", 100)


@pytest.mark.usefixtures("_short_steps")
@pytest.mark.parametrize(
    "work",
    [
        checkpoint.encoding,
        lambda fold: checkpoint.decoding(checkpoint.encode_checkpoint(fold)),
        lambda fold: cutting_child(fold, CESSION),
        lambda fold: fold.ceding(CESSION),
    ],
    ids=["encoding", "decoding", "child", "parent"],
)
def test_ten_times_the_slices_make_no_step_longer(work):
    assert 0 < longest_step(work(fold_with(1000))) < 1.5 * longest_step(work(fold_with(100)))


@pytest.mark.usefixtures("_short_steps")
@pytest.mark.parametrize("count", [0, 1, 20, 57])
def test_steps_give_the_same_bytes_as_whole_rows(count):
    for fold in (fold_with(count), child_fold(fold_with(count), CESSION)):
        data = checkpoint.encode_checkpoint(fold)
        tables = (to_wire(tuple(one.items())) for one in (fold.archives, fold.archive_objects))
        assert b"".join(map(msgspec.msgpack.encode, tables)) in data
        assert checkpoint.decode_checkpoint(data) == fold


def test_the_running_sums_follow_every_change():
    whole = fold_with(30)
    dropped = []
    whole.archive_objects.on_drop = dropped.append
    parent, child, smaller = whole.copy(), child_fold(whole, CESSION), whole.copy()
    parent.cede(CESSION)
    child.archive_objects.lower_others([(0, 0), (2, 3)], 5)
    smaller.archive_objects.drop_slices(smaller.archives[1].slices, 5)
    loaded = checkpoint.decode_checkpoint(checkpoint.encode_checkpoint(child))
    for fold in (whole, parent, child, smaller, loaded):
        rows = fold.archive_objects.values()
        assert fold.archive_objects.live_bytes == sum(one.live_bytes for one in rows)
        shares = (one.size_bytes * one.live_bytes // one.used_bytes for one in rows)
        assert fold.archive_objects.stored_bytes == sum(shares)
    assert not dropped, "what a copy drops is still alive"


@pytest.mark.parametrize("count", [1, 2, 17, 29, 30])
def test_a_cut_ends_at_the_first_slice_that_is_young_or_held(count):
    fold = fold_with(30)
    for expiry in (Expiry(tick=count), Expiry(seq=count), Expiry(tick=99, held_offset=count)):
        assert cut_of(fold, 1, expiry) == cut_after(fold.archives[1].slices[count - 1])


@on_virtual_time
async def test_a_large_checkpoint_is_transferred_in_parts_and_checked(monkeypatch):
    put_stream, failures = LogObjects.put_stream, [OutcomeUnknown("no answer")]

    async def fail_once(*args):
        await put_stream(*args)
        if failures:
            raise failures.pop()

    async with one_node() as (cluster, member):
        monkeypatch.setattr(checkpoints, "PART_BYTES", 1000)
        monkeypatch.setattr(LogObjects, "put_stream", fail_once)
        log, fold, name = member.leader.log, fold_with(100), "checkpoints/large"
        ref = await checkpoints.put_checkpoint(log, cluster.runtime, fold, name)
        sent = [op for op, key in member.site.on_objects.requests if key.endswith(name)]
        assert sent.count("get") >= ref.size / 1000 > 5
        assert not failures
        assert await checkpoints.read_checkpoint(log, ref, cluster.runtime) == fold
        data = bytes(await log.objects.get(name))
        for damaged in (data[:-1], data[:1500], data[:1500] + b"?!" + data[1502:]):
            await log.objects.delete(name)
            await log.objects.put(name, damaged)
            with pytest.raises(Corrupt):
                await checkpoints.read_checkpoint(log, ref, cluster.runtime)


@on_virtual_time
async def test_large_checkpoints_are_rare_and_waiting_for_them_slows_nobody():
    async with one_node() as (_, member):
        size = 30_000_000
        assert spacing_bytes(size) >= 16 * size
        assert all(one.value < one.soft for one in loads_of(member.leader, 30 * size, size))
        assert any(one.value > one.hard for one in loads_of(member.leader, 2 << 30, size))


@pytest.mark.parametrize("op", ["list", "delete"])
@pytest.mark.parametrize("fault", [Fault.HELD, Fault.UNAVAILABLE])
@on_virtual_time
async def test_checkpoints_and_trims_do_not_wait_for_a_sweep(op, fault, monkeypatch):
    monkeypatch.setattr(dead_objects, "OBJECTS_A_STEP", 2)
    async with shared_log(sweep_interval_ms=5_000) as (cluster, member, producing):
        faults = member.site.on_objects
        faults.script(op, fault, key=archive.PREFIX, times=100)
        for token in range(7):
            await cluster.log.objects.put(archive.name_of(ArchiveObject(token, 1, 0, 1)), b"x")
        await until(lambda: faults.injected[fault], within_s=60)
        last = await producing.put(b"a")
        await asyncio.sleep(SETTLE_S)
        assert await cluster.log.earliest() > last.seq
        faults.calm()
        await asyncio.sleep(SETTLE_S)
        assert await objects_of(cluster) == named_by(member)
        assert await read(cluster, member, 1) == [b"a"]


async def sweep_with_outdated_listings(monkeypatch):
    pages_of = dead_objects.pages_of

    async def slow_pages(*args):
        async for page in pages_of(*args):
            await asyncio.sleep(7)
            yield page

    monkeypatch.setattr(dead_objects, "pages_of", slow_pages)
    async with shared_log(sweep_interval_ms=1_000) as (cluster, member, producing):
        sent = [b"%d" % n for n in range(20)]
        with member.leader.archive.new_object() as new:
            new.parts.append(b"slices")
            new.size_bytes = 6
            await write_object(member, new)
            for payload in sent:
                await producing.put(payload)
                await asyncio.sleep(3)
            await asyncio.sleep(SETTLE_S)
            needed = {*named_by(member), archive.name_of(new.stored)}
            assert await objects_of(cluster) >= needed, "lost"
            assert await objects_of(cluster) == needed
        assert await read(cluster, member, 20) == sent
        member.leader.sequencer.write_entry(Delete(), vcid=VCID)
        await asyncio.sleep(SETTLE_S)
        assert await objects_of(cluster) == set()


@on_virtual_time
async def test_an_outdated_listing_harms_no_object_that_is_named_or_pending(monkeypatch):
    await sweep_with_outdated_listings(monkeypatch)


@pytest.mark.parametrize("ignored", ["pending", "fold"])
@on_virtual_time
async def test_a_sweep_with_a_planted_bug_loses_an_object(ignored, monkeypatch):
    """Both conditions of [C550] are needed."""
    notice = dead_objects.DeadObjects.notice

    def careless(self):
        with monkeypatch.context() as patch:
            if ignored == "pending":
                patch.setattr(self._leader.archive, "pending", set())
            else:
                patch.setattr(self._leader.sequencer.fold, "archive_objects", {})
            notice(self)

    monkeypatch.setattr(dead_objects.DeadObjects, "notice", careless)
    with pytest.raises(AssertionError, match="lost"):
        await sweep_with_outdated_listings(monkeypatch)


@on_virtual_time
async def test_a_log_that_cannot_load_its_checkpoint_says_so_at_once(caplog):
    async with shared_log() as (cluster, member, producing):
        await producing.put(b"a")
        await cluster.release(member)
        successor = await cluster.node("next")
        successor.site.on_objects.script("get", Fault.UNAVAILABLE, key=checkpoints.PREFIX, times=3)
        await cluster.assign(successor)
        (warning,) = [text for text in caplog.messages if "cannot be opened yet" in text]
        assert checkpoints.PREFIX in warning


@pytest.fixture
def _without_older_garbage():
    """Collects what earlier tests have left frozen, because its warnings would fail this one."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("sys.unraisablehook", lambda _: None)
        gc.unfreeze()
        gc.collect()
    yield
    gc.freeze()


@pytest.mark.usefixtures("_without_older_garbage")
@on_virtual_time
async def test_a_former_leaders_slices_leave_memory_although_they_were_frozen(monkeypatch):
    monkeypatch.setattr(pauses, "MUCH_GARBAGE_BYTES", 1)
    async with shared_log() as (cluster, _, producing):
        await producing.put(b"a")
        await asyncio.sleep(SETTLE_S)
        successor = await cluster.node("next")
        await cluster.assign(successor)
        archives = weakref.ref(successor.leader.sequencer.fold.archives)
        assert archives().count_slices()
        # A server does this once it has started.
        gc.freeze()
        collecting = asyncio.create_task(pauses.collect_garbage(cluster.runtime))
        try:
            await cluster.release(successor)
            await until(lambda: archives() is None, within_s=30)
        finally:
            await cancel_and_wait(collecting)


def test_a_split_of_many_slices_may_take_longer(monkeypatch):
    put = splitting.put_first_checkpoint

    async def put_slowly(*args):
        await asyncio.sleep(splitting.PAUSE_TIMEOUT_S + 2)
        return await put(*args)

    async def scenario(cluster):
        channel = await cluster.client.create_channel("t", partitions=4)
        async with channel.producer() as producer:
            for n in range(40):
                await producer.send(b"x", key=b"%d" % n)
        fold = cluster.leaders["p0"].sequencer.fold
        await until(lambda: fold.archives.count_slices() >= 4, within_s=60)
        await cluster.grow(2)
        await cluster.split("p0", n1=[max(fold.vchannels)])
        assert len(cluster.leaders) == 2

    monkeypatch.setattr(splitting, "SLICES_A_SECOND", 1)
    monkeypatch.setattr(splitting, "put_first_checkpoint", put_slowly)
    run_cluster(scenario, members=2, archive_interval_ms=1000, archive_min_age_ms=1000)


def test_a_child_purges_an_inherited_slice_beside_a_queue():
    async def scenario(cluster):
        channel = (await cluster.client.create_channel("t", partitions=2)).partition(1)
        vcid, sent = channel._info.vcid, [b"<%d>" % n for n in range(8)]
        async with channel.producer() as producer:
            for payload in sent:
                await producer.send(payload)
        found = [one async for one in channel.consume(end="tail")]
        async with channel.subscribe("jobs", shared=True, start="earliest") as jobs:
            await anext(jobs)
        await asyncio.sleep(5)
        await cluster.grow(2)
        await channel.trim(found[3].position, force=True)
        await cluster.split("p0", n1=[vcid])
        (fold,) = [one.sequencer.fold for name, one in cluster.leaders.items() if name != "p0"]
        assert fold.archives[vcid].slices[0].first_offset < 3
        await until(lambda: fold.archives[vcid].slices[0].first_offset == 3, within_s=60)
        with pytest.raises(OutOfRange):
            async with channel.subscribe("jobs", shared=True) as jobs:
                await anext(jobs)
        await channel.reset_subscription("jobs", "earliest")
        async with channel.subscribe("jobs", shared=True) as jobs:
            assert sorted([bytes((await anext(jobs)).payload) for _ in range(5)]) == sent[3:]

    quick = {"archive_interval_ms": 1000, "archive_min_age_ms": 1000}
    run_cluster(scenario, members=2, archive_dead_age_ms=900_000, **quick)
