"""Logs a server's events and counts its metrics cheaply."""

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Callable, Sequence
from functools import partial
from itertools import repeat
from operator import add
from typing import Any

from prometheus_client import Metric
from prometheus_client.registry import Collector
from prometheus_client.utils import INF, floatToGoString

from woodpecker.log.rules.costs import price_of
from woodpecker.observability.base import Field
from woodpecker.observability.logging import LoggingObserver
from woodpecker.observability.names import KNOWN_LABELS, Counter, Event, Gauge, Histogram
from woodpecker.observability.prometheus import EVENTS, PREFIX
from woodpecker.observability.series import Add, Observe, SeriesBinder, Show

Series = tuple[Any, ...]  # a name, then its labels as pairs


class _Spread:
    """One histogram series. ``counts`` has the number of values up to each bound."""

    __slots__ = ("bounds", "counts", "total")

    def __init__(self, name: Histogram) -> None:
        self.bounds = (*name.buckets, INF)
        self.counts = [0] * len(self.bounds)
        self.total = 0.0

    def add(self, values: Sequence[float]) -> None:
        new = map(bisect_right, repeat(sorted(values)), self.bounds)
        self.counts = [*map(add, self.counts, new, strict=False)]
        self.total += sum(values)


class Tally(LoggingObserver, SeriesBinder, Collector):
    """An observer that logs events and keeps metrics as plain numbers until Prometheus asks.

    It exposes the same series as ``PrometheusObserver``. That class is slower: each block reports a
    dozen numbers, and the Prometheus library takes seven calls and a lock for each.

    The event loop does the counting, and any thread may collect. ``created_s`` is a Unix time.
    """

    def __init__(self, area: str, created_s: float) -> None:
        super().__init__(area)
        self._created_s = created_s
        self._numbers: defaultdict[Series, float] = defaultdict(float)
        self._numbers.update({(name,): 0.0 for name in (*Counter, *Gauge) if not name.labels})
        for name, values in KNOWN_LABELS.items():
            self._numbers.update({(name, (name.labels[0], value)): 0.0 for value in values})
        self._spreads: dict[Series, _Spread] = {
            (name,): _Spread(name) for name in Histogram if not name.labels
        }
        self._sampled: dict[Series, Callable[[], float]] = {}
        self._deferred: set[Callable[[], None]] = set()
        self._events = dict.fromkeys(Event, 0)
        self._last_corrupt: dict[str, Field] | None = None

    def count(self, name: Counter, n: int = 1, **labels: str) -> None:
        """Add to a counter."""
        self._numbers[name, *labels.items()] += n

    def gauge(self, name: Gauge, value: float, **labels: str) -> None:
        """Set a gauge."""
        self._numbers[name, *labels.items()] = value

    def observe(self, name: Histogram, value: float, **labels: str) -> None:
        """Add to a histogram."""
        self.histogram_of(name, **labels)([value])

    def counter_of(self, name: Counter, **labels: str) -> Add:
        """See ``SeriesBinder``."""
        numbers, series = self._numbers, (name, *labels.items())

        def count(n: int) -> None:
            numbers[series] += n

        return count

    def gauge_of(self, name: Gauge, **labels: str) -> Show:
        """See ``SeriesBinder``."""
        return partial(self._numbers.__setitem__, (name, *labels.items()))

    def sample(self, name: Gauge, read: Callable[[], float], **labels: str) -> bool:
        """See ``SeriesBinder``. A later function for the same series replaces the earlier one."""
        self._sampled[name, *labels.items()] = read
        return True

    def defer(self, tell: Callable[[], None]) -> Callable[[], None]:
        """See ``SeriesBinder``."""
        self._deferred.add(tell)
        return partial(self._deferred.discard, tell)

    def histogram_of(self, name: Histogram, **labels: str) -> Observe:
        """See ``SeriesBinder``."""
        series = name, *labels.items()
        return (self._spreads.get(series) or self._spreads.setdefault(series, _Spread(name))).add

    def event(self, name: Event, **fields: Field) -> None:
        """Log it, and count it."""
        self._events[name] += 1
        if name is Event.CORRUPT:
            # A consumer may ask for the same damaged bytes many times a second.
            if fields == self._last_corrupt:
                return
            self._last_corrupt = fields
        super().event(name, **fields)

    def spent(self) -> float:
        """Return what all requests to the object store have cost, in dollars at S3's prices."""
        return sum(
            count * price_of(dict(labels)["op"])
            for (name, *labels), count in self._numbers.copy().items()
            if name is Counter.STORE_REQUESTS
        )

    def collect(self) -> list[Metric]:
        """All families as they are now."""
        for tell in self._deferred.copy():
            tell()
        families = {
            name: Metric(PREFIX + name, name.meaning, kind.__name__.lower())
            for kind in (Counter, Gauge, Histogram)
            for name in kind
        }
        sampled = {series: read() for series, read in self._sampled.copy().items()}
        for (name, *labels), value in (self._numbers.copy() | sampled).items():
            suffix = "_total" if isinstance(name, Counter) else ""
            families[name].add_sample(PREFIX + name + suffix, _texts(labels), value)
        for (name, *labels), spread in self._spreads.copy().items():
            _add_spread(families[name], _texts(labels), spread)
        events = Metric(*EVENTS, "counter")
        for event, count in self._events.copy().items():
            events.add_sample(f"{events.name}_total", {"event": event.value}, count)
        return [self._with_created(family) for family in (*families.values(), events)]

    def _with_created(self, family: Metric) -> Metric:
        sums = (f"{family.name}_total", f"{family.name}_sum")
        for sample in [other for other in family.samples if other.name in sums]:
            family.add_sample(f"{family.name}_created", sample.labels, self._created_s)
        return family


def _texts(labels: list[tuple[str, object]]) -> dict[str, str]:
    return {label: str(value) for label, value in labels}


def _add_spread(family: Metric, labels: dict[str, str], spread: _Spread) -> None:
    counts = spread.counts
    for bound, count in zip(spread.bounds, counts, strict=True):
        text = floatToGoString(bound)  # type: ignore[no-untyped-call]  # it has no types
        family.add_sample(f"{family.name}_bucket", labels | {"le": text}, count)
    family.add_sample(f"{family.name}_count", labels, counts[-1])
    family.add_sample(f"{family.name}_sum", labels, spread.total)
