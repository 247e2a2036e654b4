"""How ``bench lasting`` judges a run."""

import pytest

from woodpecker.bench.lasting.samples import (
    Sample,
    failures,
    is_warm,
    last_third_figures,
    merging_failures,
    returned_s,
    size_failures,
)


def a_run(mb_s=lambda _: 60, debt_mb=lambda _: 100, errors=0):
    samples, sent = [], 0
    for second in range(181):
        sent += mb_s(second) * 1e6
        counts = {"acknowledged": sent, "debt": debt_mb(second) * 1e6, "errors": errors}
        counts |= {"cpu": second * 0.6, "merge_debt": sent}
        samples.append(Sample(at_s=second, counts=counts, latencies=[9 if second <= 120 else 0.2]))
    return samples


@pytest.mark.parametrize(
    ("offered", "run", "expected"),
    [
        (60, {}, []),
        (0.002, {"mb_s": lambda _: 0.002, "debt_mb": lambda s: s * 0.002}, []),
        (60, {"debt_mb": lambda s: (s - 1) % 60 * 60}, []),
        (60, {"debt_mb": lambda s: min(s, 100) * 60}, []),
        (60, {"debt_mb": lambda s: s * 4}, ["the debt still grew by 4.0 MB/s"]),
        (60, {"mb_s": lambda s: 70 if s < 120 else 50}, ["the rate was 50.0 instead of 60 MB/s"]),
        (60, {"errors": 2}, ["the clients had 2 errors"]),
        (0, {"mb_s": lambda s: 200 if s < 90 else 80}, []),
        (
            0,
            {"mb_s": lambda s: 9 if s <= 150 else 6},
            ["the rate still dropped, from 9.0 to 6.0 MB/s"],
        ),
        (0, {"mb_s": lambda s: s < 100}, ["nothing was acknowledged in the last third"]),
    ],
)
def test_a_run_fails_if_its_rate_drops_or_its_debt_keeps_growing(offered, run, expected):
    assert failures(a_run(**run), offered) == expected


@pytest.mark.parametrize(
    ("unsettled", "debt_mb", "expected"),
    [
        (lambda s: 500 + s % 30, lambda s: s % 30 * 20, []),
        (lambda s: s, lambda _: 0, ["the unsettled slices still grew, from 120 to 180"]),
        (lambda _: 500, lambda s: s, ["the merge debt no longer fell below 120 MB"]),
        (lambda _: 0, lambda _: 0, ["the server reported no unsettled slices"]),
    ],
)
def test_merging_fails_unless_it_levels_off(unsettled, debt_mb, expected):
    samples = [
        Sample(at_s=s, counts={"unsettled": unsettled(s), "merge_debt": debt_mb(s) * 1e6})
        for s in range(181)
    ]
    assert merging_failures(samples) == expected


def test_the_figures_cover_the_last_third_and_only_what_the_server_reports():
    figures = last_third_figures(a_run())
    assert (figures["p99_ms"], figures["cpu_s_per_gb"]) == pytest.approx((200, 10))
    assert "merge_debt_mb" in figures
    assert "slowed" not in figures


@pytest.mark.parametrize("offered", [60, 0])
def test_a_run_fails_if_its_consumer_falls_behind(offered):
    samples = [
        Sample(at_s=s, counts={"acknowledged": s * 60e6, "followed": s * 40e6, "errors": 0})
        for s in range(181)
    ]
    assert failures(samples, offered) == ["the consumer received only 40.0 MB/s"]


@pytest.mark.parametrize(
    ("seconds", "stored_mb", "expected"),
    [
        (1800, lambda s: 1000 + s % 90 * 60, []),
        (1800, lambda s: s, ["the store still grew, from 900 to 1,500 MB"]),
        (180, lambda s: s, []),
    ],
)
def test_a_limited_store_must_level_off_in_a_long_run(seconds, stored_mb, expected):
    samples = [
        Sample(at_s=s, counts={"acknowledged": s * 60e6, "stored": stored_mb(s) * 1e6, "memory": 1})
        for s in range(seconds + 1)
    ]
    assert size_failures(samples, 10**9) == expected


@pytest.mark.parametrize(("gained_mb_s", "expected"), [(60, 19), (1, None)])
def test_a_paused_consumer_has_returned_once_it_lacks_only_a_second(gained_mb_s, expected):
    def behind_mb(second):
        return max(0, min((second - 30) * 60, 1200 - (second - 50) * gained_mb_s))

    samples = [
        Sample(at_s=s, counts={"acknowledged": s * 60e6, "behind": behind_mb(s) * 1e6})
        for s in range(181)
    ]
    assert returned_s(samples, 50) == expected


@pytest.mark.parametrize("unit", ["messages", "commits", "transactions"])
@pytest.mark.parametrize(
    ("rates", "expected"),
    [
        ([100, 100, 100], False),
        ([100, 100, 100, 100], True),
        ([10, 50, 100, 100], False),
        ([10, 50, 100, 100, 104, 102], True),
        ([100, 104, 108, 112], False),
        ([100, 100, 80, 70], True),
        ([0, 0, 0, 0], False),
    ],
)
def test_a_warm_up_lasts_until_the_rate_no_longer_rises(unit, rates, expected):
    steps = range(len(rates) + 1)
    assert is_warm([Sample(at_s=n, counts={unit: sum(rates[:n])}) for n in steps]) == expected
