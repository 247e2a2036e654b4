"""Reads and checks the stored objects of a snapshot."""

from collections.abc import Callable, Iterable
from functools import partial

from woodpecker.base.runtime.prefetch import PrefetchLoad, Width, closing, in_width
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.waves import in_pool
from woodpecker.errors import Corrupt
from woodpecker.log.formats.checksum import Checksum
from woodpecker.log.formats.records import digest_of
from woodpecker.log.formats.snapshot_index import decode_index, decode_root, hash_of
from woodpecker.log.replicas.part_store import PartStore
from woodpecker.log.replicas.window import WINDOW_BYTES, off_loop
from woodpecker.log.rules.snapshot_parts import OBJECT_BYTES, Contents, Index, SnapshotObject
from woodpecker.log.storage.base import Buffer

READS_AT_ONCE = 12  # fewer than writes, because they take less time and more memory


async def read_in_order(
    runtime: Runtime, loads: Iterable[PrefetchLoad[Buffer]], take: Callable[[Buffer], object]
) -> str:
    """Pass the results of some reads to ``take`` in a thread, and return the digest of them all."""
    digest = Checksum()

    def take_one(data: Buffer) -> None:
        digest.update(data)
        take(data)

    width = Width(loads=READS_AT_ONCE, bytes=WINDOW_BYTES, starts_gently=False)
    async with closing(in_width(runtime, loads, width)) as results:
        async for data in results:
            await off_loop(partial(take_one, data), len(data))
    return digest.hex


class StoredSnapshotReader:
    """One stored snapshot, which errors call ``named``. Every method can raise Corrupt."""

    def __init__(self, runtime: Runtime, store: PartStore, contents: Contents, named: str) -> None:
        self.contents = contents
        self._runtime = runtime
        self._store = store
        self._named = named

    def damaged(self, how: str) -> Corrupt:
        """Return the error for damage."""
        return Corrupt(f"{self._named} {how}", where=self._named)

    async def read(self, obj: SnapshotObject, start: int, size_bytes: int) -> Buffer:
        """Return a stretch of an object, unchecked except for its length."""
        data = await self._store.get(obj.name, start, size_bytes)
        if data is None:
            raise self.damaged(f"lacks a part: object {obj.name} is missing")
        if len(data) != size_bytes:
            raise self.damaged(f"lacks a part: object {obj.name} is too short")
        return data

    def check(self, obj: SnapshotObject, data: Buffer) -> None:
        """Compare a whole object with its digest."""
        if digest_of(data) != obj.digest:
            raise self.fails_checksum(obj)

    def fails_checksum(self, obj: SnapshotObject) -> Corrupt:
        """Return the error for an object with wrong bytes."""
        return self.damaged(f"fails its checksum in object {obj.name}")

    async def check_all(self, objects: Iterable[SnapshotObject]) -> None:
        """Read some objects, and compare them with their digests."""

        async def check_one(obj: SnapshotObject) -> None:
            data = await self.read(obj, 0, obj.size_bytes)
            await off_loop(partial(self.check, obj, data), obj.size_bytes)

        await in_pool(check_one, list(objects), READS_AT_ONCE)

    async def index(self) -> Index:
        """Read and check the index. Raises: InvalidRequest: a newer version wrote it."""
        root = decode_root(self.contents.root, where=self._named)
        data = bytearray(root.inline)
        await read_in_order(self._runtime, self._loads(root.objects), data.extend)

        def decode() -> Index:
            if hash_of(data) != root.sha256:
                raise self.damaged("fails its checksum in its index")
            return decode_index(data, where=self._named)

        index = await off_loop(decode, len(data))
        # Nothing keeps an object that the head does not name.
        listed = {obj.name for obj in self.contents.objects}
        if any(obj.name not in listed for obj in (*root.objects, *index.objects)):
            raise self.damaged("has an index that names objects of another snapshot")
        if self.contents.form == "stream" and len(index.files) != 1:
            raise self.damaged("has an index of the wrong form")
        return index

    async def read_parts(self, take: Callable[[Buffer], object]) -> None:
        """Read a snapshot of 0.6.0, which can be checked only as a whole."""
        digest = await read_in_order(self._runtime, self._loads(self.contents.objects), take)
        if digest.encode() != self.contents.root:
            raise self.damaged("fails its checksum")

    def _loads(self, objects: Iterable[SnapshotObject]) -> Iterable[PrefetchLoad[Buffer]]:
        for obj in objects:
            for start in range(0, obj.size_bytes, OBJECT_BYTES):
                size_bytes = min(OBJECT_BYTES, obj.size_bytes - start)
                read = partial(self.read, obj, start, size_bytes)
                yield PrefetchLoad(size_bytes=size_bytes, start=read)


async def verify(runtime: Runtime, store: PartStore, contents: Contents, named: str) -> None:
    """Read all of a snapshot. Raises: Corrupt: something is missing or wrong."""
    stored = StoredSnapshotReader(runtime, store, contents, named)
    if contents.form == "parts":
        await stored.read_parts(len)
    else:
        await stored.check_all((await stored.index()).objects)
