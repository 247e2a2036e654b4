"""The window to a bucket, and how large a segment may grow."""

import pytest

from woodpecker.log.rules.manifest import Options
from woodpecker.log.rules.rolling import next_scale
from woodpecker.log.rules.window import REQUEST_BYTES, Window, after_request

MIB = 1 << 20


def voted(window, latencies_ms, *, size_bytes=REQUEST_BYTES, is_limit=True):
    for latency_ms in latencies_ms:
        window = after_request(
            window,
            latency_ms=latency_ms,
            size_bytes=size_bytes,
            slots_then=window.slots,
            is_limit=is_limit,
        )
    return window


NEW = Window(most_slots=64)
WIDE = voted(NEW, [150] * 100)


def test_only_large_requests_that_the_window_limits_widen_it():
    assert (WIDE.slots, WIDE.extra_bytes) == (64, 224 * MIB)
    assert voted(NEW, [150] * 100, is_limit=False).slots == 8
    assert voted(NEW, [150] * 100, size_bytes=1000).slots == 8


def test_it_narrows_when_requests_queue_or_it_is_not_used_but_not_for_stragglers():
    assert voted(WIDE, [700] * 112).slots == 8
    assert voted(WIDE, [150] * 300, is_limit=False).slots == 8
    assert voted(WIDE, [1500, *[150] * 9] * 20).slots == 64


def test_only_a_wide_window_spreads_its_puts_over_one_latency():
    wider = voted(Window(most_slots=96), [150] * 500)
    assert 96 * wider.gap_ms(REQUEST_BYTES) == pytest.approx(150, rel=0.01)
    assert voted(wider, [60_000]).gap_ms(REQUEST_BYTES) < 2
    assert wider.gap_ms(100) < 0.001
    assert WIDE.gap_ms(REQUEST_BYTES) == 0


def test_it_recovers_from_a_slow_link_and_from_a_longer_path():
    narrow = voted(WIDE, [9000] * 100)
    assert narrow.slots == 2
    assert voted(narrow, [150] * 100).slots == 64
    assert voted(voted(NEW, [10]), [150] * 300).slots == 64


@pytest.mark.parametrize(
    ("options", "mb_s", "has_facts", "expected"),
    [
        (Options(), 30, False, 1),
        (Options(), 100, False, 4),
        (Options(), 5000, False, 32),
        (Options(sealing="rewrite"), 5000, False, 16),
        (Options(), 5000, True, 4),
        (Options(segment_max_bytes=128 * MIB), 5000, False, 1),
        (Options(retention_bytes=1024 * MIB), 5000, False, 1),
        (Options(retention_bytes=8192 * MIB), 5000, False, 4),
    ],
)
def test_a_segment_grows_with_the_rate(options, mb_s, has_facts, expected):
    scale, size_bytes = 1, 0
    while size_bytes < scale * options.segment_max_bytes:
        size_bytes += REQUEST_BYTES
        age_ms = size_bytes / mb_s / 1000
        scale = next_scale(
            options, scale, size_bytes=size_bytes, age_ms=age_ms, has_facts=has_facts
        )
    assert scale == expected
