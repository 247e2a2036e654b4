"""Finds the stores that hold a log's manifest, pages and segments."""

from collections.abc import AsyncIterator
from dataclasses import replace
from typing import Protocol

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.prefetch import closing
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.errors import NotFound, Unavailable
from woodpecker.log.formats.block import Block
from woodpecker.log.integrity.sealed_objects import sealed_key
from woodpecker.log.metadata.catalog import Catalog
from woodpecker.log.metadata.history import History
from woodpecker.log.rules.ids import NO_BLOCK, Kind, State
from woodpecker.log.rules.manifest import Manifest, Sealed, Segment
from woodpecker.log.segments.base import BlockSource, SegmentRef, SegmentStore
from woodpecker.log.segments.sealed import IndexedSource, SealedSource
from woodpecker.log.storage.base import ObjectStore


class Adapters(Protocol):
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
    adapters: Adapters
    has_rights: bool = True  # False: sealed data is read through nodes, nothing is written

    def history(self, manifest: Manifest) -> History:
        """Return access to a log's pages and registers, which are in its first storage."""
        return History(self.adapters.objects(manifest.storages[0]), self.runtime)

    def store_of(self, manifest: Manifest, segment: Segment) -> SegmentStore:
        """Return the store that holds a segment's blocks."""
        return self.adapters.segments(segment.kind, manifest.storages[segment.storage])

    def objects_of(self, manifest: Manifest, segment: Segment) -> ObjectStore:
        """Return the store that holds, or will hold, a segment's sealed object."""
        return self.adapters.objects(manifest.storages[segment.storage])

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


async def written_ahead(env: Stores, manifest: Manifest, segment: Segment) -> Segment | None:
    """Return a CLOSED segment as if it were SEALED if its object already exists, or else None.

    A takeover has the object written when too few nodes can hold the blocks [L27]. It may then be
    the only copy, even before the segment is marked as sealed.

    Raises: Unavailable.
    """
    key = sealed_key(manifest, segment)
    found = await env.objects_of(manifest, segment).head(key)
    if found is None:
        return None
    sealed = Sealed(key=key, size=found.size, checksum="")  # readers check blocks and index
    return replace(segment, state=State.SEALED, sealed=sealed)


def any_copy(env: Stores, manifest: Manifest, segment: Segment) -> BlockSource:
    """Return a source for one pass over a segment, from its replicas or else from the upload."""
    if segment.kind is Kind.QUORUM and segment.state is State.CLOSED:
        return _CopiesOrUpload(env, manifest, segment)
    return env.source(manifest, segment)


class _CopiesOrUpload:
    """Asks the bucket only after the replicas, so that reading does not depend on it."""

    def __init__(self, env: Stores, manifest: Manifest, segment: Segment) -> None:
        self._env = env
        self._manifest = manifest
        self._segment = segment
        self._source = env.source(manifest, segment)

    async def _switch_to_upload(self) -> bool:
        if self._segment.sealed is not None:
            return False
        if (shown := await written_ahead(self._env, self._manifest, self._segment)) is None:
            return False
        await self._source.close()
        self._segment, self._source = shown, self._env.source(self._manifest, shown)
        return True

    async def blocks(self, seq: int) -> AsyncIterator[Block]:
        last = NO_BLOCK
        while True:
            try:
                async with closing(self._source.blocks(seq)) as blocks:
                    async for block in blocks:
                        if block.header.number > last:
                            last = block.header.number
                            yield block
            except NotFound, Unavailable:
                if not await self._switch_to_upload():
                    raise
            else:
                return

    async def seq_at(self, timestamp_us: int) -> int:
        try:
            return await self._source.seq_at(timestamp_us)
        except NotFound, Unavailable:
            if not await self._switch_to_upload():
                raise
        return await self._source.seq_at(timestamp_us)

    async def visible_end(self) -> int:
        return await self._source.visible_end()

    async def wait_visible(self, seq: int, timeout_ms: int) -> None:
        await self._source.wait_visible(seq, timeout_ms)

    async def check_rest(self) -> None:
        await self._source.check_rest()

    async def close(self) -> None:
        await self._source.close()
