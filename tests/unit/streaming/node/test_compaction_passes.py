"""The marks [C570] and the pieces of a compaction, compared with a naive compaction."""

import asyncio
import random
from dataclasses import replace

import pytest
from tests.seeds import seeds
from tests.unit.streaming.node.kit import until
from tests.unit.streaming.node.test_archive_compaction import Topic, a_topic
from tests.unit.streaming.node.test_archive_joining import SMALL
from tests.unit.streaming.node.test_archive_rounds import OTHER, copied

from woodpecker.errors import Corrupt, Unavailable
from woodpecker.streaming.core.archive import compaction as rules
from woodpecker.streaming.core.archive.marks import Marks
from woodpecker.streaming.core.archive.rules import MOST_SLICES
from woodpecker.streaming.node.archive import compaction, compactor
from woodpecker.streaming.node.archive.store import ArchiveStore
from woodpecker.testing.virtual import on_virtual_time


def naively(sent, *, keeps_tombstones=True):
    newest = {key: offset for offset, (key, _) in enumerate(sent)}
    return [
        (offset, key, value)
        for offset, (key, value) in enumerate(sent)
        if key is None or newest[key] == offset
        if key is None or value is not None or keeps_tombstones or offset == len(sent) - 1
    ]


def build_slices_of(monkeypatch, size_bytes):
    """The slices of rounds are then as much too large for compaction as joined ones are."""
    monkeypatch.setattr(compaction, "slice_bytes_of", lambda *_: size_bytes)


async def compare(rng, max_keys):
    sent, keys = [], [None, *(b"k%d" % key for key in range(rng.choice((8, 30))))]
    small = {"archive_object_bytes": rng.choice((2_000, 1 << 20)), "compaction_max_keys": max_keys}
    async with a_topic(**small) as topic:
        for _ in range(3):
            for _ in range(8):
                pairs = [
                    (rng.choice(keys), rng.randbytes(20) if rng.random() < 0.8 else None)
                    for _ in range(rng.randint(1, 6))
                ]
                await rng.choice((topic.native, topic.transaction, topic.kafka))(*pairs)
                sent.extend(pairs)
            if None in keys:
                # A channel refuses messages without a key once it is compacted.
                keys.remove(None)
                await topic.set_policy()
            await until(lambda: topic.archive.clean_offset == len(sent), within_s=200)
            assert await topic.settled(0) == naively(sent), "differs"
        await topic.set_policy(delete_retention_ms=0)
        assert await topic.settled() == naively(sent, keeps_tombstones=False), "differs"


@pytest.mark.parametrize("seed", seeds(5, fast=1))
@pytest.mark.parametrize(("max_keys", "marks_a_key"), [(5, 4), (9, 1), (100, 4)])
@on_virtual_time
async def test_the_result_is_that_of_a_naive_compaction(seed, max_keys, marks_a_key, monkeypatch):
    rng = random.Random(f"{seed} {max_keys}")
    build_slices_of(monkeypatch, rng.choice((1, 300, 1 << 20)))
    monkeypatch.setattr(compaction, "MARKS_A_KEY", marks_a_key)
    monkeypatch.setattr(rules, "MAPPED_BYTES", rng.choice((1, 1 << 30)))
    await compare(rng, max_keys)


class MarksTombstones(Marks):
    def note(self, offset, older, *, is_tombstone):
        super().note(offset, older, is_tombstone=False)


class MarksNothingOlder(Marks):
    def note(self, offset, older, *, is_tombstone):
        super().note(offset, -1, is_tombstone=is_tombstone)


class OverlooksAMissingMark(Marks):
    def kept(self, offset, end_offset, messages):
        return super().kept(offset, end_offset, messages - 1) or None


class RecordsEachPiece(compactor.Output):
    def add(self, job, cleaned, clean_offset):
        cleaned.is_last = True
        super().add(job, cleaned, clean_offset)


@pytest.mark.parametrize(
    "mutant", [MarksTombstones, MarksNothingOlder, OverlooksAMissingMark, RecordsEachPiece]
)
@on_virtual_time
async def test_the_comparison_finds_a_planted_bug(mutant, monkeypatch):
    module = compaction if issubclass(mutant, Marks) else compactor
    monkeypatch.setattr(module, mutant.__base__.__name__, mutant)
    build_slices_of(monkeypatch, 300)
    with pytest.raises(AssertionError, match="differs"):
        await compare(random.Random(0), 100)


@pytest.mark.parametrize("send", [Topic.native, Topic.kafka])
@on_virtual_time
async def test_a_batch_that_stays_or_goes_as_a_whole_is_opened_once(send, monkeypatch):
    opened, real = [], compaction.open_entry
    monkeypatch.setattr(compaction, "open_entry", lambda e: opened.append(e.offset) or real(e))
    async with a_topic() as topic:
        await send(topic, (b"a", b"0"), (b"b", None))
        await send(topic, (b"a", b"2"), (b"b", b"3"))
        await topic.set_policy()
        assert await topic.settled() == [(2, b"a", b"2"), (3, b"b", b"3")]
        assert opened == [0, 2]


@on_virtual_time
async def test_what_is_archived_during_a_compaction_counts_as_debt(monkeypatch):
    async def flush_late(output):
        monkeypatch.undo()
        await topic.native((b"b", bytes(5_000)))
        await copied(topic.member)
        # The next compaction would count it anyway, so note the debt before that begins.
        monkeypatch.setattr(compactor.Compactor, "_jobs", note_debt)
        return await output.flush()

    async def note_debt(self):
        debts.append(topic.member.leader.archive.figures.compacting.size_bytes)
        return await jobs(self)

    debts, jobs = [], compactor.Compactor._jobs
    monkeypatch.setattr(compactor.Output, "flush", flush_late)
    async with a_topic() as topic:
        await topic.set_policy()
        await topic.native((b"a", b"0"))
        await topic.settled(8)
        assert debts[1] > 5_000
        assert debts[-1] == 0


async def one_large_slice(topic, count, object_bytes):
    """Archives one slice, and then leaves the leader the objects of a smaller member."""
    sent = [(b"%04d" % (at % (count - 3)), bytes(100)) for at in range(count)]
    for pair in sent:
        await topic.kafka(pair)
    await topic.cluster.create(topic.member, OTHER)
    await copied(topic.member)
    assert len(topic.archive.slices) == 1
    leader = topic.member.leader
    leader.settings = replace(leader.settings, archive_object_bytes=object_bytes)
    return sent


@on_virtual_time
async def test_a_large_slice_becomes_small_ones_although_the_map_fills_inside_it(monkeypatch):
    build_slices_of(monkeypatch, 1)
    async with a_topic(compaction_max_keys=200) as topic:
        sent = await one_large_slice(topic, 500, 20_000)
        await topic.set_policy()
        await until(lambda: topic.archive.clean_offset)
        assert topic.archive.clean_offset == 200
        assert 200 < len(topic.archive.slices) <= MOST_SLICES
        objects = topic.member.leader.sequencer.fold.archive_objects.values()
        assert len(objects) > 1
        assert max(one.size_bytes for one in objects) < 10_000
        await topic.change_leader()
        await until(lambda: topic.archive.clean_offset == len(sent))
        assert await topic.settled(0) == naively(sent)


@pytest.mark.parametrize("error", [Corrupt, Unavailable])
@on_virtual_time
async def test_a_large_slice_stays_whole_if_its_second_pass_fails_halfway(error, monkeypatch):
    entries, reads = ArchiveStore.entries, []

    async def failing(store, of):
        reads.append(of)
        async for some in entries(store, of):
            if len(reads) > 1 and some[0].offset > 15:
                raise error("halfway")
            yield some

    build_slices_of(monkeypatch, 500)
    async with a_topic(sweep_interval_ms=5_000) as topic:
        sent = await one_large_slice(topic, 20, 2_000)
        store, before = topic.member.leader.archive, topic.archive
        written_bytes = store.written_bytes
        monkeypatch.setattr(ArchiveStore, "entries", failing)
        await topic.set_policy()
        await asyncio.sleep(3)
        assert store.written_bytes > written_bytes
        assert topic.archive == before
        monkeypatch.setattr(ArchiveStore, "entries", entries)
        assert await topic.settled(8) == naively(sent)


@pytest.mark.parametrize("max_keys", [7, 100])
@on_virtual_time
async def test_compaction_is_turned_on_for_joined_slices(max_keys):
    sent = [(b"%d" % (at % 31), b"%200d" % at if at % 7 else None) for at in range(48)]
    async with a_topic(**SMALL, compaction_max_keys=max_keys) as topic:
        await topic.cluster.create(topic.member, OTHER)
        for at in range(0, len(sent), 3):
            await (topic.kafka if at % 2 else topic.native)(*sent[at : at + 3])
        await until(lambda: any(one.size_bytes >= 3000 for one in topic.archive.slices))
        await topic.set_policy()
        await until(lambda: topic.archive.clean_offset == len(sent), within_s=200)
        assert await topic.settled(0) == naively(sent)
        assert max(one.size_bytes for one in topic.archive.slices) < 2000
        await topic.set_policy(delete_retention_ms=0)
        assert await topic.settled() == naively(sent, keeps_tombstones=False)
