"""Binds a metric to its labels once, for the few series that are reported with every block."""

from collections.abc import Callable, Sequence

from woodpecker.observability.base import Observer
from woodpecker.observability.names import Counter, Gauge, Histogram

Add = Callable[[int], object]
Show = Callable[[float], object]
Observe = Callable[[Sequence[float]], object]


class SeriesBinder:
    """Binds the series of any observer. An observer that can do better inherits from this class."""

    def __init__(self, observer: Observer) -> None:
        self._observer = observer

    def counter_of(self, name: Counter, **labels: str) -> Add:
        """Return a function that adds to one series of a counter."""
        return lambda n: self._observer.count(name, n, **labels)

    def gauge_of(self, name: Gauge, **labels: str) -> Show:
        """Return a function that sets one series of a gauge."""
        return lambda value: self._observer.gauge(name, value, **labels)

    def sample(self, name: Gauge, read: Callable[[], float], **labels: str) -> bool:
        """Let the observer read a gauge when it needs it, from any thread. False means it cannot."""
        del name, read, labels
        return False

    def defer(self, tell: Callable[[], None]) -> Callable[[], None] | None:
        """Let the observer call ``tell`` before it shows its series, from any thread.

        Returns: the function that ends this, or None if the observer must be told at once.
        """
        del tell
        return None

    def histogram_of(self, name: Histogram, **labels: str) -> Observe:
        """Return a function that adds observations to one series of a histogram."""

        def observe(values: Sequence[float]) -> None:
            for value in values:
                self._observer.observe(name, value, **labels)

        return observe


def binder_of(observer: Observer) -> SeriesBinder:
    """Return the cheapest way to report to an observer."""
    return observer if isinstance(observer, SeriesBinder) else SeriesBinder(observer)
