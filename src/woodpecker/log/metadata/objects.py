"""Metadata as objects in a bucket: no other service is needed.

Each record is one object, its version the object's etag. Etags repeat where a body repeats (they
are digests in most stores), so **bodies must be unique**: manifests, cursors, leases and stream records carry a
nonce. Object stores have no removal under a condition, so only ``ANY_VERSION`` removes a record.
"""

from collections import OrderedDict
from collections.abc import Sequence

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.waves import in_pool
from woodpecker.errors import (
    AlreadyExists,
    Closed,
    Conflict,
    NotFound,
    Unavailable,
    WoodpeckerError,
)
from woodpecker.log.metadata.base import ANY_VERSION, Record
from woodpecker.log.metadata.checks import check_key, check_value
from woodpecker.log.metadata.lease import LeasesAsRecords, RecordLeases
from woodpecker.log.storage.base import ObjectInfo, ObjectStore, scrub_objects

LISTED_BYTES = 32 << 20  # records kept from listings
PARALLEL_GETS = 64
POLL_MIN_MS = 50
POLL_MAX_MS = 1000
REMEMBERED_POLLS = 1024


@dataclass(slots=True)
class _Poll:
    version: str | None
    pause_ms: int


class ObjectMetadata(LeasesAsRecords):
    """Metadata records in an object store with create-if-absent and compare-and-swap.

    Args:
        store: where the records go, at the keys given. Stays open when this is closed.
        runtime: clock, chance and tasks.
    Errors: besides the port's, those of the store for a missing bucket or refused credentials
        (NotFound, InvalidRequest).
    """

    def __init__(self, store: ObjectStore, runtime: Runtime) -> None:
        self._store = store
        self._runtime = runtime
        self._leases = RecordLeases(self, runtime)
        self._polls: dict[str, _Poll] = {}
        # what listings got, by key, with the version they told: GCS lists another than it compares
        self._listed: OrderedDict[str, tuple[str, Record]] = OrderedDict()
        self._listed_bytes = 0
        self._closed = False

    @property
    def url(self) -> str:
        return self._store.url

    async def get(self, key: str) -> Record | None:
        self._check(key)
        try:
            data, info = await self._store.get(key)
        except NotFound:
            return None
        return Record(key=key, value=bytes(data), version=info.etag)

    async def put(self, key: str, value: bytes, *, expect: str | None) -> str:
        self._check(key)
        check_value(key, value)
        try:
            if expect is not None:
                return await self._store.replace(key, value, etag=expect)
            return await self._store.create(key, value)
        except (AlreadyExists, Conflict) as error:
            await self._refuse_unchanged(key, expect, error)
            raise Conflict(f"{self.url}: {key} was changed meanwhile; read it again") from error

    async def remove(self, key: str, *, expect: str) -> bool:
        self._check(key)
        if expect == ANY_VERSION:
            await self._store.delete([key])
        return expect == ANY_VERSION

    async def list(
        self, prefix: str, *, start_after: str = "", limit: int = 1000
    ) -> Sequence[Record]:
        self._check_open()
        found: list[Record] = []
        async for page in self._store.list(prefix, start_after=start_after):
            rest = page
            # An object may have vanished since it was listed, and the next one takes its place.
            while rest and (room := limit - len(found)) > 0:
                records = await in_pool(self._get_listed, rest[:room], PARALLEL_GETS)
                found += [record for record in records if record is not None]
                rest = rest[room:]
            if len(found) >= limit:
                break
        return found

    async def wait_change(self, key: str, version: str | None, timeout_ms: int) -> None:
        """Sleep, longer each time the same version is waited on; the caller's read is the poll."""
        self._check(key)
        poll = self._polls.pop(key, None)
        if poll is None or poll.version != version:
            poll = _Poll(version, POLL_MIN_MS)
        while len(self._polls) >= REMEMBERED_POLLS:
            del self._polls[next(iter(self._polls))]
        self._polls[key] = _Poll(version, min(2 * poll.pause_ms, POLL_MAX_MS))
        pause_ms = poll.pause_ms * (0.75 + self._runtime.random() / 2)
        await self._runtime.sleep_ms(min(pause_ms, timeout_ms))

    async def scrub(self, prefixes: Sequence[str]) -> None:
        """Remove the old versions that a directory keeps. Those of a bucket are its owner's."""
        self._check_open()
        for prefix in prefixes:
            await scrub_objects(self._store, prefix)

    async def close(self) -> None:
        self._closed = True
        await self._leases.close()

    async def _refuse_unchanged(self, key: str, expect: str | None, error: WoodpeckerError) -> None:
        """A condition that failed although it holds would have callers read and write without end.

        Raises: Unavailable: an object that is held by somebody, or a proxy that changes ETags.
        """
        info = await self._store.head(key)
        if (None if info is None else info.etag) == expect:
            raise Unavailable(
                f"{self.url}: {key} has not changed since it was read, but the store refuses to write it ({error}): "
                "look for a lock on the object, or a proxy that changes ETags"
            ) from error

    async def _get_listed(self, info: ObjectInfo) -> Record | None:
        """A listing tells the version: what has not changed since the last one costs no request."""
        known = self._listed.get(info.key)
        if known is not None and info.etag in (known[0], known[1].version):
            self._listed.move_to_end(info.key)
            return known[1]
        record = await self.get(info.key)
        if record is not None:
            self._keep(info.etag, record)
        return record

    def _keep(self, listed: str, record: Record) -> None:
        old = self._listed.pop(record.key, None)
        self._listed[record.key] = listed, record
        self._listed_bytes += len(record.value) - (len(old[1].value) if old is not None else 0)
        while self._listed_bytes > LISTED_BYTES:
            _, (_, oldest) = self._listed.popitem(last=False)
            self._listed_bytes -= len(oldest.value)

    def _check(self, key: str) -> None:
        self._check_open()
        check_key(key)

    def _check_open(self) -> None:
        if self._closed:
            raise Closed(f"metadata store {self.url} is closed; open a new one")
