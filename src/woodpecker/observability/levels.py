"""Gauges that show the sum of what many parts of one client contribute."""

from collections.abc import Callable

from woodpecker.observability.base import Observer
from woodpecker.observability.names import Gauge
from woodpecker.observability.series import SeriesBinder, binder_of


class Level:
    """One series of a gauge. A part adds a function that returns its share, until the part ends.

    Attributes:
        is_sampled: whether the observer calls those functions itself, so that ``report`` is needless.
    """

    def __init__(self, binder: SeriesBinder, name: Gauge, labels: dict[str, str]) -> None:
        self._shares: dict[Callable[[], int], int] = {}  # as they were last reported
        self._sum = 0
        self._show = binder.gauge_of(name, **labels)
        self._show(0)
        self.is_sampled = binder.sample(name, self._sample, **labels)

    def add(self, share: Callable[[], int]) -> None:
        """Begin to count a share."""
        self._shares[share] = 0
        self.report(share)

    def report(self, share: Callable[[], int]) -> None:
        """Tell the observer the new sum, if this share has changed."""
        value = share()
        self._move(value - self._shares[share])
        self._shares[share] = value

    def remove(self, share: Callable[[], int]) -> None:
        """Stop counting a share."""
        self._move(-self._shares.pop(share))

    def _move(self, by: int) -> None:
        if by:
            self._sum += by
            self._show(self._sum)

    def _sample(self) -> int:
        return sum(share() for share in list(self._shares))


class Levels:
    """Holds the series of one client."""

    def __init__(self, observer: Observer) -> None:
        self._binder = binder_of(observer)
        self._levels: dict[tuple[object, ...], Level] = {}

    def of(self, name: Gauge, **labels: str) -> Level:
        """Return the series with these labels."""
        series = name, *labels.items()
        if series not in self._levels:
            self._levels[series] = Level(self._binder, name, labels)
        return self._levels[series]
