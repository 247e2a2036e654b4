"""Remembers the slices that merging or compaction could not read."""

import logging
from collections.abc import Iterable

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.streaming.core.archive.records import Slice
from woodpecker.streaming.core.fold import Fold

_log = logging.getLogger("woodpecker.streaming")


class DamagedSlices:
    """The damaged slices of one log. Each is tried again after a while, as it may be restored."""

    def __init__(self, name: str, fold: Fold, runtime: Runtime, retry_ms: float) -> None:
        self._name = name
        self._fold = fold
        self._runtime = runtime
        self._retry_ms = retry_ms
        self._found: dict[
            tuple[int, int], tuple[int, float]
        ] = {}  # vcid and retry time, by location

    def add(self, vcid: int, location: tuple[int, int], error: object) -> None:
        """Note and log that a slice cannot be read, unless it is no longer listed."""
        if self._is_listed(vcid, location):
            self._found[location] = vcid, self._runtime.monotonic_ms() + self._retry_ms
            _log.error(
                "%s: channel %d is no longer compacted or merged across a damaged slice; see "
                "`woodpecker channel verify`: %s",
                self._name, vcid, error,
            )  # fmt: skip

    def has(self, slice_: Slice) -> bool:
        """Return whether a slice should be left alone for now."""
        found = self._found.get(slice_.location) if self._found else None
        return found is not None and self._runtime.monotonic_ms() < found[1]

    def any_of(self, slices: Iterable[Slice]) -> bool:
        """Return whether one of these slices should be left alone for now."""
        return bool(self._found) and any(map(self.has, slices))

    def has_any(self, vcid: int) -> bool:
        """Return whether a channel has a slice that will be tried again."""
        return any(own == vcid for own, _ in self._found.values())

    def count(self) -> int:
        """Return their number, after forgetting those that are gone or have not failed again."""
        oldest_ms = self._runtime.monotonic_ms() - self._retry_ms
        self._found = {
            location: (vcid, retry_ms)
            for location, (vcid, retry_ms) in self._found.items()
            if retry_ms > oldest_ms and self._is_listed(vcid, location)
        }
        return len(self._found)

    def _is_listed(self, vcid: int, location: tuple[int, int]) -> bool:
        return self._fold.archives.of(vcid).find((location,)) is not None
