"""Verifies that a storage added with ``log alter --storage`` really holds its logs' segments.

A wrong endpoint, an empty mount point or a recreated bucket reports that nothing is there, and a
takeover would then close a segment as empty. So each storage holds a marker for every store that
uses it (key ``stores/<store id>``), and its responses are not trusted until the marker has been
seen. A storage that predates markers gets one as soon as anything listed in the manifests is found
there.
"""

import asyncio
from collections.abc import AsyncIterable, AsyncIterator, Sequence
from pathlib import Path

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.errors import InvalidRequest, NotFound, WoodpeckerError
from woodpecker.log.formats import keys, records
from woodpecker.log.formats.records import StoreMarker
from woodpecker.log.metadata.catalog import Catalog
from woodpecker.log.metadata.history import History
from woodpecker.log.rules.ids import Kind
from woodpecker.log.rules.manifest import Manifest, Segment
from woodpecker.log.storage import creating
from woodpecker.log.storage.base import (
    Buffer,
    Feature,
    ObjectInfo,
    ObjectStore,
    Range,
    can_link,
    get_ranges,
    link_object,
    scrub_objects,
)
from woodpecker.log.storage.creating import ensure_object


class Claims:
    """Reads and writes a store's markers, and checks unmarked storages against the manifests.

    Args:
        main: the store's own object store, which holds the pages that list old segments.
    """

    def __init__(
        self, catalog: Catalog, main: ObjectStore, runtime: Runtime, store_id: str, *, writes: bool
    ) -> None:
        self._catalog = catalog
        self._main = main
        self._runtime = runtime
        self._store_id = store_id
        self._writes = writes

    async def is_marked(self, objects: ObjectStore) -> bool:
        """Return whether this store's marker is there.

        Raises: Unavailable, Corrupt, InvalidRequest.
        """
        key = keys.storage_marker(self._store_id)
        try:
            data, _ = await objects.get(key)
        except NotFound:
            return False
        marker = records.decode_store_marker(data, where=f"{objects.url}/{key}")
        return marker.store_id == self._store_id

    async def mark(self, objects: ObjectStore) -> None:
        """Write the marker, unless this client is read-only.

        Raises: OutcomeUnknown, Unavailable and the other errors of ``ObjectStore.create``.
        """
        if not self._writes:
            return
        value = records.encode_store_marker(StoreMarker(store_id=self._store_id))
        await ensure_object(objects, self._runtime, keys.storage_marker(self._store_id), value)

    async def check_unmarked(self, storage: str, objects: ObjectStore, *, begins: bool) -> bool:
        """Validate a storage that has no marker against what the manifests list there.

        Args:
            begins: a write is about to happen, so an open segment need not exist there yet.

        Returns: True if the storage is certainly ours, False if nothing of ours is expected there.

        Raises: InvalidRequest: expected data is missing, so this is a different storage.
        """
        missing = None
        async for manifest, segment in self._listed(storage):
            if await _holds(objects, manifest.log_id):
                return True
            if segment.end is not None or not begins:
                missing = missing or manifest.name
            elif missing is None:
                # The writer starts here. A client that looks elsewhere will find no marker.
                return True
        if missing is None:
            return False
        raise InvalidRequest(
            f"{objects.url} does not hold what log {missing!r} keeps there: another server, an empty disk or a new "
            "bucket is at that address. Check endpoint and mounts; if nothing was ever written there, `woodpecker "
            f"log alter {missing} --storage URL` confirms that the location is correct"
        )

    async def _listed(self, storage: str) -> AsyncIterator[tuple[Manifest, Segment]]:
        """Yield one segment of each log that has any in this storage, preferring a closed one."""
        for name in await self._catalog.names():
            manifest = (await self._catalog.load(name)).manifest
            if manifest is None or storage not in manifest.storages:
                continue
            index = manifest.storages.index(storage)
            history = History(self._main, self._runtime)
            async for segment in history.segments(manifest):
                is_there = segment.sealed is not None or segment.kind is Kind.OBJECT
                if segment.storage == index and is_there:
                    yield manifest, segment
                    break


async def _holds(objects: ObjectStore, log_id: str) -> bool:
    async for page in objects.list(keys.log_prefix(log_id)):
        if page:
            return True
    return False


class GuardedStore:
    """An ``ObjectStore`` that verifies an added storage before it passes on any request.

    ``is_known`` is True once the storage is verified, or if the caller has just marked it.
    """

    def __init__(
        self, inner: ObjectStore, storage: str, claims: Claims, *, is_known: bool = False
    ) -> None:
        self._inner = inner
        self._storage = storage
        self._claims = claims
        self.is_known = is_known
        self._checking = asyncio.Lock()

    @property
    def url(self) -> str:
        return self._inner.url

    async def create(self, key: str, data: Buffer, *, long_lived: bool = False) -> str:
        await self._check(begins=True)
        return await self._inner.create(key, data, long_lived=long_lived)

    async def create_checked(self, key: str, data: Buffer, *, long_lived: bool = False) -> bool:
        await self._check(begins=True)
        return await creating.create_checked(self._inner, key, data, long_lived=long_lived)

    async def scrub(self, prefix: str) -> None:
        await self._check()
        await scrub_objects(self._inner, prefix)

    async def checks_writes(self) -> bool:
        return await creating.checks_writes(self._inner)

    async def replace(self, key: str, data: Buffer, *, etag: str) -> str:
        await self._check()
        return await self._inner.replace(key, data, etag=etag)

    async def get(
        self, key: str, *, start: int = 0, length: int | None = None
    ) -> tuple[Buffer, ObjectInfo]:
        await self._check()
        return await self._inner.get(key, start=start, length=length)

    async def can_link(self) -> bool:
        return await can_link(self._inner)

    async def link(self, source: str, key: str) -> bool:
        await self._check(begins=True)
        return await link_object(self._inner, source, key)

    async def get_ranges(self, key: str, ranges: Sequence[Range]) -> Sequence[Buffer]:
        await self._check()
        return await get_ranges(self._inner, key, ranges)

    async def head(self, key: str) -> ObjectInfo | None:
        await self._check()
        return await self._inner.head(key)

    async def list(
        self, prefix: str, *, start_after: str = ""
    ) -> AsyncIterator[Sequence[ObjectInfo]]:
        await self._check()
        async for page in self._inner.list(prefix, start_after=start_after):
            yield page

    async def write_stream(self, key: str, parts: AsyncIterable[Buffer]) -> int:
        await self._check(begins=True)
        return await self._inner.write_stream(key, parts)

    async def delete(self, keys: Sequence[str]) -> None:
        await self._check()
        await self._inner.delete(keys)

    async def probe(self, feature: Feature) -> str | None:
        await self._check(begins=True)  # A probe precedes a write.
        return await self._inner.probe(feature)

    def local_path(self, key: str) -> Path | None:
        return self._inner.local_path(key) if self.is_known else None

    async def clock_ms(self) -> int | None:
        return await self._inner.clock_ms()

    async def close(self) -> None:
        await self._inner.close()

    async def _check(self, *, begins: bool = False) -> None:
        if self.is_known:
            return
        async with self._checking:
            if self.is_known or await self._claims.is_marked(self._inner):
                self.is_known = True
            elif await self._claims.check_unmarked(self._storage, self._inner, begins=begins):
                await self._mark(must=begins)
                self.is_known = True

    async def _mark(self, *, must: bool) -> None:
        try:
            await self._claims.mark(self._inner)
        except WoodpeckerError:
            # This client may have read access only, and the listed data has been found.
            if must:
                raise
