"""The metric of the age of the store's last backup."""

from collections.abc import Iterator
from contextlib import suppress

from prometheus_client.core import GaugeMetricFamily
from prometheus_client.registry import Collector

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.errors import WoodpeckerError
from woodpecker.log.formats.records import LastBackup
from woodpecker.log.metadata.base import MetadataStore
from woodpecker.log.metadata.last_backup import load_last_backup
from woodpecker.observability.prometheus import PREFIX

AGE = "backup_age_seconds"
READ_MS = 60_000


class BackupCollector(Collector):
    """Answers scrapes from memory, so that they neither wait for the store nor cost requests."""

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        self._last: LastBackup | None = None

    async def watch(self, store: MetadataStore) -> None:
        """Read the record once a minute, until the task is cancelled."""
        while True:
            with suppress(WoodpeckerError):
                self._last = await load_last_backup(store)
            await self._runtime.sleep_ms(READ_MS)

    def collect(self) -> Iterator[GaugeMetricFamily]:
        """Yield the age, which has no value until the store's first backup."""
        age = GaugeMetricFamily(PREFIX + AGE, "time since the last successful backup began")
        if (last := self._last) is not None:
            age.add_metric([], last.age_s(self._runtime.now_us()))
        yield age
