"""Kafka's producers on the model of the distant bucket, where time is virtual."""

from functools import partial
from statistics import median

import pytest

from woodpecker.bench.distant.distance import Distance
from woodpecker.bench.distant.kafka import flood_mb_s, steady_latencies
from woodpecker.bench.distant.model import run_model
from woodpecker.host.memory import WINDOWS


def test_a_steady_load_is_acknowledged_within_two_puts():
    latencies = run_model(partial(steady_latencies, seconds=4, rate=200), Distance(put_ms=60))
    assert len(latencies) == 800
    assert 0.060 < median(latencies) <= 0.120


@pytest.mark.deep
def test_a_flood_fills_the_window_and_is_not_stopped_for_checkpoints(monkeypatch):
    monkeypatch.setattr(WINDOWS, "limit_bytes", 1 << 30)
    assert run_model(partial(flood_mb_s, seconds=2)) > 800
