"""Which slices a compaction reads, and what its first pass says about their messages."""

from contextlib import closing

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace
from tests.unit.streaming.core.archive_kit import SECOND_US, slices_of

from woodpecker.streaming.core.archive import compaction, key_map
from woodpecker.streaming.core.archive.compaction import Due, what_is_due
from woodpecker.streaming.core.archive.key_map import KeyMap
from woodpecker.streaming.core.archive.marks import Marks
from woodpecker.streaming.core.archive.records import Policy
from woodpecker.streaming.core.archive.rules import MOST_SLICES
from woodpecker.streaming.core.removal import Limit
from woodpecker.streaming.core.tables.archive import Archive

# They end at the seconds 2, 3, 4 and 5.
SLICES = A, B, C, D = slices_of([100] * 4)
NOW_US = 10 * SECOND_US


@pytest.mark.parametrize(
    ("clean_offset", "policy", "due"),
    [
        (0, {}, Due(SLICES, SLICES)),
        (0, {"compact": False}, None),
        (200, {}, Due((C, D), SLICES)),
        (201, {}, None),
        (150, {"min_dirty_ratio": 0.625}, Due((B, C, D), SLICES)),
        (151, {"min_dirty_ratio": 0.625}, None),
        (400, {"min_dirty_ratio": 0, "max_compaction_lag_ms": 0}, None),
        # The oldest dirty message is seven seconds old.
        (201, {"max_compaction_lag_ms": 7000}, Due((C, D), SLICES)),
        (201, {"max_compaction_lag_ms": 7001}, None),
        # A slice with a message that is too young counts neither as dirty nor as clean.
        (100, {"min_compaction_lag_ms": 7000}, Due((B,), (A, B))),
        (100, {"min_compaction_lag_ms": 7001}, None),
        (300, {"min_compaction_lag_ms": 8000, "max_compaction_lag_ms": 0}, None),
    ],
)
def test_dirty_slices_are_compacted_by_ratio_or_lag_but_never_too_young(clean_offset, policy, due):
    archive = Archive(clean_offset=clean_offset, slices=SLICES)
    assert what_is_due(archive, Policy(**{"compact": True} | policy), NOW_US) == due


def test_a_message_is_not_compacted_a_microsecond_before_its_lag():
    policy = Policy(compact=True, min_compaction_lag_ms=8000)
    assert what_is_due(Archive(slices=SLICES), policy, NOW_US - 1) is None
    assert what_is_due(Archive(slices=SLICES), policy, NOW_US) == Due((A,), (A,))


def test_without_a_lag_even_messages_ahead_of_the_clock_are_compacted():
    assert what_is_due(Archive(slices=SLICES), Policy(compact=True), 0) == Due(SLICES, SLICES)


def test_the_last_dirty_message_of_a_tiny_slice_is_compacted_too():
    (tiny,) = slices_of([10])
    policy = Policy(compact=True, max_compaction_lag_ms=1)
    assert what_is_due(Archive(clean_offset=99, slices=(tiny,)), policy, NOW_US).dirty == (tiny,)


@pytest.mark.parametrize(
    ("retention_ms", "hold", "numbers"),
    [
        (4001, Limit(), []),
        (4000, Limit(), [1]),
        (3000, Limit(), [1, 3]),
        (0, Limit((29, 3)), [1]),
        (0, Limit((29, 2)), []),
        (0, Limit(offset=199), []),
        (0, Limit(offset=200), [1]),
    ],
)
def test_tombstones_stay_for_their_retention_and_for_subscriptions(retention_ms, hold, numbers):
    second = replace(B, tombstones_us=6 * SECOND_US, end_index=3)
    slices = A, second, C, replace(D, tombstones_us=7 * SECOND_US)
    policy = Policy(compact=True, delete_retention_ms=retention_ms)
    due = what_is_due(Archive(clean_offset=400, slices=slices), policy, NOW_US, hold)
    assert due == (Due((), tuple(slices[n] for n in numbers)) if numbers else None)


def test_a_message_is_superseded_only_by_a_later_one():
    assert [compaction.is_superseded(5, newest) for newest in (-1, 4, 5, 6)] == [False] * 3 + [True]


@pytest.mark.parametrize(
    ("size_bytes", "pieces"),
    [(10, 1), (1500, 1), (1501, 2), (2000, 2), (2001, 3), (10**7, MOST_SLICES)],
)
def test_a_large_slice_is_rewritten_in_pieces_that_fit_into_one_record(size_bytes, pieces):
    (plain,) = slices_of([size_bytes])
    for one in (plain, replace(plain, size_bytes=5), replace(plain, content_bytes=0)):
        whole = compaction.weight_of(one.content_bytes, one.messages)
        # The last piece must not fill up, or an empty one would follow it.
        assert 0 < pieces * compaction.piece_weight(one, 1000) - whole <= pieces


def test_empty_messages_have_weight():
    assert 0 < compaction.weight_of(0, 1) < compaction.weight_of(0, 2) < compaction.weight_of(1, 2)


@pytest.mark.parametrize(
    ("part_mib", "slices_mib", "room_mib"), [(400, 0, 300), (400, 100, 200), (400, 400, 25)]
)
def test_the_tables_of_a_compaction_use_most_of_their_room_and_no_more(
    part_mib, slices_mib, room_mib
):
    keys = compaction.most_keys(part_mib << 20, slices_mib << 20)
    assert 0.97 < compaction.tables_bytes(keys) / (room_mib << 20) <= 1
    assert compaction.most_keys(1000, 1000) == compaction.FEWEST_KEYS


@pytest.mark.parametrize("count", [1, 2, 3, 100, 1000])
def test_a_full_key_map_still_answers_for_keys_that_it_lacks(count):
    keys = [b"%d" % n for n in range(2 * count)]
    assert key_map.keys_within(key_map.map_bytes(count)) in (count - 1, count)
    with closing(KeyMap(count, b"salt")) as found:
        assert [found.put(key, n) for n, key in enumerate(keys)] == [-1] * count + [None] * count
        assert [found.get(key) for key in keys] == [*range(count), *[-1] * count]
    with pytest.raises(ValueError):
        found.get(keys[0])


@given(
    messages=st.lists(st.none() | st.tuples(st.integers(0, 3), st.booleans()), max_size=10),
    first=st.integers(0, 3),
    count=st.integers(0, 10),
)
def test_marks_judge_an_entry_as_its_keys_would_or_not_at_all(messages, first, count):
    """A message is its key and whether it is a tombstone. None is a gap in the offsets."""
    present = {offset: one for offset, one in enumerate(messages) if one}
    newest = {}
    with closing(Marks(first, count)) as marks:
        for offset, (key, is_tombstone) in present.items():
            marks.note(offset, newest.get(key, -1), is_tombstone=is_tombstone)
            newest[key] = offset
        unknown = {offset for offset in newest.values() if present[offset][1]}
        unknown |= present.keys() - range(first, first + count)
        for begin in present:
            for end in range(begin + 1, len(messages) + 1):
                entry = [offset for offset in present if begin <= offset < end]
                stays = bytes(offset in newest.values() for offset in entry)
                expected = stays if unknown.isdisjoint(entry) else None
                assert marks.kept(begin, end, len(entry)) == expected
    with pytest.raises(ValueError):
        marks.kept(first, first + 1, 1)
