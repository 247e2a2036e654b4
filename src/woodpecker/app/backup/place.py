"""A place for backups in an object store: its catalog, and verified reads of its chunks.

[C240] The catalog changes by creating its next version, which only one process can do. A change
counts once it has been read back from the newest version, and that version is a copy of the one
before. So a place needs no compare-and-swap, and the loss of one version loses nothing.
"""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from contextlib import suppress
from functools import partial

from woodpecker.app.backup.index import Backup, parse_index
from woodpecker.codec import backup_place as form
from woodpecker.codec.records import digest_of
from woodpecker.core.backup_catalog import Catalog, Chunk, Finished
from woodpecker.errors import (
    AlreadyExists,
    Corrupt,
    InvalidRequest,
    NotFound,
    OutcomeUnknown,
    Unavailable,
)
from woodpecker.lazy_dataclasses import dataclass
from woodpecker.runtime.retry import Backoff
from woodpecker.runtime.runtime import Runtime
from woodpecker.segments.prefetch import PrefetchLoad, in_order
from woodpecker.storage.base import Buffer, ObjectStore
from woodpecker.storage.creating import ensure_object

CHUNKS_AT_ONCE, CHUNKS_AHEAD_BYTES = 16, 64 << 20
CHANGE_TRIES = 24
PROBES = "probe/"
# A fresh file system has the first, and the Finder of macOS leaves the second.
_NO_STRANGERS = (PROBES, "lost+found/", ".DS_Store")

_log = logging.getLogger("woodpecker.backup")


@dataclass(frozen=True, slots=True, kw_only=True)
class Newest:
    """The newest version of the catalog. If that is damaged, ``catalog`` is from the one before."""

    number: int
    catalog: Catalog
    is_copy: bool
    damage: Corrupt | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Index:
    """What a backup holds, and by the name of each log the chunk with its recipe."""

    backup: Backup
    recipes: Mapping[str, Chunk]


class BackupRepository:
    """The objects in a place for backups. Every method can raise the errors of its object store."""

    def __init__(self, objects: ObjectStore, runtime: Runtime, url: str = "") -> None:
        self.objects = objects
        self.runtime = runtime
        self.url = url or objects.url
        self._has_warned = False

    async def exists(self) -> bool:
        """Whether this is a place. Raises: InvalidRequest: a newer version has made it."""
        try:
            data, _ = await self.objects.get(form.MARKER)
            form.check_marker(data, where=self._where(form.MARKER))
        except NotFound:
            # The catalog says the same, so a restore does not depend on the marker.
            return bool(await self.versions())
        except Corrupt as error:
            _log.warning("%s", error)
        return True

    async def prepare(self) -> None:
        """Make this a place if it is empty, and check that it is safe to write here.

        Raises: InvalidRequest: it holds something else, or ignores conditional writes.
        """
        is_new = not await self.exists()
        if is_new:
            await self._refuse_occupied()
        if fault := await self.objects.probe("create_if_absent"):
            raise InvalidRequest(f"{self.url} cannot hold backups: {fault}")
        if is_new:
            await ensure_object(self.objects, self.runtime, form.MARKER, form.encode_marker())

    async def _refuse_occupied(self) -> None:
        async for page in self.objects.list(""):
            if strangers := [info.key for info in page if not info.key.startswith(_NO_STRANGERS)]:
                if await self.exists():
                    return  # Another backup has just made the place.
                raise InvalidRequest(
                    f"{self.url} is not a place for backups and is not empty (it holds "
                    f"{strangers[0]!r}): use an empty directory or prefix"
                )

    async def versions(self) -> list[int]:
        """List the versions of the catalog, oldest first."""
        keys = [info.key async for page in self.objects.list(form.CATALOG) for info in page]
        return [number for key in keys if (number := form.parse_version_key(key))]

    async def newest(self) -> Newest:
        """Read the catalog. Raises: Corrupt."""
        number = max(await self.versions(), default=0)
        while True:
            # Some stores list new objects late.
            while await self.objects.head(form.version_key(number + 1)):
                number += 1
            found = await self._at(number)
            # This process may have been paused for so long that a pruning has deleted that version.
            listed = max(await self.versions(), default=0)
            if listed <= number:
                break
            number = listed
        if isinstance(found, Corrupt):
            raise found
        if found.damage is not None and not self._has_warned:
            self._has_warned = True
            _log.warning("%s; the version before it is used instead", found.damage)
        return found

    async def _at(self, number: int) -> Newest | Corrupt:
        if number == 0 and await self._has_data():
            where = self._where(form.CATALOG)
            return Corrupt(f"{where} is missing, so the backups cannot be found", where=where)
        try:
            found = await self._version(number)
        except Corrupt as damage:
            try:
                catalog = (await self._version(number - 1)).catalog
            except Corrupt as error:
                return Corrupt(f"{damage}; {error}", where=damage.where)
            return Newest(number=number, catalog=catalog, is_copy=False, damage=damage)
        return Newest(number=number, catalog=found.catalog, is_copy=found.is_copy)

    async def change(self, step: Callable[[Catalog], Catalog]) -> Catalog:
        """Apply a step that can be repeated, and return a catalog that includes it [C240].

        Raises: Unavailable: the step may or may not take effect. Corrupt.
        """
        backoff, reason = Backoff(self.runtime), "other processes keep changing it"
        for _ in range(CHANGE_TRIES):
            newest = await self.newest()
            wanted = step(newest.catalog)
            if wanted == newest.catalog and newest.is_copy:
                return wanted
            is_copy = wanted == newest.catalog and newest.damage is None
            data = form.encode_version(form.Version(catalog=wanted, is_copy=is_copy))
            try:
                with suppress(AlreadyExists):
                    await self.objects.create(form.version_key(newest.number + 1), data)
            except (OutcomeUnknown, Unavailable) as error:
                reason = str(error)
                await backoff.pause()
        raise Unavailable(f"the catalog of {self.url} cannot be written ({reason}): try again")

    async def find(self, name: str | None) -> Finished:
        """Return the finished backup of this name, or the newest. Raises: NotFound, Corrupt."""
        finished = (await self.newest()).catalog.finished
        if matching := [one for one in finished if name in (None, one.name)]:
            return matching[-1]
        if name is None:
            raise NotFound(f"{self.url} holds no finished backup")
        raise NotFound(
            f"{self.url} holds no finished backup {name!r}: `woodpecker backups list` shows all"
        )

    async def read(self, chunk: Chunk) -> Buffer:
        """Read and verify a chunk. Raises: Corrupt: it is missing or damaged."""
        where = self.where(chunk)
        data = await self._get(form.chunk_key(chunk))
        if (len(data), digest_of(data)) != (chunk.size, chunk.digest):
            raise Corrupt(f"{where} is damaged: it fails its checksum", where=where)
        return data

    def read_ahead(self, chunks: Iterable[Chunk]) -> AsyncIterator[Buffer]:
        """Yield the data of chunks in order, as ``read`` does. The caller closes the iterator."""
        loads = (PrefetchLoad(size_bytes=c.size, start=partial(self.read, c)) for c in chunks)
        return in_order(self.runtime, loads, max_loads=CHUNKS_AT_ONCE, max_bytes=CHUNKS_AHEAD_BYTES)

    async def index(self, backup: Finished) -> Index:
        """Read a backup's index. Raises: Corrupt."""
        data = await self.read(backup.index)
        contents, recipes = parse_index(bytes(data), self.where(backup.index))
        return Index(backup=contents, recipes=recipes)

    async def recipe(self, chunk: Chunk) -> list[form.Frame]:
        """Read the recipe of a log. Raises: Corrupt."""
        return form.decode_recipe(await self.read(chunk), where=self.where(chunk))

    def where(self, chunk: Chunk) -> str:
        """Name a chunk in messages."""
        return self._where(form.chunk_key(chunk))

    async def _has_data(self) -> bool:
        async for page in self.objects.list(form.DATA):
            if any(form.parse_chunk_key(info.key) for info in page):
                return True
        return False

    async def _version(self, number: int) -> form.Version:
        if number == 0:
            return form.Version(catalog=Catalog(), is_copy=True)
        key = form.version_key(number)
        return form.decode_version(await self._get(key), where=self._where(key))

    async def _get(self, key: str) -> Buffer:
        try:
            return (await self.objects.get(key))[0]
        except NotFound as error:
            raise Corrupt(f"{self._where(key)} is missing", where=self._where(key)) from error

    def _where(self, key: str) -> str:
        return f"{self.url}/{key}"
