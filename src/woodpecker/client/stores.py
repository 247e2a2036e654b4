"""Finds the stores that hold a log's manifest, pages and segments."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Protocol

from woodpecker.core.ids import Kind
from woodpecker.core.manifest import Manifest, Segment
from woodpecker.lazy_dataclasses import dataclass
from woodpecker.metadata.catalog import Catalog
from woodpecker.metadata.history import History
from woodpecker.runtime.runtime import Runtime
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


@dataclass(slots=True, kw_only=True)
class Stores:
    """The part of a client's ``Environment`` that reaches stored data."""

    url: str
    runtime: Runtime
    catalog: Catalog
    places: Places
    has_rights: bool = True  # False: sealed data is read through nodes, nothing is written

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
