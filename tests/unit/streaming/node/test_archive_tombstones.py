"""What a compaction keeps, when its tombstones go, and how it divides its records."""

import asyncio
from itertools import compress

import pytest
from tests.unit.streaming.node.archive_kit import (
    DISK_OBJECTS,
    SHORT_BYTES,
    TIGHT_BYTES,
    object_of,
    put_on_disk,
    verified,
    watch_records,
)
from tests.unit.streaming.node.kit import VCID, until
from tests.unit.streaming.node.test_archive_compaction import Topic, a_topic, subscribe
from tests.unit.streaming.node.test_archive_rounds import OTHER, archived, copied
from tests.unit.streaming.node.test_compaction_passes import build_slices_of, naively

from woodpecker.streaming.codec.slices import PLAIN, Entry
from woodpecker.streaming.core.values import TOMBSTONE
from woodpecker.streaming.message_columns import STEP_MESSAGES
from woodpecker.streaming.node.archive import compactor
from woodpecker.streaming.node.archive.keyed_entries import open_entry
from woodpecker.streaming.node.archive.store import ArchiveStore
from woodpecker.streaming.node.read.moving_starts import delete_below
from woodpecker.testing.virtual import on_virtual_time

ONE_BATCH_A_SLICE = {"archive_built_bytes": 1, "archive_slice_bytes": 1}
EVERY_KIND = pytest.mark.parametrize("send", [Topic.native, Topic.transaction, Topic.kafka])


def compactions_in(records):
    return [one for record in records for one in record.replacements if one.clean_offset]


def native_entry(indexes):
    """Every fifth message is a tombstone, and every seventh has no key."""
    payloads = [b"value %d" % at if at % 5 else b"" for at in indexes]
    return Entry(
        PLAIN, 100, indexes[-1] + 1, len(indexes), 10, 10, 0, 1, 0, 0, payloads,
        keys=[b"key %d" % at if at % 7 else b"" for at in indexes],
        properties=[() if at % 5 else ((TOMBSTONE, b""),) for at in indexes],
        types=[f"type {at}" for at in indexes],
    )  # fmt: skip


@pytest.mark.parametrize("count", [12, 2 * STEP_MESSAGES + 12])
@pytest.mark.parametrize("keeps", [lambda at: at % 3, lambda at: at < 8, lambda at: at != 10])
def test_native_messages_keep_their_indexes_and_columns_through_two_compactions(count, keeps):
    indexes, entry = range(count), native_entry(range(count))
    for is_kept in (keeps, lambda at: at != 4):
        kept = bytes(bool(is_kept(at)) for at in indexes)
        *_, entry = open_entry(entry).only(kept)
        indexes = [*compress(indexes, kept)]
        wanted = native_entry(indexes)
        assert (entry.offset, entry.span, entry.messages) == (100, wanted.span, len(indexes))
        for column in ("payloads", "keys", "properties", "types"):
            assert list(getattr(entry, column)) == getattr(wanted, column)
        assert entry.size_bytes >= sum(map(len, [*wanted.payloads, *wanted.keys]))
        records = [one for step in open_entry(entry).steps() for one in step]
        assert [(one.offset_delta, one.key, one.is_tombstone) for one in records] == [
            (at, b"key %d" % at if at % 7 else None, at % 5 == 0) for at in indexes
        ]


@pytest.mark.parametrize("most_slices", [2, 256])
@on_virtual_time
async def test_each_run_of_changed_slices_is_replaced_at_once_and_within_a_records_limit(
    monkeypatch, most_slices
):
    monkeypatch.setattr(compactor, "MOST_SLICES", most_slices)
    records, sent = watch_records(monkeypatch), []
    async with a_topic(**ONE_BATCH_A_SLICE) as topic:
        for number in range(7):
            sent += [(b"%d" % number, b"old")] * (number != 3) + [(b"%d" % number, b"new")]
            await topic.native(*sent[-1 if number == 3 else -2 :])
        await topic.set_policy()
        assert await topic.settled() == naively(sent)
        changes = compactions_in(records)
        expected = [(3, 6), (3, 13)] if most_slices > 2 else [(2, 4), (1, 6), (1, 9), (2, 13)]
        assert [(len(one.old), one.clean_offset) for one in changes] == expected


@on_virtual_time
async def test_the_pieces_of_several_slices_are_divided_among_replacements(monkeypatch):
    monkeypatch.setattr(compactor, "MOST_SLICES", 6)
    build_slices_of(monkeypatch, 1)
    records, sent = watch_records(monkeypatch), [(b"%d" % at, bytes(100)) for at in range(15)]
    async with a_topic(archive_built_bytes=400) as topic:
        for pair in sent:
            await topic.native(pair)
        await topic.set_policy()
        assert await topic.settled() == naively(sent)
        changes = compactions_in(records)
        assert [(len(one.old), len(one.slices)) for one in changes[:3]] == [(2, 6), (2, 6), (1, 3)]


@EVERY_KIND
@on_virtual_time
async def test_later_compactions_do_not_prolong_the_life_of_a_tombstone(send):
    async with a_topic() as topic:
        await topic.set_policy(delete_retention_ms=10_000)
        await send(topic, (b"a", None), (b"b", b"0"), (b"c", b"0"))
        for key in (b"b", b"c"):
            assert (await topic.settled(4))[0] == (0, b"a", None)
            await send(topic, (key, b"1"))
        assert await topic.settled(5) == [(3, b"b", b"1"), (4, b"c", b"1")]


@EVERY_KIND
@on_virtual_time
async def test_each_tombstone_gets_its_full_time_also_beside_an_older_one(send):
    async with a_topic(compaction_max_keys=1, archive_interval_ms=5000) as topic:
        await topic.set_policy(delete_retention_ms=12_000)
        await send(topic, (b"a", None), (b"b", None), (b"c", b"last"))
        await until(lambda: topic.archive.clean_offset >= 2)
        assert (await topic.settled(11))[-2] == (1, b"b", None)
        assert await topic.settled(6) == [(2, b"c", b"last")]


@EVERY_KIND
@pytest.mark.parametrize("layout", ["one slice", "slices", "pieces"])
@on_virtual_time
async def test_the_archive_knows_where_the_last_removed_tombstone_ended(monkeypatch, send, layout):
    async with a_topic(**ONE_BATCH_A_SLICE if layout == "slices" else {}) as topic:
        await send(topic, (b"a", None), (b"b", b"1"))
        await send(topic, (b"c", b"2"), (b"d", b"3"), (b"e", None), (b"f", b"5"))
        await send(topic, (b"g", b"6"))
        await topic.set_policy()
        await topic.settled()
        *_, (tombstone, _) = (await topic.natively())[4]
        if layout == "pieces":
            build_slices_of(monkeypatch, 1)
        await topic.set_policy(delete_retention_ms=0)
        assert [offset for offset, *_ in await topic.settled()] == [1, 2, 3, 5, 6]
        assert topic.archive.tombstones_end == (tombstone.seq, tombstone.index + 1)
        assert (await verified(topic.cluster, topic.member)).messages == 5


@pytest.mark.parametrize("layout", [{}, ONE_BATCH_A_SLICE])
@on_virtual_time
async def test_only_the_tombstones_after_an_unreadable_batch_stay_for_good(layout):
    async with a_topic(**layout) as topic:
        await topic.kafka((b"a", None))
        await topic.kafka((b"b", b"hidden"), damage=b"\x7e")
        await topic.kafka((b"b", None))
        await topic.kafka((b"c", b"hidden"), damage=b"\x7e")
        await topic.set_policy(delete_retention_ms=0)
        for end in (5, 6, 7):
            await topic.kafka((b"d", None))
            await asyncio.sleep(4)
            assert [offset for offset, *_ in await topic.natively()] == [1, 2, 3, end - 1]
        marked = [one for one in topic.archive.slices if one.has_unreadable]
        assert [one.end_offset for one in marked] == ([2, 4] if layout else [marked[0].end_offset])


@pytest.mark.parametrize("meanwhile", ["trim", "policy"])
@on_virtual_time
async def test_a_change_while_a_compaction_reads_is_respected(monkeypatch, meanwhile):
    async def change_first(store, of):
        monkeypatch.undo()
        if meanwhile == "trim":
            name = object_of(topic.member, of)
            await delete_below(topic.member.leader, VCID, 2)
            await topic.cluster.log.objects.delete(name)
        else:
            await topic.set_policy(compact=False)
        async for entries in store.entries(of):
            yield entries

    async with a_topic(archive_object_bytes=1) as topic:
        await topic.cluster.create(topic.member, OTHER)
        for key in (b"a", b"b"):
            await topic.native((key, b"0"), (key, b"1"))
        await copied(topic.member)
        archive = topic.member.leader.archive
        written_bytes = archive.written_bytes
        monkeypatch.setattr(ArchiveStore, "entries", change_first)
        await topic.set_policy()
        offsets = [offset for offset, *_ in await topic.settled()]
        assert offsets == ([3] if meanwhile == "trim" else [0, 1, 2, 3])
        assert (archive.written_bytes > written_bytes) == (meanwhile == "trim")
        assert archive.damaged.count() == 0


@on_virtual_time
async def test_channels_with_different_numbers_of_keys_are_all_compacted_at_once(monkeypatch):
    monkeypatch.setattr(compactor, "CHANNELS_A_TURN", 2)
    records = watch_records(monkeypatch)
    async with a_topic() as topic:
        counts = {100: 1, 101: 20, 102: 5}
        for vcid in counts:
            await topic.cluster.create(topic.member, vcid)
            await topic.set_policy(vcid)
        for vcid, count in counts.items():
            for value in (b"old", b"new"):
                await topic.native(*[(b"%d" % key, value) for key in range(count)], vcid=vcid)
        await asyncio.sleep(4)
        for vcid, count in counts.items():
            assert await archived(topic.member, vcid) == [(count + n, b"new") for n in range(count)]
        assert [len(record.replacements) for record in records if record.replacements] == [3]


@pytest.mark.parametrize(
    ("disk_bytes", "ratio", "dirty_bytes", "is_compacted"),
    [
        (SHORT_BYTES, 0.9, 1000, False),
        (TIGHT_BYTES, 0.9, 1000, True),
        (TIGHT_BYTES, 0.9, 1, False),
        (TIGHT_BYTES, 0.0, 1, True),
    ],
)
@on_virtual_time
async def test_a_tight_disk_compacts_sooner_than_the_policy_asks_but_never_later(
    disk_bytes, ratio, dirty_bytes, is_compacted
):
    async with a_topic(**DISK_OBJECTS) as topic:
        await put_on_disk(topic.member, disk_bytes)
        await topic.set_policy(min_dirty_ratio=ratio)
        await topic.native((b"a", bytes(3000)))
        await topic.settled()
        await topic.native((b"a", bytes(dirty_bytes)))
        assert len(await topic.settled()) == 2 - is_compacted


@EVERY_KIND
@on_virtual_time
async def test_a_message_without_a_key_replaces_no_other(send):
    sent = [(b"a", b"0"), (b"b", b"1"), (None, b"2"), (None, b"3")]
    async with a_topic() as topic:
        for pair in sent:
            await send(topic, pair)
        await topic.set_policy()
        assert await topic.settled() == naively(sent)
        assert topic.archive.clean_offset == len(sent)


@on_virtual_time
async def test_a_new_leader_keeps_the_tombstones_that_a_sink_still_needs():
    async with a_topic() as topic:
        await subscribe(topic, "iceberg:shop.users:1")
        await topic.native((b"a", b"0"), (b"a", None), (b"b", b"2"))
        await topic.change_leader()
        await topic.set_policy(delete_retention_ms=0)
        assert await topic.settled(10) == [(1, b"a", None), (2, b"b", b"2")]
