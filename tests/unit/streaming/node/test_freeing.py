"""Trimming behind the archive and deleting its objects, also when the buffer disk is lost."""

import asyncio
from contextlib import asynccontextmanager

import pytest
from tests.kit.faulty import FaultySegments
from tests.unit.streaming.node.kit import LOG, VCID, P, consume, one_node, produce, until
from tests.unit.streaming.node.test_archive_rounds import archived, write_object

from woodpecker.errors import Unavailable
from woodpecker.log.rules.rolling import STAGED_AGE_S
from woodpecker.log.segments.object.store import NOTHING
from woodpecker.log.upkeep.retention import drop_trimmed
from woodpecker.log.upkeep.sealing import seal_log
from woodpecker.streaming import requests
from woodpecker.streaming.codec.records import CHECKPOINTS
from woodpecker.streaming.core.archive import rules as archive
from woodpecker.streaming.core.archive.records import ArchiveObject
from woodpecker.streaming.core.batch_meta import Delete, Keep
from woodpecker.streaming.core.subscriptions.cursors import CursorRecord
from woodpecker.streaming.core.values import Start, StartForm
from woodpecker.testing.virtual import on_virtual_time

OTHER = 8
QUICK = {
    "archive_interval_ms": 1000,
    "archive_min_age_ms": 1000,
    "archive_apart_bytes": 1,
    "checkpoint_age_ms": 2000,
    "free_interval_ms": 1000,
    "free_patience_ms": 3000,
}
SETTLE_S = 30


@asynccontextmanager
async def shared_log(mode="object", **settings):
    """Nothing is sealed unless the test calls ``seal``."""
    async with one_node(**QUICK | settings) as (cluster, member):
        await cluster.log.alter(mode=mode)
        member.leader.writer.roll()
        await cluster.create(member, OTHER, retention_age_s=86_400)
        yield cluster, member, await produce(cluster, member, "a")


async def seal(cluster):
    env = cluster.site().env
    await drop_trimmed(env, LOG)
    await seal_log(env, LOG)


async def keep_sealing(cluster, seconds=SETTLE_S):
    for _ in range(seconds):
        await asyncio.sleep(1)
        await seal(cluster)


async def objects_of(cluster):
    return {one.name for one in await cluster.log.objects.list(archive.PREFIX)}


def named_by(member):
    return set(map(archive.name_of, member.leader.sequencer.fold.archive_objects.values()))


async def read(cluster, member, count, **fields):
    consuming = await consume(cluster, member, **fields)
    try:
        return await consuming.until(count)
    finally:
        await consuming.close()


@pytest.mark.parametrize("mode", ["object", "file"])
@on_virtual_time
async def test_an_idle_log_is_trimmed_behind_its_archive_and_falls_silent(mode):
    async with shared_log(mode) as (cluster, member, producing):
        last = [await producing.put(b"%d" % n) for n in range(3)][-1]
        await keep_sealing(cluster)
        assert (await cluster.log.describe()).segments[0].base_seq > last.seq
        # A file in front of a bucket is closed once more, when its last records are this old.
        await asyncio.sleep(STAGED_AGE_S)
        before = len(member.site.on_objects.requests), member.leader.sequencer.acked
        await asyncio.sleep(300)
        assert (len(member.site.on_objects.requests), member.leader.sequencer.acked) == before
        new = await cluster.node("n2")
        await cluster.assign(new)
        assert await read(cluster, new, 3) == [b"0", b"1", b"2"]


@on_virtual_time
async def test_uncopied_messages_stay_in_the_log():
    async with shared_log(archive_min_age_ms=100_000) as (cluster, _, producing):
        first = await producing.put(b"young")
        for _ in range(10):
            await producing.put(b"more", vcid=OTHER)
            await asyncio.sleep(5)
        assert await cluster.log.earliest() <= first.seq


@on_virtual_time
async def test_nothing_is_trimmed_or_deleted_for_a_record_that_is_not_sealed():
    async with shared_log("file") as (cluster, member, producing):
        message = await producing.put(b"a", vcid=OTHER)
        await asyncio.sleep(SETTLE_S)
        assert await cluster.log.earliest() <= message.seq
        await keep_sealing(cluster)
        assert await cluster.log.earliest() > message.seq
        member.leader.sequencer.write_entry(Delete(), vcid=OTHER)
        await asyncio.sleep(SETTLE_S)
        assert len(await objects_of(cluster)) == 1
        await keep_sealing(cluster)
        assert await objects_of(cluster) == set()


@pytest.mark.deep
@on_virtual_time
async def test_a_lost_buffer_takes_no_older_message_with_it(monkeypatch):
    async def is_gone(self, ref, *, token):
        raise Unavailable("the buffer disk is gone")

    async def nothing(self, ref, *, token):
        return NOTHING

    async with shared_log("file") as (cluster, member, producing):
        await producing.put(b"old")
        ask = {"pchannel": P, "vcid": VCID, "cursor": "s"}
        start = Start(form=StartForm.LATEST)
        opened = await member.endpoint.call(requests.OpenCursor(**ask, start=start, nonce="n"))
        await keep_sealing(cluster)
        # From now on, everything goes into one segment, which holds both newest checkpoints.
        monkeypatch.setattr(member.leader.writer, "roll", lambda: None)
        for n in range(9):
            await producing.put(b"lost %d" % n)
            await keep_sealing(cluster, 3)
        commit = requests.CommitCursor(**ask, generation=1, done=member.leader.position)
        await member.endpoint.call(commit)
        with monkeypatch.context() as patched:
            patched.setattr(FaultySegments, "recover", is_gone)
            patched.setattr(FaultySegments, "salvage", nothing)
            end = (await cluster.log.recover(accept_loss=True)).next_seq
        await member.node.abandon()
        record = (await cluster.admin.load(CHECKPOINTS.key(cluster.log.log_id))).record
        assert end < record.checkpoints[1].seq
        new = await cluster.node("n2")
        await cluster.assign(new)
        await (await produce(cluster, new, "b")).put(b"new")
        await keep_sealing(cluster)
        assert await read(cluster, new, 2) == [b"old", b"new"]
        assert await objects_of(cluster) == named_by(new)
        state = await new.endpoint.call(requests.OpenCursor(**ask, start=start, attach=False))
        # A commit in the log is lost with the messages that it covers.
        assert state.done == opened.done


@on_virtual_time
async def test_migrated_cursors_are_kept_until_their_copy_is_sealed():
    async with shared_log("file", level=4) as (cluster, member, _):
        await cluster.store_cursor("s", CursorRecord(done=member.leader.position))
        await cluster.upgrade(member)
        await (await produce(cluster, member, "b")).put(b"a")
        await asyncio.sleep(3 * SETTLE_S)
        assert list(member.leader.sequencer.fold.subscriptions) == [(VCID, "s")]
        assert len(await cluster.log.cursors()) == 1
        await keep_sealing(cluster, 2 * SETTLE_S)
        assert await cluster.log.cursors() == []


@on_virtual_time
async def test_the_sweep_deletes_what_earlier_leaders_left_and_spares_later_ones():
    async with shared_log(sweep_interval_ms=10_000) as (cluster, member, producing):
        await producing.put(b"a")
        tick = member.leader.archive.leader_tick
        earlier, own, later = (
            archive.name_of(ArchiveObject(token, tick + token - 1, 0, 1)) for token in range(3)
        )
        for name in (earlier, own, later, f"{archive.PREFIX}unknown"):
            await cluster.log.objects.put(name, b"x")
        await asyncio.sleep(SETTLE_S)
        assert await objects_of(cluster) == {*named_by(member), later, f"{archive.PREFIX}unknown"}
        assert len(named_by(member)) == 1


@on_virtual_time
async def test_an_object_that_a_record_may_still_name_is_not_deleted():
    async with shared_log(sweep_interval_ms=5_000) as (cluster, member, _):
        store = member.leader.archive
        with store.new_object() as new:
            new.parts.append(b"slices")
            new.size_bytes = 6
            await write_object(member, new)
            await asyncio.sleep(SETTLE_S)
            assert len(await objects_of(cluster)) == 1
        await asyncio.sleep(SETTLE_S)
        assert await objects_of(cluster) == set()


@on_virtual_time
async def test_a_replaced_leader_deletes_nothing():
    async with shared_log() as (cluster, old, producing):
        await producing.put(b"kept")
        await asyncio.sleep(SETTLE_S)
        leader, new = old.leader, await cluster.node("n2")
        await cluster.assign(new)
        # This record reaches the old leader's fold, but never the log.
        leader.sequencer.write_entry(Delete(), vcid=VCID)
        await asyncio.sleep(SETTLE_S)
        assert await read(cluster, new, 1) == [b"kept"]


@on_virtual_time
async def test_a_plain_cursor_still_holds_the_log():
    async with shared_log() as (cluster, _, producing):
        first = await producing.put(b"a")
        cursor = await cluster.log.cursor("raw", start=first.seq)
        await asyncio.sleep(SETTLE_S)
        assert await cluster.log.earliest() == first.seq
        await cursor.delete()
        await asyncio.sleep(SETTLE_S)
        assert await cluster.log.earliest() > first.seq


@on_virtual_time
async def test_a_log_without_an_archive_is_freed_after_writing_has_stopped():
    async with one_node(**QUICK) as (cluster, member):
        last = await (await produce(cluster, member)).put(b"x")
        member.leader.sequencer.write_entry(Keep(retention_age_s=5), vcid=VCID)
        await keep_sealing(cluster, 150)
        assert (await cluster.log.describe()).segments[0].base_seq > last.seq


@pytest.mark.deep
@pytest.mark.parametrize("level", [1, 2])
@on_virtual_time
async def test_old_history_is_trimmed_while_it_is_copied_and_keeps_its_offsets(level):
    tiny = {"archive_object_bytes": 1, "tail_bytes": 1, "free_patience_ms": 0}
    async with one_node(level=level, **QUICK | tiny) as (cluster, member):
        await cluster.create(member, OTHER)
        producing = await produce(cluster, member, "a")
        for n in range(30):
            await producing.put(b"%d" % n)
            last = await producing.put(b"other", vcid=OTHER)
            member.leader.writer.roll()
        member.site.on_objects.max_delay_ms = 200
        await cluster.upgrade(member)
        await until(lambda: member.leader.earliest > 0, within_s=600)
        assert member.leader.earliest < last.seq
        new = await cluster.node("n2")
        await cluster.assign(new)
        await keep_sealing(cluster)
        assert await cluster.log.earliest() > last.seq
        assert await read(cluster, new, 30) == [b"%d" % n for n in range(30)]
        end = new.leader.sequencer.fold.offsets[VCID].next
        assert await archived(new) == [(end - 30 + n, b"%d" % n) for n in range(30)]


@on_virtual_time
async def test_a_log_without_an_archive_is_not_trimmed_past_its_safe_checkpoint():
    async with one_node(**QUICK) as (cluster, member):
        await cluster.log.alter(mode="file")
        member.leader.writer.roll()
        producing = await produce(cluster, member)
        first = await producing.put(b"x")
        member.leader.sequencer.write_entry(Keep(retention_age_s=1), vcid=VCID)
        for _ in range(5):
            last = await producing.put(b"x")
            await asyncio.sleep(3)
        await asyncio.sleep(70)
        assert await cluster.log.earliest() <= first.seq, "nothing is sealed yet"
        await keep_sealing(cluster)
        assert (await cluster.log.describe()).segments[0].base_seq > last.seq
        before = len(member.site.on_metadata.requests)
        await asyncio.sleep(130)
        assert [
            key for _, key in member.site.on_metadata.requests[before:] if "checkp" in key
        ] == []


@on_virtual_time
async def test_objects_are_counted_while_they_await_deletion():
    async with shared_log("file") as (cluster, member, producing):
        await producing.put(b"a")
        await asyncio.sleep(5)
        (stored,) = await cluster.log.objects.list(archive.PREFIX)
        member.leader.sequencer.write_entry(Delete(), vcid=VCID)
        await asyncio.sleep(10)
        assert member.leader.archive.figures.unused_bytes == stored.size
        await keep_sealing(cluster, 10)
        assert (member.leader.archive.figures.unused_bytes, await objects_of(cluster)) == (0, set())
