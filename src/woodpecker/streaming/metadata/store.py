"""The typed view of the service's records.

Every change is a compare-and-swap (``log/metadata/cas.py``), decided by its effect [L6].
"""

import logging
from collections.abc import Awaitable, Callable, Sequence

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.errors import (
    Corrupt,
    InvalidRequest,
    WoodpeckerError,
)
from woodpecker.log.metadata.base import MetadataStore
from woodpecker.log.metadata.cas import CHANGE_TIMEOUT_MS, Swap, Write
from woodpecker.streaming.codec import records
from woodpecker.streaming.codec.records import Key, Table

PAGE_COUNT = 1000

PAGE_RECORDS = 1000

_log = logging.getLogger("woodpecker.streaming")


@dataclass(frozen=True, slots=True, kw_only=True)
class Seen[R]:
    """A record as read (None: the key is absent), and the version it was read at."""

    record: R | None
    version: str | None


@dataclass(frozen=True, slots=True, kw_only=True)
class Stored[R]:
    """A record that is there."""

    record: R
    version: str


class StreamRecords:
    """Records of the streaming service in one metadata store. Any number of tasks.

    Attributes:
        earlier: unless it is None, it collects by key what each record held before it was first
            written through this object, for the cut of a backup [C226].
    """

    def __init__(self, store: MetadataStore, runtime: Runtime) -> None:
        self.store = store
        self._runtime = runtime
        self.unreadable: set[str] = set()  # the paths of the records that were left out
        self.earlier: dict[str, bytes | None] | None = None

    async def load[R](self, key: Key[R], known: Seen[R] | None = None) -> Seen[R]:
        """Linearizable read. ``known`` is returned if it is still current, which saves decoding.

        Raises: Unavailable; Corrupt or InvalidRequest (newer format): the record cannot be read.
        """
        found = await self.store.get(key.path)
        if found is None:
            return Seen(record=None, version=None)
        if known is not None and known.version == found.version:
            return known
        record = records.decode(found.value, key.type, where=self._where(key.path))
        return Seen(record=record, version=found.version)

    async def put[R](self, key: Key[R], record: R, *, expect: str | None) -> str:
        """Write under a condition, once; the new version.

        Raises: Conflict, OutcomeUnknown, Unavailable: as ``MetadataStore.put``.
        """
        data = records.encode(record, nonce=self._runtime.token())
        await self._keep_earlier(key.path)
        return await self.store.put(key.path, data, expect=expect)

    async def announced(self, path: str) -> str:
        """The process that the store says to live as holder of the record at ``path``; "": it says nothing.

        Raises: Unavailable.
        """
        found = await self.store.get(records.alive(path)) if self.store.can_announce else None
        return "" if found is None else found.value.decode()

    async def all_announced[R](self, table: Table[R]) -> dict[str, str]:
        """The same for the whole table, by name. Raises: Unavailable."""
        found: dict[str, str] = {}
        prefix, start_after = records.alive(table.prefix), ""
        while self.store.can_announce and (
            page := await self.store.list(prefix, start_after=start_after)
        ):
            found.update((item.key.removeprefix(prefix), item.value.decode()) for item in page)
            start_after = page[-1].key
        return found

    async def remove[R](self, key: Key[R], *, expect: str) -> bool:
        """Remove under a condition. False: the store cannot. Raises: as ``MetadataStore.remove``."""
        return await self.store.remove(key.path, expect=expect)

    async def change[R](
        self,
        key: Key[R],
        decide: Callable[[R | None], R],
        *,
        seen: Seen[R] | None = None,
        timeout_ms: int = CHANGE_TIMEOUT_MS,
        before_write: Callable[[str | None], Awaitable[None]] | None = None,
    ) -> Stored[R]:
        """Bring the record where ``decide`` wants it; the state that shows it.

        Args:
            decide: gives the record wanted from the one that is there (None: absent); the same one: nothing
                is to be done. Called again when somebody else has written, so it must know its own effect.
                What it raises ends the change.
            seen: the record as the caller has just read or written it: saves a read.
            before_write: is awaited with the expected version before each new write.
        Raises:
            Unavailable: not applied. OutcomeUnknown: sent, and no word about it in time. Corrupt,
            InvalidRequest: as ``load``.
        Cancellation: the change may still take effect.
        """

        async def read() -> tuple[R | None, str | None]:
            found = await self.load(key)
            return found.record, found.version

        def write_over(found: R | None) -> Write[R | None] | None:
            wanted = decide(found)
            if wanted == found:
                return None
            return Write(wanted, records.encode(wanted, nonce=self._runtime.token()))

        async def prepare(version: str | None) -> None:
            if before_write is not None:
                await before_write(version)
            await self._keep_earlier(key.path)

        record, version = await Swap(
            store=self.store,
            runtime=self._runtime,
            key=key.path,
            read=read,
            decide=write_over,
            what=key.path,
            seen=None if seen is None else (seen.record, seen.version),
            timeout_ms=timeout_ms,
            before_write=prepare,
        ).run()
        assert record is not None
        assert version is not None
        return Stored(record=record, version=version)

    async def page[R](
        self, table: Table[R], *, prefix: str = "", start_after: str = "", limit: int = PAGE_COUNT
    ) -> Sequence[Stored[R]]:
        """Records whose names begin with ``prefix``, above the name ``start_after``, by name.

        Raises: Unavailable, Corrupt, InvalidRequest.
        """
        after = table.prefix + start_after if start_after else ""
        found = await self.store.list(table.prefix + prefix, start_after=after, limit=limit)
        return [
            Stored(
                record=records.decode(item.value, table.type, where=self._where(item.key)),
                version=item.version,
            )
            for item in found
        ]

    async def all[R](
        self, table: Table[R], prefix: str = "", *, ends_early: bool = False
    ) -> dict[str, Stored[R]]:
        """Return every record of the table whose name has the prefix, sorted by name.

        A record that cannot be read (a newer format, damage) is left out, with a line in the log.
        With ``ends_early``, a page that is not full ends the listing, which saves a round trip.
        Raises: Unavailable.
        """
        found: dict[str, Stored[R]] = {}
        start_after = ""
        while page := await self.store.list(
            table.prefix + prefix, start_after=start_after, limit=PAGE_RECORDS
        ):
            for item in page:
                where = self._where(item.key)
                try:
                    record = records.decode(item.value, table.type, where=where)
                except (Corrupt, InvalidRequest) as error:
                    self._cannot_read(table, item.key, error)
                    continue
                name = records.name_of(item.key, table)
                found[name] = Stored(record=record, version=item.version)
            if ends_early and len(page) < PAGE_RECORDS:
                break
            start_after = page[-1].key
        return found

    async def _keep_earlier(self, path: str) -> None:
        earlier = self.earlier
        if earlier is not None and path not in earlier and records.is_content(path):
            found = await self.store.get(path)
            earlier.setdefault(path, None if found is None else found.value)

    def _where(self, path: str) -> str:
        return f"{self.store.url}#{path}"

    def _cannot_read[R](self, table: Table[R], path: str, error: WoodpeckerError) -> None:
        if path not in self.unreadable:
            self.unreadable.add(path)
            _log.error("a %s is left out: %s", table.what, error)
