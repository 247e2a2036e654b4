"""A place for backups in an object store: its catalog, and verified reads of its chunks.

[C240] The catalog changes by creating its next version, which only one process can do. A change
counts once it has been read back from the newest version, and that version is a copy of the one
before. So a place needs no compare-and-swap, and the loss of one version loses nothing. If more
is lost, the catalog is rebuilt from the backups' indexes.
"""

import logging
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import groupby

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.prefetch import PrefetchLoad, closing, in_order
from woodpecker.base.runtime.retry import Backoff
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.waves import in_pool
from woodpecker.errors import (
    AlreadyExists,
    Corrupt,
    InvalidRequest,
    NotFound,
    OutcomeUnknown,
    Unavailable,
    Unconfirmed,
    WoodpeckerError,
)
from woodpecker.log.formats.checksum import Checksum
from woodpecker.log.formats.records import digest_of
from woodpecker.log.integrity.large_objects import in_parts, is_large
from woodpecker.log.rules.store_errors import is_disk_full
from woodpecker.log.storage.base import Buffer, ObjectStore
from woodpecker.log.storage.creating import ensure_object
from woodpecker.tools.backup.core import catalog as rules
from woodpecker.tools.backup.core import place_format as form
from woodpecker.tools.backup.core.catalog import Catalog, Chunk, Finished
from woodpecker.tools.backup.index import Index, is_index, parse_index

CHUNKS_AT_ONCE, CHUNKS_AHEAD_BYTES = 16, 64 << 20
CHANGE_TRIES = 24
FRONT_BYTES = 64  # enough to tell an index from other chunks
PROBES = "probe/"
# An object can also be unreadable because of its permissions, or of a bad sector.
UNREADABLE = (Corrupt, InvalidRequest, Unavailable)
_LISTS = "`woodpecker backups list` shows all"
# A fresh file system has the first, and the Finder of macOS leaves the second.
_NO_STRANGERS = (PROBES, "lost+found/", ".DS_Store")

_log = logging.getLogger("woodpecker.backup")


@dataclass(frozen=True, slots=True, kw_only=True)
class Newest:
    """The newest version of the catalog. If that is damaged, ``catalog`` was found elsewhere."""

    number: int
    catalog: Catalog
    is_copy: bool
    damage: Corrupt | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Needs:
    """The chunks of a backup. Each of the ``errors`` is an index or recipe that hides others."""

    chunks: set[Chunk]
    errors: dict[Chunk, WoodpeckerError]


class BackupRepository:
    """The objects in a place for backups. Every method can raise the errors of its object store."""

    def __init__(self, objects: ObjectStore, runtime: Runtime, url: str = "") -> None:
        self.objects = objects
        self.runtime = runtime
        self.url = url or objects.url
        self._has_warned = False
        self._rebuilt: Newest | None = None

    async def exists(self) -> bool:
        """Whether this is a place. Raises: InvalidRequest: a newer version has made it."""
        try:
            data, _ = await self.objects.get(form.MARKER)
            form.check_marker(data, where=self._where(form.MARKER))
        except NotFound:
            # The catalog says the same, so a restore does not depend on the marker.
            return bool(await self.versions()) or await self._has_data()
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
        """Read the catalog."""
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
            return await self._rebuild(number, found)
        if found.damage is not None and not self._has_warned:
            self._has_warned = True
            _log.warning("%s; the version before it is used instead", found.damage)
        return found

    async def _at(self, number: int) -> Newest | Corrupt:
        if number == 0 and await self._has_data():
            where = self._where(form.CATALOG)
            return Corrupt(f"{where} is missing", where=where)
        try:
            found = await self._version(number)
        except Corrupt as damage:
            try:
                catalog = (await self._version(number - 1)).catalog
            except Corrupt as error:
                return Corrupt(f"{damage}; {error}", where=damage.where)
            return Newest(number=number, catalog=catalog, is_copy=False, damage=damage)
        return Newest(number=number, catalog=found.catalog, is_copy=found.is_copy)

    async def _rebuild(self, number: int, damage: Corrupt) -> Newest:
        """Make a catalog of the backups whose index is there. Those that were running will fail."""
        if self._rebuilt is not None and self._rebuilt.number == number:
            return self._rebuilt
        _log.warning("%s; the backups are found by their indexes instead", damage)
        older, sizes = await self._newest_readable(), await self.chunk_sizes()
        known = {backup.name: backup for backup in older.finished}
        finished = []
        for name in sorted(sizes, key=rules.number_of):
            if name in known:
                finished += [known[name]] if known[name].index.number in sizes[name] else []
            elif not rules.has_ended(older, name) and (found := await self._recover(name, sizes)):
                finished.append(found)
        next_number = max([older.next_number, *(rules.number_of(name) + 1 for name in sizes)])
        catalog = Catalog(next_number=next_number, finished=tuple(finished))
        self._rebuilt = Newest(number=number, catalog=catalog, is_copy=False, damage=damage)
        return self._rebuilt

    async def _newest_readable(self) -> Catalog:
        for number in reversed(await self.versions()):
            with suppress(Corrupt):
                return (await self._version(number)).catalog
        return Catalog()

    async def _recover(self, name: str, sizes: Mapping[str, Mapping[int, int]]) -> Finished | None:
        """Describe a backup by its index, which is its last chunk. Return None if it has none."""
        chunk = Chunk(name, max(sizes[name]), 0, "")
        try:
            if not is_index(bytes(await self._get(form.chunk_key(chunk), 0, FRONT_BYTES))):
                return None
            data = bytes(await self._get(form.chunk_key(chunk)))
            index = parse_index(data, self.where(chunk))
        except Corrupt:
            return None
        origin = index.origin
        started_ms = origin.started_ms or form.started_ms_of(name)
        found = Finished(
            name=name,
            store_id=origin.store_id,
            source=origin.source,
            history=origin.history,
            started_ms=started_ms,
            finished_ms=started_ms,
            logs=len(index.backup.logs),
            bytes=origin.bytes,
            sent_bytes=sum(sizes[name].values()),
            caveat=index.backup.caveat,
            lacks=index.backup.lacks,
            is_checked=index.backup.is_checked,
            index=chunk._replace(size=len(data), digest=digest_of(data)),
        )
        # It may have been killed before all was stored, or a pruning may have begun to delete it.
        needs = await self.needs_of(found)
        if needs.errors or any(
            needed.number not in sizes.get(needed.backup, ()) for needed in needs.chunks
        ):
            return replace(found, lacks=(*found.lacks, "some of its objects are not in the place"))
        return found

    async def change(self, step: Callable[[Catalog], Catalog]) -> Catalog:
        """Apply a step that can be repeated, and return a catalog that includes it [C240].

        Raises: Unavailable, OutcomeUnknown, Corrupt.
        """
        backoff, reason = Backoff(self.runtime), "other processes keep changing it"
        failure: type[WoodpeckerError] = Unavailable
        for _ in range(CHANGE_TRIES):
            try:
                newest = await self.newest()
            except Unavailable as error:
                raise failure(str(error)) from error
            wanted = step(newest.catalog)
            if wanted == newest.catalog and newest.is_copy:
                return wanted
            is_copy = wanted == newest.catalog and newest.damage is None
            data = form.encode_version(form.Version(catalog=wanted, is_copy=is_copy))
            try:
                with suppress(AlreadyExists):
                    await self.objects.create(form.version_key(newest.number + 1), data)
                    failure = Unconfirmed
            except (OutcomeUnknown, Unavailable) as error:
                reason = str(error)
                if isinstance(error, OutcomeUnknown):
                    failure = Unconfirmed
                if is_disk_full(error):
                    # The old versions are the reserve with which a pruning can free a full disk.
                    spare = (await self.versions())[:-2]
                    await self.objects.delete([form.version_key(number) for number in spare])
                await backoff.pause()
        raise failure(f"the catalog of {self.url} cannot be written ({reason}): try again")

    async def find(self, name: str | None) -> Finished:
        """Return the backup of this name, or else the newest that is not known to lack anything.

        Raises: NotFound. InvalidRequest, Corrupt: only a name can say which backup is meant.
        """
        finished = (await self.newest()).catalog.finished
        if name is not None:
            if matching := [backup for backup in finished if backup.name == name]:
                return matching[0]
            raise NotFound(f"{self.url} holds no finished backup {name!r}: {_LISTS}")
        if not finished:
            raise NotFound(f"{self.url} holds no finished backup")
        damaged = await self.damaged(finished)
        if len(stores := rules.by_store(finished)) > 1:
            # Nothing tells a store that has replaced a lost one from a copy that is used for tests.
            newest = (rules.newest_usable(own, damaged) or own[-1] for own in stores.values())
            choices = ", ".join(
                f"{one.name} of {one.source or 'an unknown store'}" for one in newest
            )
            raise InvalidRequest(
                f"{self.url} holds backups of several stores, so choose one with --name. The newest "
                f"are {choices}; {_LISTS}"
            )
        chosen = rules.newest_usable(finished, damaged)
        if chosen is None:
            raise Corrupt(
                f"{self.url} holds no good backup: choose one with --name to restore what it "
                f"has; {_LISTS}",
                where=self.url,
            )
        if chosen != (last := finished[-1]):
            verdict = rules.verdict_of(last, damaged)
            _log.warning("backup %s is %s, so %s is used instead", last.name, verdict, chosen.name)
        return chosen

    async def marks(self) -> set[tuple[str, int]]:
        """Return the backup and number of each chunk that is marked as damaged."""
        keys = [info.key async for page in self.objects.list(form.DAMAGED) for info in page]
        return {found for key in keys if (found := form.parse_mark_key(key))}

    async def damaged(self, backups: Iterable[Finished]) -> set[str]:
        """Name those of the backups that need a marked chunk."""
        marks = await self.marks()
        return {
            backup.name
            for backup in (backups if marks else ())
            if any(chunk[:2] in marks for chunk in (await self.needs_of(backup)).chunks)
        }

    async def chunk_sizes(self) -> dict[str, dict[int, int]]:
        """List the sizes of all chunks, by their backup and number."""
        sizes: dict[str, dict[int, int]] = {}
        async for page in self.objects.list(form.DATA):
            for info in page:
                if found := form.parse_chunk_key(info.key):
                    sizes.setdefault(found[0], {})[found[1]] = info.size
        return sizes

    async def needs_of(self, backup: Finished) -> Needs:
        """Find the chunks that a backup needs. Raises: InvalidRequest: its format is newer."""
        needs = Needs(chunks={backup.index}, errors={})

        async def load(chunk: Chunk) -> Buffer | None:
            try:
                return await self.read(chunk)
            except UNREADABLE as error:
                needs.errors[chunk] = error
                return None

        async def add(recipe: Chunk) -> None:
            needs.chunks.add(recipe)
            if data := await load(recipe):
                for frame in form.decode_recipe(data, where=self.where(recipe)):
                    needs.chunks.update(frame.chunks)

        if data := await load(backup.index):
            recipes = parse_index(bytes(data), self.where(backup.index)).recipes
            await in_pool(add, list(recipes.values()), CHUNKS_AT_ONCE)
        return needs

    async def read(self, chunk: Chunk) -> Buffer:
        """Read and verify a chunk. Raises: Corrupt: it is missing or damaged."""
        where = self.where(chunk)
        data = await self._get(form.chunk_key(chunk))
        if (len(data), digest_of(data)) != (chunk.size, chunk.digest):
            raise Corrupt(f"{where} is damaged: it fails its checksum", where=where)
        return data

    async def read_part(self, chunk: Chunk, start: int, length: int) -> Buffer:
        """Read bytes of a chunk, which the caller must verify. Raises: Corrupt."""
        data, where = await self._get(form.chunk_key(chunk), start, length), self.where(chunk)
        if len(data) != length:
            raise Corrupt(f"{where} is damaged: it is too short", where=where)
        return data

    async def check(self, chunk: Chunk) -> None:
        """Verify a chunk of any size. Raises: as ``read``."""
        if not is_large(chunk.size):
            await self.read(chunk)
            return
        async with closing(self._read_large([chunk])) as parts:
            async for _ in parts:
                pass

    async def read_ahead(self, chunks: Iterable[Chunk]) -> AsyncIterator[Buffer]:
        """Yield the data of chunks in order. The caller closes the iterator.

        A large chunk comes in parts, and is verified before its last one. Raises: as ``read``.
        """
        for are_large, run in groupby(chunks, lambda chunk: is_large(chunk.size)):
            read = self._read_large if are_large else self._read_small
            async with closing(read(list(run))) as parts:
                async for part in parts:
                    yield part

    def _read_small(self, chunks: Iterable[Chunk]) -> AsyncIterator[Buffer]:
        loads = (PrefetchLoad(size_bytes=c.size, start=partial(self.read, c)) for c in chunks)
        return in_order(self.runtime, loads, max_loads=CHUNKS_AT_ONCE, max_bytes=CHUNKS_AHEAD_BYTES)

    async def _read_large(self, chunks: Iterable[Chunk]) -> AsyncIterator[Buffer]:
        for chunk in chunks:
            checksum, where, read = Checksum(), self.where(chunk), partial(self.read_part, chunk)
            async with closing(in_parts(self.runtime, read, chunk.size)) as parts:
                async for part in parts:
                    checksum.update(part)
                    if checksum.size_bytes == chunk.size and checksum.hex != chunk.digest:
                        raise Corrupt(f"{where} is damaged: it fails its checksum", where=where)
                    yield part

    async def index(self, backup: Finished) -> Index:
        """Read a backup's index. Raises: Corrupt."""
        return parse_index(bytes(await self.read(backup.index)), self.where(backup.index))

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

    async def _get(self, key: str, start: int = 0, length: int | None = None) -> Buffer:
        try:
            return (await self.objects.get(key, start=start, length=length))[0]
        except NotFound as error:
            raise Corrupt(f"{self._where(key)} is missing", where=self._where(key)) from error

    def _where(self, key: str) -> str:
        return f"{self.url}/{key}"
