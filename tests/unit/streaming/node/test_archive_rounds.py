"""Rounds, starts and merges of a real leader, on virtual time."""

import asyncio
from contextlib import asynccontextmanager
from itertools import pairwise

import pytest
from tests.unit.streaming.node.kit import VCID, a_cluster, consume, one_node, produce, until

from woodpecker.errors import Corrupt
from woodpecker.streaming.codec import slices
from woodpecker.streaming.core.archive.expiry import stored_bytes
from woodpecker.streaming.core.archive.pacing import Work
from woodpecker.streaming.core.archive.records import Policy, SetPolicy
from woodpecker.streaming.core.archive.rules import name_of
from woodpecker.streaming.core.batch_meta import Delete, Keep, Trim
from woodpecker.streaming.node.archive import store
from woodpecker.streaming.node.archive.pace import ArchivePace
from woodpecker.streaming.node.archive.scan import LogScan
from woodpecker.streaming.node.archive.verify import ArchiveVerifier, Verified
from woodpecker.streaming.node.read.lineage import Lineage
from woodpecker.testing.virtual import on_virtual_time

OTHER = 8
QUICK = {"archive_interval_ms": 1000, "archive_min_age_ms": 1000, "archive_block_bytes": 200}


@asynccontextmanager
async def shared_log(**settings):
    async with one_node(**QUICK | settings) as (cluster, member):
        await cluster.create(member, OTHER)
        yield cluster, member, await produce(cluster, member, "a")


async def copied(member):
    await until(lambda: not member.leader.sequencer.fold.uncopied)


async def write_object(member, new):
    leader = member.leader
    budget = leader.context.archive_budget
    pace = ArchivePace(leader.runtime, budget, Work.MERGING)
    await leader.archive.write(new, pace)


async def entries_of(member, vcid=VCID):
    leader = member.leader
    return [
        entry
        for one in leader.sequencer.fold.archives.of(vcid).slices
        async for block in leader.archive.entries(one)
        for entry in block
    ]


async def archived(member, vcid=VCID):
    """Each archived message with its offset."""
    found = await entries_of(member, vcid)
    return [(one.offset + at, data) for one in found for at, data in enumerate(one.payloads)]


def positions_of(entry):
    for index in range(entry.messages):
        step = index if entry.kind == slices.PLAIN else 0
        yield entry.seq + step, index - step, entry.tick + step, entry.low, entry.term


def start_of(member, vcid=VCID):
    fold = member.leader.sequencer.fold
    return fold.vchannels[vcid].trim_before, fold.offsets[vcid].start


@pytest.mark.parametrize(
    "small", [{}, {"archive_object_bytes": 1}, {"assembly_bytes": 1}, {"tail_bytes": 1}]
)
@on_virtual_time
async def test_slices_hold_what_a_consumer_was_given(small):
    async with shared_log(**small) as (cluster, member, producing):
        consuming = await consume(cluster, member)
        await producing.put(b"a", b"b", keys=[b"k", b""], properties=[(), ((b"n", b"v"),)])
        await producing.put(b"t1", txn_number=0, begin=True)
        await producing.put(b"never", txn_number=1, begin=True)
        await producing.put(b"other", vcid=OTHER)
        await producing.put(b"c")
        await asyncio.sleep(3)
        await producing.put(txn_number=1, abort=True)
        await producing.put(b"t2", b"t3", txn_number=0, commit=True)
        await producing.put(b"lar", txn_number=2, begin=True)
        await producing.put(b"ge", txn_number=2, commit=True, join=True)
        await copied(member)
        assert await archived(member) == list(enumerate(await consuming.until(7)))
        assert await archived(member, OTHER) == [(0, b"other")]
        entries = await entries_of(member)
        assert [place for one in entries for place in positions_of(one)] == [
            (at.seq, at.index, at.tick, at.low, at.term)
            for at in (got.position for got in consuming.got[1])
        ]
        assert (entries[0].keys, entries[0].properties) == ([b"k", b""], [(), ((b"n", b"v"),)])
        await consuming.close()


@on_virtual_time
async def test_many_channels_share_one_object_across_several_records():
    async with shared_log() as (cluster, member, producing):
        vcids = range(100, 350)
        for vcid in vcids:
            await cluster.create(member, vcid)
        for vcid in vcids:
            await producing.put(b"%d" % vcid, vcid=vcid)
        await copied(member)
        (stored,) = member.leader.sequencer.fold.archive_objects.values()
        assert stored.live_bytes == stored.size_bytes
        for vcid in vcids:
            assert await archived(member, vcid) == [(0, b"%d" % vcid)]


@on_virtual_time
async def test_young_messages_wait_and_an_idle_archive_makes_no_request():
    async with shared_log(archive_min_age_ms=10_000) as (_, member, producing):
        await producing.put(b"a")
        await asyncio.sleep(9)
        assert await archived(member) == []
        await copied(member)
        await asyncio.sleep(400)
        before = len(member.site.on_objects.requests)
        await asyncio.sleep(200)
        assert len(member.site.on_objects.requests) == before


async def rounds_under_load(monkeypatch, *, tail_bytes, seconds):
    """Send 10 kB a second with the default times. Return when objects were written, and the reads."""
    reads, read_batches, times = [], Lineage.read_batches, []
    monkeypatch.setattr(
        Lineage, "read_batches", lambda *args: reads.append(1) or read_batches(*args)
    )
    sizes = {"archive_object_bytes": 40_000, "archive_block_bytes": 256 << 10}
    usual = {"archive_interval_ms": 60_000, "archive_min_age_ms": 60_000}
    async with shared_log(tail_bytes=tail_bytes, **sizes, **usual) as (_, member, producing):
        archive, written_bytes = member.leader.archive, 0
        for second in range(seconds):
            await asyncio.gather(producing.put(bytes(10_000)), asyncio.sleep(1))
            if archive.written_bytes > written_bytes:
                written_bytes = archive.written_bytes
                times.append(second)
        await copied_at_last(member)
        assert [offset for offset, _ in await archived(member)] == list(range(seconds))
    return times, len(reads)


async def copied_at_last(member):
    await until(lambda: not member.leader.sequencer.fold.uncopied, within_s=200)


@pytest.mark.deep
@pytest.mark.parametrize(
    ("tail_bytes", "first_s", "is_read_again"),
    [
        (400_000, range(20, 40), False),
        (5_000_000, range(55, 70), False),
        (20_000, range(10), True),
    ],
    ids=["before it leaves memory", "when it is old enough", "a flood"],
)
@on_virtual_time
async def test_a_busy_log_is_copied_evenly(monkeypatch, tail_bytes, first_s, is_read_again):
    times, reads = await rounds_under_load(monkeypatch, tail_bytes=tail_bytes, seconds=140)
    assert times[0] in first_s
    assert max(later - earlier for earlier, later in pairwise([*times, 140])) <= 10
    assert bool(reads) == is_read_again


@pytest.mark.parametrize("at", [0, store.STEP_BYTES, 2 * store.STEP_BYTES + 9])
@on_virtual_time
async def test_every_step_of_an_object_is_compared_when_it_is_read_back(monkeypatch, at):
    async with shared_log() as (_, member, _):
        objects = member.leader.archive._objects
        put = objects.put_proven

        async def put_damaged(name, data, **options):
            damaged = bytearray(data)
            damaged[at] ^= 1
            return await put(name, damaged, **options)

        monkeypatch.setattr(objects, "put_proven", put_damaged)
        with member.leader.archive.new_object() as new:
            new.parts += [bytes(10), bytes(2 * store.STEP_BYTES)]
            new.size_bytes = 10 + 2 * store.STEP_BYTES
            with pytest.raises(Corrupt, match="its bytes"):
                await write_object(member, new)
        assert new.stored is None


@on_virtual_time
async def test_a_round_reads_no_block_that_the_tail_buffer_still_has():
    async with shared_log() as (_, member, producing):
        await producing.put(b"a")
        before = len(member.site.on_objects.requests)
        await copied(member)
        asked = [str(one) for one in member.site.on_objects.requests[before:]]
        assert [one for one in asked if "get" in one and "/archive/" not in one] == []
        assert [one for one in asked if "get" in one] != []


@on_virtual_time
async def test_a_log_with_one_channel_is_not_copied_until_its_policy_needs_it():
    async with one_node(**QUICK) as (cluster, member):
        await (await produce(cluster, member, "a")).put(b"a")
        await asyncio.sleep(5)
        assert await cluster.log.objects.list("archive/") == []
        member.leader.sequencer.write_entry(SetPolicy(policy=Policy(compact=True)), vcid=VCID)
        await copied(member)
        assert await archived(member) == [(0, b"a")]


@on_virtual_time
async def test_age_raises_the_start_after_writing_has_stopped():
    async with shared_log() as (_, member, producing):
        member.leader.sequencer.write_entry(Keep(retention_age_s=10), vcid=VCID)
        await producing.put(b"a", b"b")
        await copied(member)
        (one,) = member.leader.sequencer.fold.archives[VCID].slices
        await asyncio.sleep(6)
        assert start_of(member) == (0, 0)
        await asyncio.sleep(6)
        assert start_of(member) == (one.end_seq, 2)
        assert not member.leader.sequencer.fold.archive_objects


@on_virtual_time
async def test_what_expires_quickly_is_never_copied():
    async with shared_log(archive_min_age_ms=5000) as (_, member, producing):
        member.leader.sequencer.write_entry(Keep(retention_age_s=1), vcid=VCID)
        await producing.put(b"a", b"b")
        await copied(member)
        assert start_of(member)[1] == 2
        assert member.leader.archive.written_bytes == 0


@on_virtual_time
async def test_size_keeps_at_least_the_limit_and_little_more():
    async with shared_log() as (_, member, producing):
        sequencer = member.leader.sequencer
        sequencer.write_entry(SetPolicy(policy=Policy(retention_bytes=8000)), vcid=VCID)
        for number in range(60):
            await producing.put(b"%500d" % number)
            await asyncio.sleep(0.1)
        await copied(member)
        await asyncio.sleep(2)
        start = start_of(member)[1]
        assert await archived(member) == [(at, b"%500d" % at) for at in range(start, 60)]
        assert (
            8000
            <= stored_bytes(sequencer.fold, VCID, earliest=0, now_us=0)
            == (60 - start) * 500
            <= 9000
        )


@on_virtual_time
async def test_a_size_in_the_create_record_and_an_age_under_compaction_delete_nothing():
    async with shared_log() as (cluster, member, producing):
        await cluster.create(member, 9, retention_bytes=1, retention_age_s=3600)
        sequencer = member.leader.sequencer
        sequencer.write_entry(SetPolicy(policy=Policy(compact=True, delete=False)), vcid=VCID)
        sequencer.write_entry(Keep(retention_age_s=1), vcid=VCID)
        for vcid in (9, 9, VCID):
            await producing.put(b"x" * 1000, vcid=vcid, keys=[b"k"])
            await asyncio.sleep(5)
        assert start_of(member, 9) == start_of(member) == (0, 0)


@on_virtual_time
async def test_a_native_trim_moves_the_start_offset_in_and_beyond_the_archive():
    async with shared_log() as (_, member, producing):
        sequencer = member.leader.sequencer
        await producing.put(b"a")
        await copied(member)
        await producing.put(b"b")
        sequencer.write_entry(Trim(before=sequencer.acked), vcid=VCID)
        assert start_of(member)[1] == 1
        await producing.put(b"c")
        await copied(member)
        assert (start_of(member)[1], await archived(member)) == (2, [(2, b"c")])


@on_virtual_time
async def test_messages_that_were_trimmed_before_their_round_are_out_of_range():
    async with shared_log(archive_min_age_ms=5000) as (_, member, producing):
        await producing.put(b"a")
        await copied(member)
        await producing.put(b"lost")
        before = member.leader.sequencer.acked
        await producing.put(b"c")
        await member.leader.log.trim(before, force=True)
        await copied(member)
        assert (start_of(member), await archived(member)) == ((before, 2), [(2, b"c")])


@on_virtual_time
async def test_small_slices_are_merged_and_half_dead_objects_rewritten():
    async with shared_log(archive_block_bytes=2000) as (_, member, producing):
        fold = member.leader.sequencer.fold
        for number in range(9):
            await producing.put(b"%d" % number)
            await producing.put(b"x" * 1000, vcid=OTHER)
            await copied(member)
        await asyncio.sleep(2)
        assert len(fold.archives[VCID].slices) == 2
        member.leader.sequencer.write_entry(Delete(), vcid=OTHER)
        await asyncio.sleep(2)
        (stored,) = fold.archive_objects.values()
        assert stored.live_bytes == stored.size_bytes
        assert await archived(member) == [(at, b"%d" % at) for at in range(9)]


@on_virtual_time
async def test_verifying_follows_slices_that_are_replaced_meanwhile():
    async with shared_log() as (cluster, member, producing):
        fold = member.leader.sequencer.fold
        await producing.put(b"a", b"b")
        await producing.put(b"x" * 1000, vcid=OTHER)
        await copied(member)
        await asyncio.sleep(1)
        verifier = ArchiveVerifier(Lineage(await cluster.reader()), cluster.admin, cluster.runtime)
        await verifier.verify(OTHER, Verified())
        (old,) = fold.archive_objects.values()
        member.leader.sequencer.write_entry(Delete(), vcid=OTHER)
        await asyncio.sleep(3)
        await cluster.log.objects.delete(name_of(old))
        await verifier.verify(VCID, found := Verified())
        assert (found.slices, found.messages) == (1, 2)


@on_virtual_time
async def test_a_new_leader_continues_where_the_archive_ends():
    async with shared_log() as (cluster, member, producing):
        await producing.put(b"a")
        await copied(member)
        await producing.put(b"b")
        second = await cluster.node("n2")
        await cluster.assign(second)
        await copied(second)
        assert await archived(second) == [(0, b"a"), (1, b"b")]


@pytest.mark.parametrize("small", [{}, {"archive_object_bytes": 1}])
@on_virtual_time
async def test_an_idle_log_of_the_first_release_numbers_its_history(small):
    async with a_cluster(level=1, **QUICK | small) as cluster:
        member = await cluster.node("n1")
        await cluster.assign(member)
        await cluster.create(member)
        producing = await produce(cluster, member, "a")
        await producing.put(b"a", b"b")
        await producing.put(b"c")
        await cluster.create(member, OTHER)
        await producing.put(b"other", vcid=OTHER)
        await cluster.upgrade(member)
        fold = member.leader.sequencer.fold
        await copied(member)
        end = fold.offsets[VCID].next
        assert await archived(member) == [(end - 3, b"a"), (end - 2, b"b"), (end - 1, b"c")]
        assert await archived(member, OTHER) == [(fold.offsets[OTHER].next - 1, b"other")]
        assert start_of(member) == (0, end - 3)


@on_virtual_time
async def test_transactions_that_straddle_a_round_share_one_more_read_of_the_log(monkeypatch):
    reads, steps = [], LogScan.steps
    monkeypatch.setattr(LogScan, "steps", lambda *args: reads.append(args) or steps(*args))
    async with shared_log() as (_, member, producing):
        for number in range(6):
            await producing.put(b"%d begins" % number, txn_number=number, begin=True)
        await producing.put(b"plain")
        await copied(member)
        reads.clear()
        await producing.put(txn_number=5, abort=True)
        for number in range(5):
            await producing.put(b"%d ends" % number, txn_number=number, commit=True)
        await copied(member)
        whole = [b"%d %s" % (number, part) for number in range(5) for part in (b"begins", b"ends")]
        assert await archived(member) == list(enumerate([b"plain", *whole]))
        assert len(reads) == 2
