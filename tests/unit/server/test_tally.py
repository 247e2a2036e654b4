"""A server's own counting shows what Prometheus' library would show."""

from __future__ import annotations

import pytest
from prometheus_client import CollectorRegistry, generate_latest

from woodpecker.observability.names import Counter, Event, Gauge, Histogram
from woodpecker.observability.prometheus import PrometheusObserver
from woodpecker.server.tally import Tally


def lines_of(registry):
    lines = generate_latest(registry).decode().splitlines()
    return sorted(line.rpartition(" ")[0] if "_created" in line else line for line in lines)


@pytest.mark.parametrize("values", [(), (0, 1, 1, 512, 513, 10**12)])
def test_both_show_the_same_page(values):
    ours, theirs, tally = CollectorRegistry(), CollectorRegistry(), Tally("test", 0)
    ours.register(tally)
    for observer in (tally, PrometheusObserver(theirs)):
        tells = {Counter: observer.count, Gauge: observer.gauge, Histogram: observer.observe}
        for value in values:
            observer.event(Event.SEGMENT_SEALED, log="a")
            for name in (*Counter, *Gauge, *Histogram):
                tells[type(name)](name, value, **{one: f"{one}{value % 2}" for one in name.labels})
    assert lines_of(ours) == lines_of(theirs)
