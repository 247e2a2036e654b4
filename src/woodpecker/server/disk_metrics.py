"""The metrics of the file systems on which a process stores data."""

import shutil
import threading
from collections.abc import Iterator, Mapping
from contextlib import suppress

from prometheus_client.core import GaugeMetricFamily
from prometheus_client.registry import Collector

from woodpecker.app.store.urls import as_url
from woodpecker.base.runtime.thread_starts import try_to_start
from woodpecker.errors import InvalidRequest
from woodpecker.log.storage.url import parse_store_url
from woodpecker.observability.prometheus import PREFIX

USED, FREE = "disk_used_bytes", "disk_free_bytes"
WAIT_S = 1.0


class _Measurement(threading.Thread):
    """Measures one place in a thread of its own, because a mount may hang."""

    def __init__(self, location: str) -> None:
        super().__init__(name="woodpecker-disk-usage", daemon=True)
        self._path = location
        self.used_and_free: tuple[int, int] | None = None

    def run(self) -> None:
        with suppress(InvalidRequest, OSError):
            if (url := as_url(self._path)).lower().startswith("file:"):
                usage = shutil.disk_usage(parse_store_url(url.partition("?")[0]).path)
                self.used_and_free = usage.used, usage.free


class DiskCollector(Collector):
    """Asks the file systems at each scrape, and leaves out those that do not answer.

    Args:
        locations: the URLs or paths by their use, such as "store". Only directories are measured.
    """

    def __init__(self, locations: Mapping[str, str | None]) -> None:
        self._locations = locations
        self._lock = threading.Lock()
        self._latest: dict[str, _Measurement] = {}

    def collect(self) -> Iterator[GaugeMetricFamily]:
        """Yield the used and the free space of each directory that exists."""
        used = GaugeMetricFamily(PREFIX + USED, "used space of the file system", labels=("use",))
        free = GaugeMetricFamily(PREFIX + FREE, "space that can still be used", labels=("use",))
        for use, location in self._locations.items():
            if location and (found := self._measure(location)):
                used.add_metric([use], found[0])
                free.add_metric([use], found[1])
        yield used
        yield free

    def _measure(self, location: str) -> tuple[int, int] | None:
        with self._lock:
            latest = self._latest.get(location)
            if latest is None or not latest.is_alive():
                latest = self._latest[location] = _Measurement(location)
                if try_to_start(latest):
                    latest.join(WAIT_S)
            return latest.used_and_free
