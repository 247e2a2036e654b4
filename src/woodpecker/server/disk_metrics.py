"""The metrics of the file systems on which a process stores data."""

from __future__ import annotations

import shutil
from collections.abc import Iterator, Mapping
from contextlib import suppress

from prometheus_client.core import GaugeMetricFamily
from prometheus_client.registry import Collector

from woodpecker.app.store.urls import as_url
from woodpecker.errors import InvalidRequest
from woodpecker.observability.prometheus import PREFIX
from woodpecker.storage.url import parse_store_url

USED, FREE = "disk_used_bytes", "disk_free_bytes"


class DiskCollector(Collector):
    """Asks the file systems at each scrape, in the thread of the scrape.

    Args:
        places: the URLs or paths by their use, such as "store". Only directories are measured.
    """

    def __init__(self, places: Mapping[str, str | None]) -> None:
        self._places = places

    def collect(self) -> Iterator[GaugeMetricFamily]:
        """Yield the used and the free space of each directory that exists."""
        used = GaugeMetricFamily(PREFIX + USED, "used space of the file system", labels=("use",))
        free = GaugeMetricFamily(PREFIX + FREE, "space that can still be used", labels=("use",))
        for use, place in self._places.items():
            with suppress(InvalidRequest, OSError):
                if place and (url := as_url(place)).lower().startswith("file:"):
                    usage = shutil.disk_usage(parse_store_url(url.partition("?")[0]).path)
                    used.add_metric([use], usage.used)
                    free.add_metric([use], usage.free)
        yield used
        yield free
