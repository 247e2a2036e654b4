"""Kafka's producers on the model of the distant bucket, where time is virtual."""

from functools import partial
from statistics import fmean, median

import pytest
from tests.kit.loads.kafka import flood_mb_s, steady_latencies

from woodpecker.base.host.memory import WINDOWS
from woodpecker.bench.distant.distance import Distance
from woodpecker.bench.distant.model import run_model


@pytest.mark.parametrize(
    ("sigma", "seconds"),
    # With jitter, a few dozen PUTs can all be slower than their median, so that case needs hundreds.
    [(0, 4), pytest.param(0.35, 30, marks=pytest.mark.deep)],
)
def test_a_steady_load_is_acknowledged_within_two_puts(sigma, seconds):
    load = partial(steady_latencies, seconds=seconds, rate=200)
    latencies = run_model(load, Distance(put_ms=60, sigma=sigma))
    assert len(latencies) == 200 * seconds
    assert 0.060 < median(latencies) <= 0.120
    assert fmean(latencies) <= 1.9 * 0.060


@pytest.mark.slow
def test_a_flood_fills_the_window_and_is_not_stopped_for_checkpoints(monkeypatch):
    monkeypatch.setattr(WINDOWS, "limit_bytes", 1 << 30)
    assert run_model(partial(flood_mb_s, seconds=2)) > 800
