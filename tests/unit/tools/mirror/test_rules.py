"""The mirror's decisions about what only a real Kafka sends."""

import pytest

from woodpecker.errors import InvalidRequest
from woodpecker.kafka.wire.topics_api import SettingResponse
from woodpecker.streaming.codec.kafka_records import BATCH_MAX_BYTES, CONTROL, HEAD, TRANSACTIONAL
from woodpecker.tools.mirror.core.batches import pick_committed
from woodpecker.tools.mirror.core.completeness import Freshness, Watch
from woodpecker.tools.mirror.core.rules import (
    Comparison,
    copy_problem,
    identity_problem,
    slow_first_copy,
)
from woodpecker.tools.mirror.core.settings import copied_settings


def raw(offset, *, flags=0, producer=-1, count=1, span=1, magic=2, size=0):
    fields = (offset, 49 + size, 7, magic, 0, flags, span - 1, 0, 0, producer, 0, 0, count)
    return HEAD.pack(*fields) + bytes(size)


def test_an_abort_hides_only_that_transaction_of_that_producer():
    data, marker = TRANSACTIONAL, TRANSACTIONAL | CONTROL
    log = [(data, 1), (marker, 1), (data, 1), (data, 2), (0, -1), (data, 1), (marker, 1), (data, 1)]
    batches = [raw(at, flags=flags, producer=who) for at, (flags, who) in enumerate(log)]
    for first in range(len(log)):
        aborts = [(2, 1)] if first <= 6 else []
        picked = pick_committed(b"".join(batches[first:]), first, aborts)
        assert picked.batches == [batches[at] for at in (0, 3, 4, 7) if at >= first]
        assert (picked.end, picked.leader_epoch, picked.has_holes) == (8, 7, False)


def test_an_emptied_batch_is_a_hole_and_a_cut_one_is_left_for_the_next_fetch():
    for size in range(70):
        picked = pick_committed(raw(0, count=0, span=5) + raw(5, size=9)[:size], 0, [])
        assert (picked.batches, picked.end, picked.has_holes) == ([], 5, True)


@pytest.mark.parametrize(
    ("shape", "reason"),
    [({"magic": 1}, "before Kafka"), ({"size": BATCH_MAX_BYTES}, "the limit is")],
)
def test_a_batch_that_cannot_be_stored_is_refused_with_its_offset(shape, reason):
    with pytest.raises(InvalidRequest, match=f"offset 12 .*{reason}"):
        pick_committed(raw(12, **shape), 12, [])


@pytest.mark.parametrize(
    ("end", "epoch_end", "is_truncated"),
    [
        (20, (3, 10), False),
        (20, (-1, -1), False),
        (9, (-1, -1), True),
        (20, (3, 9), True),
        (20, (2, 15), True),
    ],
)
def test_a_truncation_is_found_even_after_the_source_has_grown_again(end, epoch_end, is_truncated):
    found = Comparison(start=0, stable=end, end=end, copied=10, epoch=3, epoch_end=epoch_end)
    assert ("truncated" in copy_problem(found, allow_gaps=True)) == is_truncated


def test_a_source_may_gain_topic_ids_but_must_stay_the_same_cluster():
    assert not identity_problem("one/", "one/ab")
    assert "cluster two" in identity_problem("one/", "two/")


def test_a_steady_load_keeps_a_copy_complete_but_a_growing_lag_does_not():
    steady = falling = Freshness()
    for now in range(100):
        steady = steady.after_fetch(10 * now, 10 * now + 15, now)
        falling = falling.after_fetch(now, 1_000, now)
    assert (steady.complete_ms, falling.complete_ms) == (96, 0)


def test_settings_vouch_for_a_hole_only_while_they_are_watched():
    watch, first = Watch(500_000, since_ms=10, read_ms=10), Freshness(began_ms=10)
    assert not watch.may_hide_tombstone(first, 20)
    assert watch.may_hide_tombstone(Freshness(complete_ms=19), 20)
    assert watch.may_hide_tombstone(first, 200_000)
    assert watch.after_reading(500_000, 200_000).may_hide_tombstone(first, 200_000)
    assert not watch.after_reading(500_000, 30).has_misled(watch, hole_ms=20)
    assert watch.after_reading(1, 30).has_misled(watch, hole_ms=20)


def test_the_holes_of_markers_are_no_alarm_in_a_topic_that_was_never_compacted():
    plain = Watch(None, since_ms=10, read_ms=10, skips_markers=True)
    assert not plain.may_hide_tombstone(Freshness(), 20)
    assert plain.after_reading(5, 11).after_reading(None, 12).may_hide_tombstone(Freshness(), 20)


def test_only_a_large_topic_with_short_lived_tombstones_is_warned_of():
    assert "raise delete.retention.ms" in slow_first_copy("t", 100, 120_000).remedy
    assert not any(slow_first_copy("t", *one) for one in ((None, 10**9), (86_400_000, 120_000)))


def test_inherited_settings_are_copied_if_they_have_an_effect():
    inherited = {
        "retention.ms": "5",
        "segment.ms": "6",
        "vendor.x": "y",
        "message.timestamp.difference.max.ms": "7",
    }
    found = copied_settings(
        SettingResponse(name=name, value=value, config_source=4)
        for name, value in inherited.items()
    )
    assert found.values == {
        "retention.ms": "5",
        "message.timestamp.after.max.ms": "7",
        "message.timestamp.before.max.ms": "7",
    }
    assert not found.remarks


def test_an_invalid_value_of_a_harmless_setting_is_left_out():
    found = copied_settings([SettingResponse(name="segment.ms", value="-1", config_source=1)])
    assert not found.values
    assert "segment.ms=-1 is not copied" in found.remarks[0]
