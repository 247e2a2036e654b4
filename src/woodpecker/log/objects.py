"""Objects that a higher layer stores with a log, such as checkpoints.

They are stored under the log's id, in its first storage or in the one that their writer chose.
Garbage collection leaves them alone, exports include them, and deleting the log deletes them.
Objects are immutable, so a writer that was paused cannot overwrite what its successor wrote. A new
version needs a new name.
"""

from collections.abc import AsyncIterable, AsyncIterator, Sequence
from contextlib import suppress
from functools import partial
from typing import Literal

from woodpecker.base.host.buffer_pool import BUFFERS
from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.retry import with_retries
from woodpecker.errors import (
    AlreadyExists,
    InvalidRequest,
    NotFound,
    NotWritten,
    OutcomeUnknown,
    Unavailable,
    Unconfirmed,
)
from woodpecker.log.environment import Environment
from woodpecker.log.formats import keys
from woodpecker.log.rules.disk_space import Copy, may_copy
from woodpecker.log.rules.manifest import Manifest
from woodpecker.log.rules.service_logs import check_free
from woodpecker.log.storage import creating
from woodpecker.log.storage.base import (
    Buffer,
    ObjectStore,
    Range,
    WideStream,
    get_ranges,
    link_object,
)
from woodpecker.log.storage.names import BulkLength
from woodpecker.observability.names import Counter

TRIES = 5

Proof = Literal["read_back", "checksum", "sync"]
"""What shows that an object has the bytes that were sent [C920]. A read-back is the caller's job."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LogObject:
    """One object in the result of ``LogObjects.list``.

    Attributes:
        name: The name of the object.
        size: Its size in bytes.
        storage: The number of the log's storage that holds it.
    """

    name: str
    size: int
    storage: int = 0


class LogObjects:
    """The immutable objects in ``Log.objects``. They are stored, exported and deleted with the log.

    A name consists of parts joined by ``/``, such as ``checkpoints/000017``. Each part follows the
    rules for log names. Do not use both ``a`` and ``a/b``, because directories and some servers
    cannot store both.

    Any number of tasks may use the objects. Every method can raise the errors below.

    Raises:
        NotFound: The log was deleted.
        InvalidRequest: The name is invalid.
        Unavailable: The store is unreachable.
    """

    def __init__(self, env: Environment, log: str, log_id: str) -> None:
        self._env = env
        self._log = log
        self._log_id = log_id
        self._storages: tuple[str, ...] = ()  # as last read; a log's storages are only added to

    async def current_storage(self) -> int:
        """Return the number that identifies the storage location of the log's new segments.

        A storage is a URL at which the log keeps data. The first one has the number 0, and
        ``Log.alter(storage=...)`` can add others.
        """
        return (await self._manifest()).storage

    async def put(
        self, name: str, data: Buffer, *, storage: int = 0, long_lived: bool = False
    ) -> None:
        """Write an object in one request. Writing the same bytes again succeeds.

        With ``long_lived=True``, the object gets the ``storage_class`` of the bucket's URL.
        If the call is cancelled, the object may have been written.

        Raises:
            AlreadyExists: The object exists with other bytes.
            OutcomeUnknown: The object may have been written. Repeat the call.
        """
        self._check_writable()
        key = keys.caller_object(self._log_id, name)
        store = await self._store(storage)
        await self._create(store, key, name, data, long_lived=long_lived)
        await self._confirm(store, key, name)

    async def put_unconfirmed(self, name: str, data: Buffer, manifest: Manifest) -> None:
        """Internal: only the write of ``put``, to the current storage. Call ``confirm`` afterwards."""
        self._check_writable()
        store = self._env.adapters.objects(manifest.storages[manifest.storage])
        await self._create(
            store, keys.caller_object(self._log_id, name), name, data, long_lived=False
        )

    async def confirm(self, name: str, manifest: Manifest) -> None:
        """Internal: delete an object of ``put_unconfirmed`` again if the log is gone, and raise then."""
        store = self._env.adapters.objects(manifest.storages[manifest.storage])
        await self._confirm(store, keys.caller_object(self._log_id, name), name)

    async def put_proven(
        self, name: str, data: Buffer, *, storage: int = 0, long_lived: bool = False
    ) -> Proof:
        """Internal: like ``put``, but let the store check the object if it can."""
        self._check_writable()
        key = keys.caller_object(self._log_id, name)
        store = await self._store(storage)
        is_synced = await creating.checks_writes(store)
        is_checked = await self._create(store, key, name, data, long_lived=long_lived, checks=True)
        await self._confirm(store, key, name)
        return self._counted("checksum" if is_checked else "sync" if is_synced else "read_back")

    async def put_stream(
        self, name: str, parts: AsyncIterable[Buffer], *, storage: int = 0, long_lived: bool = False
    ) -> Proof:
        """Internal: like ``put_proven``, but without holding the object in memory, or retrying.

        It replaces an object of the same name, so the name must determine the bytes. If ``parts``
        raises an error or the call is cancelled, the unfinished upload is dropped.
        """
        self._check_writable()
        key = keys.caller_object(self._log_id, name)
        store = await self._store(storage)
        is_synced = await creating.checks_writes(store)
        await store.write_stream(
            key, WideStream(parts, 0, long_lived, is_narrow=True, is_read_back=True)
        )
        await self._confirm(store, key, name)
        return self._counted("sync" if is_synced else "read_back")

    def _counted(self, proof: Proof) -> Proof:
        self._env.observer.count(Counter.STORE_PROOFS, proof=proof)
        return proof

    async def _store(self, storage: int) -> ObjectStore:
        stores = await self._stores()
        if not 0 <= storage < len(stores):
            raise InvalidRequest(f"log {self._log!r} has no storage number {storage}")
        return stores[storage]

    async def _confirm(self, store: ObjectStore, key: str, name: str) -> None:
        try:
            await self._manifest()
        except NotFound:
            # The log was deleted meanwhile, and its cleanup may have missed this object.
            await store.delete([key])
            raise
        except Unavailable as error:
            raise Unconfirmed(
                f"object {name!r} was written, unless log {self._log!r} has been deleted: {error}"
            ) from error

    async def get(self, name: str) -> Buffer:
        """Return the bytes of an object, or raise ``NotFound`` if it does not exist."""
        key = keys.caller_object(self._log_id, name)
        return await self._search(await self._stores(), name, key, 0, None)

    async def read(self, name: str, *, start: int, length: int, storage: int = 0) -> Buffer:
        """Return up to ``length`` bytes of an object, beginning at ``start``.

        ``storage`` is a hint: the number of the storage in which you expect the object (see
        ``current_storage``). If the hint is right, the call needs only one request. If not, it
        searches all of the log's storages, because the object may have moved. For example,
        restoring a backup puts every object into storage 0.

        The first time that you call this method through a given ``Log`` handle, it may need one
        more request, to look up the log's storages.

        Raises:
            NotFound: The object does not exist.
        """
        key = keys.caller_object(self._log_id, name)
        storages = self._storages or (await self._manifest()).storages
        url = storages[storage if 0 <= storage < len(storages) else 0]
        with suppress(NotFound):
            return (await self._env.adapters.objects(url).get(key, start=start, length=length))[0]
        return await self._search(await self._stores(), name, key, start, length)

    async def read_ranges(
        self, name: str, ranges: Sequence[Range], *, storage: int = 0
    ) -> Sequence[Buffer]:
        """Internal: like ``read`` for each of several ascending ranges."""
        key = keys.caller_object(self._log_id, name)
        storages = self._storages or (await self._manifest()).storages
        url = storages[storage if 0 <= storage < len(storages) else 0]
        with suppress(NotFound):
            return await get_ranges(self._env.adapters.objects(url), key, ranges)
        for store in await self._stores():
            with suppress(NotFound):
                return await get_ranges(store, key, ranges)
        raise NotFound(f"log {self._log!r} has no object {name!r}")

    async def link(self, name: str, source: str, *, storage: int) -> bool:
        """Internal: name the object at the key ``source``, or return False if that is impossible."""
        self._check_writable()
        key, store = keys.caller_object(self._log_id, name), await self._store(storage)
        link = partial(link_object, store, source, key)
        is_linked = await with_retries(self._env.runtime, link, OutcomeUnknown, tries=TRIES)
        await self._confirm(store, key, name)
        return is_linked

    async def list(self, prefix: str = "") -> list[LogObject]:
        """Return the objects whose names start with ``prefix``, sorted by name."""
        found = [obj async for page in pages_of(self, prefix) for obj in page]
        return sorted(found, key=lambda obj: obj.name)

    async def delete(self, *names: str) -> None:
        """Delete objects. Names that do not exist are ignored.

        Avoid reusing a deleted name, because a request that timed out can still reach the store.

        Raises:
            OutcomeUnknown: The objects may be deleted, now or later.
        """
        self._check_writable()
        doomed = [keys.caller_object(self._log_id, name) for name in names]
        manifest = await self._manifest()
        if doomed:
            await self._env.staleness.check_unless_recent(manifest)
            for storage in manifest.storages:
                await self._env.adapters.objects(storage).delete(doomed)

    async def _search(
        self, stores: Sequence[ObjectStore], name: str, key: str, start: int, length: int | None
    ) -> Buffer:
        for objects in stores:
            with suppress(NotFound):
                return (await objects.get(key, start=start, length=length))[0]
        raise NotFound(f"log {self._log!r} has no object {name!r}")

    async def _create(
        self, objects: ObjectStore, key: str, name: str, data: Buffer, *, long_lived: bool,
        checks: bool = False,
    ) -> bool:  # fmt: skip
        """Create an object, and return whether the store has compared it with a checksum."""

        async def create() -> bool:
            try:
                if checks:
                    return await creating.create_checked(objects, key, data, long_lived=long_lived)
                await objects.create(key, data, long_lived=long_lived)
            except AlreadyExists:
                there, _ = await objects.get(key)
                if memoryview(there) != memoryview(data):
                    raise AlreadyExists(
                        f"log {self._log!r}: object {name!r} already exists with different contents; objects are "
                        "immutable, so use another name"
                    ) from None
            except BaseException:
                # A request that was cancelled or has timed out may still be reading it.
                BUFFERS.abandon(data)
                raise
            return False

        return await with_retries(self._env.runtime, create, OutcomeUnknown, tries=TRIES)

    async def _manifest(self) -> Manifest:
        manifest = await self._env.catalog.read(self._log, log_id=self._log_id)
        self._storages = manifest.storages
        return manifest

    async def _stores(self) -> Sequence[ObjectStore]:
        return [self._env.adapters.objects(url) for url in (await self._manifest()).storages]

    def _check_writable(self) -> None:
        if self._env.read_only:
            raise InvalidRequest("this client was opened read_only=True: nothing can be changed")


class HiddenObjects(LogObjects):
    """Lets users read the objects of a channel's hidden log, but not change them [C1200]."""

    async def put(
        self, name: str, data: Buffer, *, storage: int = 0, long_lived: bool = False
    ) -> None:
        check_free(await self._manifest())
        await super().put(name, data, storage=storage, long_lived=long_lived)

    async def delete(self, *names: str) -> None:
        check_free(await self._manifest())
        await super().delete(*names)


def in_bulk(length: int) -> int:
    """Return a ``length`` for ``LogObjects.read`` that lets a directory bypass the page cache."""
    return BulkLength(length)


async def storages_with_class(objects: LogObjects) -> set[int]:
    """Return the numbers of the storages whose long-lived objects get a storage class."""
    urls = objects._storages or (await objects._manifest()).storages  # noqa: SLF001  its own module
    has_class = objects._env.has_storage_class  # noqa: SLF001  its own module
    return {number for number, url in enumerate(urls) if has_class(url)}


async def check_headroom(
    objects: LogObjects, storage: int, size_bytes: int, kind: Copy = Copy.BULK
) -> None:
    """Raise NotWritten if a copy of a log's data would leave too little of a local disk.

    Args:
        storage: a result of ``objects.current_storage``.
    """
    disks, url = objects._env.disks, objects._storages[storage]  # noqa: SLF001  its own module
    disk = await disks.measure(url)
    if disk is not None and not may_copy(disk, size_bytes, kind):
        raise NotWritten(
            f"no room for {size_bytes} bytes in {disks.name_of(url)}: free space there"
        )


async def pages_of(objects: LogObjects, prefix: str) -> AsyncIterator[list[LogObject]]:
    """Yield the result of ``objects.list`` in pages, one storage after the other."""
    root = keys.objects_prefix(objects._log_id)  # noqa: SLF001  its own module
    for storage, store in enumerate(await objects._stores()):  # noqa: SLF001  its own module
        async for page in store.list(root + prefix):
            yield [
                LogObject(name=info.key.removeprefix(root), size=info.size, storage=storage)
                for info in page
            ]
