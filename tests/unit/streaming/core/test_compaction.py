"""The key map and the rules of compaction."""

from contextlib import closing

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from woodpecker.streaming.core.archive import key_map
from woodpecker.streaming.core.archive.compaction import (
    NEVER,
    is_due,
    may_drop_tombstone,
    tombstones_expired,
)
from woodpecker.streaming.core.archive.key_map import KeyMap
from woodpecker.streaming.settings import DEFAULTS


@settings(max_examples=50, deadline=None)
@given(st.lists(st.binary(max_size=1), max_size=60), st.integers(1, 20))
def test_the_key_map_is_a_dictionary_of_limited_size(keys, max_keys):
    expected = {}
    with closing(KeyMap(max_keys, b"salt")) as found:
        for offset, key in enumerate(keys):
            has_room = key in expected or len(expected) < max_keys
            assert found.put(key, offset) == has_room
            if has_room:
                expected[key] = offset
        assert [found.get(key) for key in keys] == [expected.get(key, -1) for key in keys]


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
