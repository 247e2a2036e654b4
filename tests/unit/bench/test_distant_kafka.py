"""Kafka's producers on the model of the distant bucket, where time is virtual."""

from functools import partial
from statistics import median

from woodpecker.bench.distant.distance import Distance
from woodpecker.bench.distant.kafka import steady_latencies
from woodpecker.bench.distant.model import run_model


def test_a_steady_load_is_acknowledged_within_two_puts():
    latencies = run_model(partial(steady_latencies, seconds=4, rate=200), Distance(put_ms=60))
    assert len(latencies) == 800
    assert 0.060 < median(latencies) <= 0.120
