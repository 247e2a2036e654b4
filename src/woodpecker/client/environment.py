"""The state that the drivers of one client share: ports, runtime, observer and notifications.

``app/client.py`` builds it. Nothing here picks an adapter.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from dataclasses import field
from typing import Protocol

from woodpecker.client.heartbeats import CallListener
from woodpecker.client.staleness import StalenessGuard
from woodpecker.client.written_index import WrittenIndexes
from woodpecker.core.ids import Kind
from woodpecker.core.manifest import Manifest, Segment
from woodpecker.lazy_dataclasses import dataclass
from woodpecker.metadata.catalog import Catalog
from woodpecker.metadata.history import History
from woodpecker.metadata.restores import refuse_unfinished_restore
from woodpecker.observability.base import Observer
from woodpecker.observability.levels import Levels
from woodpecker.runtime.runtime import Runtime
from woodpecker.runtime.senders import Senders
from woodpecker.segments.base import BlockSource, SegmentRef, SegmentStore
from woodpecker.segments.sealed import IndexedSource, SealedSource
from woodpecker.storage.base import ObjectStore


class Places(Protocol):
    """Finds the stores that a manifest names. ``storage`` is a URL of ``Manifest.storages``."""

    def objects(self, storage: str) -> ObjectStore:
        """The object store at ``storage`` ("": the store's own). Raises: InvalidRequest."""

    def segments(self, kind: Kind, storage: str) -> SegmentStore:
        """The store of segments of ``kind`` whose sealed objects go to ``storage``."""

    @property
    def default_kind(self) -> Kind:
        """The kind of new logs, which depends on the store's URL."""

    def check_kind(self, kind: Kind, storage: str) -> None:
        """Raises: InvalidRequest: segments of ``kind`` cannot be kept for ``storage`` here."""

    def next_kind(self, kind: Kind, storage: str) -> Kind:
        """Return the kind of the next segment of a log in mode ``kind``.

        It can differ from the mode if the store has moved to another disk.
        """

    async def admit(self, storage: str) -> str:
        """Check that a new storage is reachable and can fence. Return its URL without secrets."""


class Hub:
    """Wakes this process's readers and workers when a log's manifest or tail moves."""

    def __init__(self) -> None:
        self._events: dict[str, asyncio.Event] = {}
        self.dirty: set[str] = set()  # names of logs with something to seal, trim or collect
        self.has_work = asyncio.Event()
        self.readers: dict[str, int] = {}  # the number of open readers, by log id

    def moved(self, log_id: str) -> None:
        """Signal that the log's manifest has changed."""
        event = self._events.pop(log_id, None)
        if event is not None:
            event.set()

    def changed(self, log_id: str) -> asyncio.Event:
        """Return the event that the next ``moved`` sets. All waiters share it."""
        return self._events.setdefault(log_id, asyncio.Event())

    def count_reader(self, log_id: str, change: int) -> None:
        """Count a reader of the log that starts (+1) or ends (-1)."""
        count = self.readers.pop(log_id, 0) + change
        if count:
            self.readers[log_id] = count

    def work(self, name: str) -> None:
        """Tell the background worker that the log ``name`` needs work."""
        self.dirty.add(name)
        self.has_work.set()


@dataclass(slots=True, kw_only=True)
class Environment:
    """Shared by a client and all its handles."""

    url: str
    runtime: Runtime
    observer: Observer
    catalog: Catalog
    places: Places
    read_only: bool = False
    has_rights: bool = True  # False: sealed data is read through nodes, nothing is written
    # Whether long-lived objects get a class of their own in a storage of ``Manifest.storages``.
    has_storage_class: Callable[[str], bool] = lambda _: False
    default_sealing: str = "auto"  # "rewrite" while older versions may be using the store [L36]
    is_closed: bool = False
    is_known_whole: bool = False
    hub: Hub = field(default_factory=Hub)
    written: WrittenIndexes = field(default_factory=WrittenIndexes)
    levels: Levels = field(init=False)
    senders: Senders = field(init=False)
    standby_calls: CallListener = field(init=False)
    staleness: StalenessGuard = field(init=False)

    def __post_init__(self) -> None:
        self.staleness = self.catalog.guard = StalenessGuard(self)
        self.levels = Levels(self.observer)
        self.senders = Senders(self.runtime)
        self.standby_calls = CallListener(self.catalog, self.runtime)

    async def require_whole(self) -> None:
        """Refuse to write to a store whose restore has not finished [C229]. Raises: InvalidRequest."""
        if not self.is_known_whole:
            await refuse_unfinished_restore(self.catalog.store)
            self.is_known_whole = True

    def history(self, manifest: Manifest) -> History:
        """Return access to a log's pages and registers, which are in its first storage."""
        return History(self.places.objects(manifest.storages[0]), self.runtime)

    def store_of(self, manifest: Manifest, segment: Segment) -> SegmentStore:
        """Return the store that holds a segment's blocks."""
        return self.places.segments(segment.kind, manifest.storages[segment.storage])

    def objects_of(self, manifest: Manifest, segment: Segment) -> ObjectStore:
        """Return the store that holds, or will hold, a segment's sealed object."""
        return self.places.objects(manifest.storages[segment.storage])

    def source(self, manifest: Manifest, segment: Segment) -> BlockSource:
        """Return a reader for one segment, according to its state in the manifest."""
        ref = SegmentRef(log_id=manifest.log_id, segment=segment, name=manifest.name)
        if segment.sealed is not None:
            reader = IndexedSource if segment.is_indexed else SealedSource
            return reader(self.objects_of(manifest, segment), self.runtime, ref)
        return self.store_of(manifest, segment).source(ref)

    async def segments(
        self, manifest: Manifest, *, from_seq: int = 0, from_us: int = 0
    ) -> AsyncIterator[Segment]:
        """Kept segments that end at or above ``from_seq`` and ``from_us``, oldest first."""
        history = self.history(manifest)
        async for segment in history.segments(manifest, from_seq=from_seq, from_us=from_us):
            yield segment
