"""The rules of joins, on made-up slices of real sizes, and the combining of blocks."""

from collections import Counter

import msgspec
import pytest
from msgspec.structs import replace

from woodpecker.log.formats.compression import NONE, ZSTD
from woodpecker.streaming.codec import slices as codec
from woodpecker.streaming.core.archive import expiry, joining, purging
from woodpecker.streaming.core.archive.merging import Fate
from woodpecker.streaming.core.archive.records import ArchiveObject, Extension, Replacement, Slice
from woodpecker.streaming.core.archive.rules import records_of
from woodpecker.streaming.core.fold import Fold, Vchannel
from woodpecker.streaming.core.offsets import Offsets
from woodpecker.streaming.settings import DEFAULTS

MB, DAY_US = 1_000_000, 86_400_000_000


def a_fold(sizes, *, channels=1, level=9, age_s=None, token=1, index_bytes=100):
    """Each slice has 100 messages."""
    fold = Fold(features=level)
    slices = tuple(
        Slice(token, n, size, index_bytes, 0, n * 100, n * 100 + 100, n, n + 1, n, n, 0, 100, size)
        for n, size in enumerate(sizes)
    )
    fold.archive_objects.add_slices(slices, {token: ArchiveObject(token, 0, 0, sum(sizes))}, 0)
    for vcid in range(channels):
        fold.vchannels[vcid] = Vchannel(name="", seq=0, tick=0, retention_age_s=age_s)
        fold.offsets[vcid] = Offsets(next=100 * len(sizes))
        fold.archives.extend(Extension(vcid, 0, len(sizes), 100 * len(sizes), 0, slices))
    return fold


def joins(fold, vcid=0, **options):
    runs = list(joining.runs_of(fold, vcid, DEFAULTS, **options))
    assert tuple(one for run in runs for one in run.slices) == fold.archives[vcid].slices
    return [len(run.slices) for run in runs if run.fate is Fate.JOIN]


def test_equal_partitions_become_due_at_different_sizes():
    fold = a_fold([10 * MB] * 100, channels=32)
    due = Counter(joins(fold, vcid)[0] for vcid in range(32))
    assert 50 <= min(due) < max(due) <= 100
    assert max(due.values()) <= 2


def test_many_partitions_join_similar_slices_early_and_leave_larger_ones_alone():
    sizes = [60 * MB] * 3 + [MB] * 60 + [1000] * 10
    assert joins(a_fold(sizes, channels=32)) == []
    assert joins(a_fold(sizes, channels=1000)) == [60]


def test_equal_partitions_merge_the_same_small_slices_whatever_their_goals():
    fold = a_fold([125 * MB] * 3 + [124_800_000] + [24_000] * 20, channels=2)
    for vcid in range(2):
        runs = joining.runs_of(fold, vcid, DEFAULTS)
        assert [len(run.slices) for run in runs if run.fate is Fate.MERGE] == [20]


def test_old_slices_are_joined_unless_they_expire_soon_or_are_cold():
    sizes = [16 * MB] * 40
    assert joins(a_fold(sizes, age_s=7 * 86_400), now_us=DAY_US) == [32]
    assert joins(a_fold(sizes, age_s=7 * 86_400), now_us=5 * DAY_US) == []
    assert joins(a_fold(sizes), cold_storages={0}) == []
    assert joins(a_fold(sizes, token=joining.JOINS_BIT), cold_storages={0}) == [32]


@pytest.mark.parametrize(("mb", "is_cold"), [(16, False), (500, True)])
def test_what_will_be_joined_gets_no_storage_class(mb, is_cold):
    fold = a_fold([mb * MB])
    assert joining.is_long_lived(fold, [(0, *fold.archives[0].slices)], DEFAULTS) == is_cold


def test_a_slow_channel_gets_its_storage_class_within_two_weeks():
    def slow(size, days, count):
        fold = a_fold([size] * count, token=joining.JOINS_BIT)
        slices = tuple(
            replace(one, first_tick=n * days * DAY_US, last_tick=(n + 1) * days * DAY_US)
            for n, one in enumerate(fold.archives[0].slices)
        )
        fold.archives[0] = replace(fold.archives[0], slices=slices)
        return fold

    assert joins(slow(MB, 1, 15)) == joins(slow(1000, 7, 3), cold_storages={0}) == []
    assert joins(slow(MB, 1, 15), cold_storages={0}) == [7, 7]
    assert joins(joined := slow(7 * MB, 7, 200), cold_storages={0}) == []
    assert joining.is_long_lived(joined, [(0, joined.archives[0].slices[0])], DEFAULTS)


def test_a_join_keeps_its_index_and_its_record_small():
    assert joins(a_fold([MB] * 10, index_bytes=100 << 10)) == [7]
    fold = a_fold([300_000] * 3000, channels=2)
    assert joins(fold, 1) == [joining.MOST_PARTS]
    places = (((1 << 64) - 1, 1 << 40),) * joining.MOST_PARTS
    records = list(records_of([Replacement(1, places, fold.archives[1].slices[:1])] * 2, {}))
    assert [len(msgspec.msgpack.encode(one)) < 60_000 for one in records] == [True, True]


def test_the_trimmed_part_of_a_large_slice_stops_counting_at_once():
    fold = a_fold([1000 * MB])
    fold.offsets.cut(0, 90)
    assert expiry.stored_bytes(fold, 0, earliest=0, now_us=0) == 100 * MB
    assert expiry.occupied_bytes(fold, 0, earliest=0) == 100 * MB
    assert purging.frees_much(fold, 0, *fold.archives[0].slices)


@pytest.mark.parametrize("before", [NONE, ZSTD])
@pytest.mark.parametrize("after", [NONE, ZSTD])
def test_blocks_can_be_combined_again_and_again(before, after):
    entries = [
        codec.Entry(0, n, 1, 1, n, n, 0, 0, 99 - n, 50, [bytes(50)], [], [], [], [])
        for n in range(40)
    ]
    stored = []
    for some in (entries[:1], entries[1:16], entries[16:]):
        writer, copier = codec.SliceWriter(1, MB, before), codec.BlockCopier(MB, after)
        for entry in some:
            writer.add(entry)
        stored.append(writer.finish(0, 0))
        for one, parts in stored:
            for block, data in codec.stored_blocks(memoryview(b"".join(parts)), one):
                copier.add(data, block)
        rows, parts = copier.finish()
        made, index = codec.joined_slice(1, [one for one, _ in stored], rows, 0, 0)
        stored = [(made, [index, *parts])]
    assert codec.decode_block(b"".join(parts), *codec.decode_index(index, made)) == entries
    assert (made.first_offset, made.end_offset, made.messages, made.newest_ms) == (0, 40, 40, 99)
