"""The key map and the rules of compaction."""

from contextlib import closing

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from woodpecker.server.memory import streaming_within
from woodpecker.streaming.core.archive import key_map
from woodpecker.streaming.core.archive.compaction import (
    NEVER,
    Due,
    is_due,
    may_drop_tombstone,
    most_keys,
    piece_weight,
    tables_bytes,
    to_map,
    tombstones_expired,
)
from woodpecker.streaming.core.archive.key_map import KeyMap
from woodpecker.streaming.core.archive.records import Slice
from woodpecker.streaming.core.memory import Line, Purpose, part_bytes
from woodpecker.streaming.settings import DEFAULTS


@settings(max_examples=50, deadline=None)
@given(st.lists(st.binary(max_size=1), max_size=60), st.integers(1, 20))
def test_the_key_map_is_a_dictionary_of_limited_size(keys, max_keys):
    expected = {}
    with closing(KeyMap(max_keys, b"salt")) as found:
        for offset, key in enumerate(keys):
            has_room = key in expected or len(expected) < max_keys
            assert found.put(key, offset) == (expected.get(key, -1) if has_room else None)
            if has_room:
                expected[key] = offset
        assert [found.get(key) for key in keys] == [expected.get(key, -1) for key in keys]


GIGABYTE = Slice(0, 0, 10**9, *[0] * 9, messages=5_000_000, content_bytes=10**9)


@pytest.mark.parametrize("mib", [512, 1024, 2048, 65536])
def test_compacting_a_joined_slice_leaves_memory_for_merging(mib):
    fitted = streaming_within(DEFAULTS, mib << 20, 3, has_journal=True)
    line = Line(part_bytes(fitted.budget_bytes, Purpose.TIDYING))
    slices_bytes = 2 * fitted.archive_object_bytes
    keys = most_keys(line.limit_bytes, slices_bytes)
    line.held_bytes = tables_bytes(keys) + slices_bytes
    assert keys > 200_000
    assert line.admits(line.limit_bytes)
    assert piece_weight(GIGABYTE, fitted.archive_built_bytes) < 1.1 * fitted.archive_built_bytes


@pytest.mark.parametrize(("clean", "mapped"), [(0, 5), (30, 30), (90, 10)])
def test_a_long_backlog_is_mapped_in_portions(clean, mapped):
    slices = (GIGABYTE,) * 100
    assert len(list(to_map(Due(slices[clean:], slices)))) == mapped


def test_the_largest_key_map_takes_128_mib():
    assert (DEFAULTS.compaction_max_keys / key_map.LOAD + 1) * key_map.SLOT_BYTES <= 128 << 20


@pytest.mark.parametrize(
    ("dirty_bytes", "age_ms", "ratio", "expected"),
    [(99, 0, 0.5, False), (100, 0, 0.5, True), (1, 60, 0.5, True), (0, 60, 0, False)],
)
def test_compaction_is_due_by_ratio_or_by_lag(dirty_bytes, age_ms, ratio, expected):
    sizes = {"clean_bytes": 100, "dirty_bytes": dirty_bytes}
    assert is_due(**sizes, dirty_age_ms=age_ms, dirty_ratio=ratio, max_lag_ms=60) is expected


def test_a_tombstone_goes_only_when_it_is_clean_expired_and_hides_nothing():
    assert not tombstones_expired(NEVER, now_ms=10**12, delete_retention_ms=0)
    assert not tombstones_expired(100, now_ms=149, delete_retention_ms=50)
    assert tombstones_expired(100, now_ms=150, delete_retention_ms=50)
    assert may_drop_tombstone(4, clean_to=5, has_expired=True, follows_unreadable=False)
    assert not may_drop_tombstone(5, clean_to=5, has_expired=True, follows_unreadable=False)
    assert not may_drop_tombstone(4, clean_to=5, has_expired=False, follows_unreadable=False)
    assert not may_drop_tombstone(4, clean_to=5, has_expired=True, follows_unreadable=True)
