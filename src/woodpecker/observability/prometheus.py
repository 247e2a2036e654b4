"""Observer for Prometheus.

Counters, gauges and histograms of ``names.py`` as ``woodpecker_*``; each event is counted in
``woodpecker_events_total{event=}``. Labels that a name does not declare are an error of ours.
"""

from collections.abc import Mapping
from contextlib import AbstractContextManager, nullcontext

import prometheus_client as client

from woodpecker.observability.base import Field
from woodpecker.observability.names import KNOWN_LABELS, Counter, Event, Gauge, Histogram, Span

PREFIX = "woodpecker_"
EVENTS = PREFIX + "events", "rare events by name"


class _Series[Metric: (client.Counter, client.Gauge, client.Histogram)]:
    """Metrics of one type by name and labels.

    Each is looked up once: the library takes several microseconds for it, and a block reports a dozen.
    """

    def __init__(self, metrics: Mapping[str, Metric]) -> None:
        self._metrics: Mapping[str, Metric] = metrics
        self._known: dict[tuple[str, ...], Metric] = {}

    def of(self, name: Counter | Gauge | Histogram, labels: Mapping[str, str]) -> Metric:
        """The metric, or its part with these labels."""
        key = (name, *labels, *labels.values())
        found = self._known.get(key)
        if found is None:
            metric = self._metrics[name]
            found = self._known[key] = metric.labels(**labels) if name.labels else metric
        return found


class PrometheusObserver:
    """Registers every metric at once; make one per registry."""

    def __init__(self, registry: client.CollectorRegistry = client.REGISTRY) -> None:
        self._counts = _Series(
            {
                name: client.Counter(PREFIX + name, name.meaning, name.labels, registry=registry)
                for name in Counter
            }
        )
        self._levels = _Series(
            {
                name: client.Gauge(PREFIX + name, name.meaning, name.labels, registry=registry)
                for name in Gauge
            }
        )
        self._spreads = _Series(
            {
                name: client.Histogram(
                    PREFIX + name,
                    name.meaning,
                    name.labels,
                    buckets=name.buckets,
                    registry=registry,
                )
                for name in Histogram
            }
        )
        self._events = client.Counter(*EVENTS, ("event",), registry=registry)
        for event in Event:
            self._events.labels(event=event.value)
        for name, values in KNOWN_LABELS.items():
            for value in values:
                self._counts.of(name, {name.labels[0]: value})

    def count(self, name: Counter, n: int = 1, **labels: str) -> None:
        """Add to ``woodpecker_<name>_total``."""
        self._counts.of(name, labels).inc(n)

    def gauge(self, name: Gauge, value: float, **labels: str) -> None:
        """Set ``woodpecker_<name>``."""
        self._levels.of(name, labels).set(value)

    def observe(self, name: Histogram, value: float, **labels: str) -> None:
        """Add to the buckets of ``woodpecker_<name>``."""
        self._spreads.of(name, labels).observe(value)

    def event(self, name: Event, **fields: Field) -> None:
        """Count it; its fields are not labels, they have too many values."""
        self._events.labels(event=name.value).inc()

    def span(self, name: Span, **fields: Field) -> AbstractContextManager[None]:
        """Prometheus has no spans."""
        return nullcontext()
