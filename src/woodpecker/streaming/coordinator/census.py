"""Knows how many channels there are and which are mirrors, without a pass for each question."""

from collections.abc import Iterator

from woodpecker.streaming.coordinator.catalog import ChannelCatalog
from woodpecker.streaming.core.mirror.source import source_of
from woodpecker.streaming.core.records import Life, VchannelRecord


class Census:
    """Reads the whole catalog at the first question, and then follows its changes."""

    def __init__(self, catalog: ChannelCatalog) -> None:
        self._catalog = catalog
        self._uncounted = set[str]()  # further partitions, and channels that are not active
        self._mirrors = set[str]()
        self._is_following = False

    def count(self) -> int | None:
        """Return the number of channels that a listing has, or None while they are loading."""
        if not self._catalog.is_loaded:
            return None
        self._follow()
        return len(self._catalog.channels) - len(self._uncounted)

    def mirrors(self, prefix: str, start_after: str) -> Iterator[VchannelRecord]:
        """Do the same as ``under`` of the loaded catalog, for mirrors alone."""
        self._follow()
        for name in sorted(self._mirrors):
            if name > start_after and name.startswith(prefix):
                yield self._catalog.channels[name]

    def _follow(self) -> None:
        if not self._is_following:
            self._is_following = True
            self._catalog.watchers.append(self._on_change)
            for record in self._catalog.channels.values():
                self._add(record)

    def _on_change(self, changed: VchannelRecord) -> None:
        self._uncounted.discard(changed.name)
        self._mirrors.discard(changed.name)
        if (record := self._catalog.channels.get(changed.name)) is not None:
            self._add(record)

    def _add(self, record: VchannelRecord) -> None:
        if record.topic or record.state is not Life.ACTIVE:
            self._uncounted.add(record.name)
        elif record.attributes and source_of(record.attributes) is not None:
            self._mirrors.add(record.name)
