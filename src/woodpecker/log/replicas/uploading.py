"""Hashes a snapshot's files, and uploads the parts that its base lacks."""

import logging
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import NamedTuple

from woodpecker.base.runtime.prefetch import PrefetchLoad, closing, in_order
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.errors import Corrupt, InvalidRequest
from woodpecker.log.formats import snapshot_index as formats
from woodpecker.log.formats.records import digest_of
from woodpecker.log.replicas.local_files import Files
from woodpecker.log.replicas.part_store import Need, PartStore
from woodpecker.log.replicas.reading import StoredSnapshotReader
from woodpecker.log.replicas.window import WINDOW_BYTES, Window, off_loop
from woodpecker.log.rules import snapshot_parts as rules
from woodpecker.log.rules.snapshot_parts import (
    HASH_BYTES,
    OBJECT_BYTES,
    Contents,
    Index,
    IndexedFile,
    Pack,
    Packer,
    PartMap,
    Root,
    SnapshotObject,
    Span,
)
from woodpecker.log.rules.staleness import StaleMetadata

HASHED_AT_ONCE = 3
WRITES_AT_ONCE = WINDOW_BYTES // OBJECT_BYTES

_log = logging.getLogger("woodpecker.replica")


class Source(NamedTuple):
    """The files to upload.

    Attributes:
        known: the hashes of the files that need not be read to get them, by number.
        known_part_bytes: the size of the parts that those hashes are of.
        changed: returns the error for a file that has changed since it was saved.
    """

    data: Files
    folders: Sequence[bytes]
    files: Sequence[IndexedFile]
    known: Mapping[int, bytes]
    known_part_bytes: int
    changed: Callable[[int], Exception]


class Upload:
    """One try to store a snapshot. ``name_of`` gives the name of its nth object.

    Attributes:
        begun: the names of the objects that it may have stored.
    """

    def __init__(
        self, runtime: Runtime, store: PartStore, name_of: Callable[[int], str], source: Source
    ) -> None:
        self.begun: list[str] = []
        self.size_bytes = sum(file.size_bytes for file in source.files)
        self._runtime = runtime
        self._store = store
        self._name_of = name_of
        self._source = source
        self._stored: dict[int, SnapshotObject] = {}
        self._expected_bytes = self._begun_bytes = self._stored_bytes = 0

    async def store_parts(self, base: Contents | None) -> Index:
        """Store the parts that are new, and return the index."""
        source = self._source
        packer, parts = await self._prepare(base)
        loads = (
            PrefetchLoad(size_bytes=0, start=partial(self._hash, packer, parts, batch))
            for batch in rules.in_batches(parts.spans(OBJECT_BYTES))
        )
        batches = in_order(self._runtime, loads, max_loads=HASHED_AT_ONCE, max_bytes=WINDOW_BYTES)
        async with Window(self._runtime, WRITES_AT_ONCE) as window, closing(batches):
            async for batch in batches:
                for hashes, data in batch:
                    for pack in packer.add(hashes, data):
                        await window.start(partial(self._put, pack))
            for pack in packer.flush():
                await window.start(partial(self._put, pack))
        new = [self._stored[number] for number in range(len(self._stored))]
        index = partial(packer.index, source.folders, source.files, new)
        return await off_loop(index, parts.count * HASH_BYTES)

    async def store_index(self, index: Index) -> tuple[bytes, tuple[SnapshotObject, ...]]:
        """Store the index, and return the root and all objects that the snapshot needs."""
        data = await off_loop(partial(formats.encode_index, index), len(index.hashes))
        digest, first = await off_loop(partial(formats.hash_of, data), len(data)), len(self._stored)
        if len(data) <= formats.INLINE_BYTES:
            return formats.encode_root(Root(sha256=digest, inline=data)), index.objects
        async with Window(self._runtime, WRITES_AT_ONCE) as window:
            for number, at in enumerate(range(0, len(data), OBJECT_BYTES), first):
                await window.start(partial(self._put, Pack(number, [data[at : at + OBJECT_BYTES]])))
        own = tuple(self._stored[number] for number in range(first, len(self._stored)))
        return formats.encode_root(Root(sha256=digest, objects=own)), index.objects + own

    async def _prepare(self, base: Contents | None) -> tuple[Packer, PartMap]:
        index, usable = None, list[int]()
        if base is not None and base.form != "parts" and self.size_bytes > rules.LEAST_PART_BYTES:
            try:
                index, usable = await self._check_base(base)
            except StaleMetadata:
                raise
            except (Corrupt, InvalidRequest) as error:
                _log.warning("%s; so the next snapshot is uploaded in full", error)
        part_bytes = rules.part_bytes_for(self.size_bytes, index.part_bytes if index else 0)
        if index is None or index.part_bytes != part_bytes:
            index, usable = None, []
        reused_bytes = sum(index.objects[at].size_bytes for at in usable) if index else 0
        self._expected_bytes = self.size_bytes - reused_bytes
        work_bytes = len(index.hashes) if index else 0
        packer = await off_loop(partial(Packer, part_bytes, index, usable), work_bytes)
        return packer, PartMap(self._source.files, part_bytes)

    async def _check_base(self, base: Contents) -> tuple[Index, list[int]]:
        """Return the base's index, and the objects to build on [C1160]. Raises: Corrupt."""
        stored = StoredSnapshotReader(self._runtime, self._store, base, "an earlier snapshot")
        sizes = await self._store.sizes()
        for obj in base.objects:
            if sizes is not None and sizes.get(obj.name) != obj.size_bytes:
                raise stored.damaged(f"lacks a part: object {obj.name} is missing or too short")
        index = await stored.index()
        worthy = await off_loop(partial(rules.worth_building_on, index), len(index.hashes))
        due, usable = rules.due_for_check(worthy)
        await stored.check_all(index.objects[at] for at in due)
        return index, usable

    async def _hash(
        self, packer: Packer, parts: PartMap, batch: Sequence[Span]
    ) -> list[tuple[list[bytes], bytes]]:
        """Return the hashes of each span, and its bytes unless all its parts are stored."""
        source, skipped = self._source, {}
        for span in batch:
            if span.file in source.known and source.known_part_bytes == parts.part_bytes:
                start = span.offset // parts.part_bytes * HASH_BYTES
                end = start + parts.count_in(span.size_bytes) * HASH_BYTES
                known = source.known[span.file]
                hashes = [known[at : at + HASH_BYTES] for at in range(start, end, HASH_BYTES)]
                if packer.has_all(hashes):
                    skipped[span] = hashes

        def read(span: Span) -> tuple[list[bytes], bytes]:
            if span in skipped:
                return skipped[span], b""
            try:
                data = source.data.read(span.file, span.offset, span.size_bytes)
            except FileNotFoundError:
                data = b""
            if len(data) != span.size_bytes:
                raise source.changed(span.file)
            return formats.hashes_of(data, parts.part_bytes), data

        work_bytes = sum(span.size_bytes for span in batch if span not in skipped)
        return await off_loop(lambda: [read(span) for span in batch], work_bytes)

    async def _put(self, pack: Pack) -> None:
        def join() -> tuple[bytes, str]:
            data = b"".join(pack.pieces)
            pack.pieces.clear()
            return data, digest_of(data)

        data, digest = await off_loop(join, sum(map(len, pack.pieces)))
        self.begun.append(name := self._name_of(pack.number))
        self._begun_bytes += len(data)
        whole_bytes = max(self._expected_bytes, self._begun_bytes)
        await self._store.put(name, data, Need(whole_bytes - self._stored_bytes, whole_bytes))
        self._stored_bytes += len(data)
        self._stored[pack.number] = SnapshotObject(name=name, size_bytes=len(data), digest=digest)
