"""Metadata in etcd, for clusters. Importing this without the extra ``etcd`` raises InvalidRequest.

A version holds the revision of the key's last change (``etcd_versions.py``), so none repeats, even
after a removal. Reads are linearizable, writes are transactions that
compare the revision; neither is repeated once its outcome is unclear.
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress

from woodpecker.base.runtime.forks import import_grpc
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.errors import (
    Closed,
    Conflict,
    Corrupt,
    InvalidRequest,
    Unavailable,
    WoodpeckerError,
)
from woodpecker.log.formats.keys import METADATA_MARKER
from woodpecker.log.formats.records import decode_store_marker
from woodpecker.log.metadata.base import NO_VERSION, Lease, Record
from woodpecker.log.metadata.checks import check_key, check_value
from woodpecker.log.metadata.etcd_room import EtcdRoom
from woodpecker.log.metadata.etcd_versions import SeenVersions, revision_of
from woodpecker.log.rules.endpoints import agree
from woodpecker.log.rules.store_errors import StoreRefused

try:
    import_grpc()
    from woodpecker.log.metadata import etcd_pb2 as pb
    from woodpecker.log.metadata.etcd_channels import EtcdTls
    from woodpecker.log.metadata.etcd_lease import EtcdLeases
    from woodpecker.log.metadata.etcd_rpc import (
        RANGE,
        STATUS,
        TXN,
        EtcdConnection,
        EtcdLogin,
        Marker,
    )
    from woodpecker.log.metadata.etcd_watch import EtcdWatches
except ImportError as missing:
    raise InvalidRequest(
        f"metadata in etcd needs an extra ({missing}): pip install 'woodpecker-wal[etcd]'"
    ) from missing

__all__ = ["EtcdLogin", "EtcdMetadata", "EtcdTls"]

TIMEOUT_MS = 5000
PAGE_RECORDS = 256

# A search for another prefix lists at most so many pages of keys.
SEARCHED_PAGES = 1_000


class EtcdMetadata:
    """Metadata records in an etcd cluster (3.4 or later) under ``prefix``.

    Args:
        endpoints: ``host`` or ``host:port`` of one or more members.
        prefix: before every key, with a ``/`` between; "" for none.
        runtime: clock and tasks.
        tls: certificates; None for plain text.
        login: user and password; None for a cluster without authentication.
        timeout_ms: for one call with all its tries.
    Errors: besides the port's, InvalidRequest for refused credentials or rights.
    Concurrency: many tasks of one event loop.
    """

    def __init__(
        self,
        endpoints: Sequence[str],
        prefix: str,
        runtime: Runtime,
        *,
        tls: EtcdTls | None = None,
        login: EtcdLogin | None = None,
        timeout_ms: int = TIMEOUT_MS,
    ) -> None:
        self._connection = EtcdConnection(
            endpoints, runtime, tls=tls, login=login, timeout_ms=timeout_ms
        )
        self._root = f"{prefix.strip('/')}/" if prefix.strip("/") else ""
        self._leases = EtcdLeases(self._connection, runtime, self)
        self._watches = EtcdWatches(self._connection, runtime, self._look)
        self._versions = SeenVersions()
        self._runtime = runtime
        self._tls = tls
        self._timeout_ms = timeout_ms
        self._closed = False

    @property
    def url(self) -> str:
        return f"etcd://{','.join(self._connection.endpoints)}/{self._root.rstrip('/')}"

    async def get(self, key: str) -> Record | None:
        asked_ms = self._runtime.monotonic_ms()
        if key == METADATA_MARKER and self._connection.marker is None:
            reply = await self._find_store()
        else:
            reply = await self._range(pb.RangeRequest(key=self._key(key)))
        return self._record(reply.kvs[0], asked_ms) if reply.kvs else None

    async def put(self, key: str, value: bytes, *, expect: str | None) -> str:
        check_value(key, value)
        put = pb.PutRequest(key=self._key(key), value=value)
        return await self._commit(key, expect, pb.RequestOp(request_put=put))

    async def remove(self, key: str, *, expect: str) -> bool:
        delete = pb.DeleteRangeRequest(key=self._key(key))
        await self._commit(key, expect, pb.RequestOp(request_delete_range=delete))
        return True

    async def put_leased(
        self, key: str, value: bytes, lease_id: int, *, expect: str | None
    ) -> None:
        """As ``put``, to go when the etcd lease ends."""
        put = pb.PutRequest(key=self._key(key), value=value, lease=lease_id)
        await self._commit(key, expect, pb.RequestOp(request_put=put))

    async def list(
        self, prefix: str, *, start_after: str = "", limit: int = 1000
    ) -> Sequence[Record]:
        first = (self._root + prefix).encode()
        end = _after_prefix(first)
        start = max(first, (self._root + start_after).encode() + b"\0") if start_after else first
        found: list[Record] = []
        asked_ms = self._runtime.monotonic_ms()
        while len(found) < limit:
            page = min(limit - len(found), PAGE_RECORDS)
            reply = await self._range(
                pb.RangeRequest(key=start or b"\0", range_end=end, limit=page)
            )
            found += [self._record(kv, asked_ms) for kv in reply.kvs]
            if not reply.more:
                break
            start = reply.kvs[-1].key + b"\0"
        return found

    async def wait_change(self, key: str, version: str | None, timeout_ms: int) -> None:
        self._check_open()
        try:
            async with asyncio.timeout(timeout_ms / 1000):
                await self._watches.changed(key, self._key(key), version)
        except TimeoutError, WoodpeckerError:
            return

    async def acquire_lease(self, key: str, holder: str, ttl_ms: int) -> Lease | None:
        return await self._leases.acquire(key, holder, ttl_ms)

    @property
    def can_announce(self) -> bool:
        return True

    async def announce(self, key: str, value: bytes, ttl_ms: int) -> Lease:
        return await self._leases.announce(key, value, ttl_ms)

    async def room(self) -> EtcdRoom:
        """What the member that answers has left. Raises: as a read."""
        self._check_open()
        status = await self._connection.call(STATUS, pb.StatusRequest())
        first = pb.RangeRequest(key=self._key("any"), revision=1)
        try:
            await self._range(first)
            is_compacted = False
        except InvalidRequest as error:
            if "compacted" not in str(error):
                raise
            is_compacted = True
        return EtcdRoom(
            used_bytes=status.db_size,
            quota_bytes=status.db_size_quota,
            revisions=status.header.revision,
            is_compacted=is_compacted,
            is_full=any("NOSPACE" in error for error in status.errors),
        )

    async def strangers(self) -> Sequence[str]:
        """Return a message for each endpoint that answers but is skipped. Raises: as a read."""
        await self.get(METADATA_MARKER)
        await self._connection.verify_all()
        return tuple(self._connection.strangers.values())

    async def find_marker(self, store_id: str) -> str:
        """Return the key of that store's marker under any prefix that may be read, or ""."""
        start = b"\0"
        with suppress(StoreRefused):
            for _ in range(SEARCHED_PAGES):
                request = pb.RangeRequest(key=start, range_end=b"\0", limit=1000, keys_only=True)
                if not (page := [pair.key for pair in (await self._range(request)).kvs]):
                    break
                for key in (listed for listed in page if listed.endswith(METADATA_MARKER.encode())):
                    found = (await self._range(pb.RangeRequest(key=key))).kvs
                    if found and _store_id(found[0].value) == store_id:
                        return key.decode(errors="replace")
                start = page[-1] + b"\0"
        return ""

    async def has_twin(self, url: str, store_id: str) -> bool:
        """Whether another etcd answers at ``url``, and has that store or demands a login.

        It is not sent our password, because its address comes from the bucket.
        """
        hosts, _, prefix = url.removeprefix("etcd://").partition("/")
        if not url.startswith("etcd://") or set(hosts.split(",")) & set(self._connection.endpoints):
            return False
        other = EtcdMetadata(hosts.split(","), prefix, self._runtime, tls=self._tls)
        try:
            with suppress(StoreRefused):
                marker = await other.get(METADATA_MARKER)
                if marker is None or _store_id(marker.value) != store_id:
                    return False
            # The URL may only be another name for this cluster.
            ours, theirs = await self._revision(), await other._revision()
            return not agree((ours, await self._revision()), (theirs, theirs))
        except StoreRefused:
            return True
        except Unavailable, InvalidRequest:
            return False
        finally:
            await other.close()

    @property
    def ignores_login(self) -> bool:
        """Whether etcd has said that its authentication is turned off."""
        return self._connection.ignores_login

    async def close(self) -> None:
        self._closed = True
        await self._leases.close()
        await self._watches.close()
        await self._connection.close()

    async def _find_store(self) -> pb.RangeResponse:
        """Read the store's marker, and from then on use only endpoints that have it [C472]."""
        self._check_open()
        key = self._key(METADATA_MARKER)
        reply = await self._connection.search(key)
        if reply.kvs and (ours := _store_id(reply.kvs[0].value)):
            self._connection.marker = Marker(
                key=key, is_ours=lambda marker: _store_id(marker) == ours
            )
            await self._connection.compare()
            if self._connection.strangers:
                return await self._range(pb.RangeRequest(key=key))
        return reply

    async def _revision(self) -> int:
        try:
            return (await self._look(METADATA_MARKER))[1]
        except StoreRefused:
            # Some versions of etcd report their status without a login.
            return (await self._connection.call(STATUS, pb.StatusRequest())).header.revision

    async def _look(self, key: str) -> tuple[str | None, int]:
        asked_ms = self._runtime.monotonic_ms()
        reply = await self._range(pb.RangeRequest(key=self._key(key)))
        version = self._record(reply.kvs[0], asked_ms).version if reply.kvs else None
        return version, reply.header.revision

    async def _range(self, request: pb.RangeRequest) -> pb.RangeResponse:
        self._check_open()
        return await self._connection.call(RANGE, request)

    async def _commit(self, key: str, expect: str | None, change: pb.RequestOp) -> str:
        self._check_open()
        asked_ms = self._runtime.monotonic_ms()
        condition = pb.Compare(key=self._key(key), result=pb.Compare.EQUAL)
        if expect is None:
            condition.target, condition.create_revision = pb.Compare.CREATE, 0
        else:
            is_safe = self._versions.is_safe_until(expect, asked_ms + self._timeout_ms)
            if expect != NO_VERSION and not is_safe and (await self._look(key))[0] != expect:
                raise self._conflict(key, expect)
            condition.target, condition.mod_revision = pb.Compare.MOD, revision_of(expect)
        reply = await self._connection.call(
            TXN, pb.TxnRequest(compare=[condition], success=[change])
        )
        if not reply.succeeded:
            raise self._conflict(key, expect)
        return self._versions.add(reply.header.revision, change.request_put.value, asked_ms)

    def _conflict(self, key: str, expect: str | None) -> Conflict:
        return Conflict(f"{self.url}: {key} is not at version {expect}; read it again")

    def _key(self, key: str) -> bytes:
        return (self._root + check_key(key)).encode()

    def _record(self, kv: pb.KeyValue, asked_ms: float) -> Record:
        key = kv.key.decode()[len(self._root) :]
        value = kv.value
        return Record(
            key=key, value=value, version=self._versions.add(kv.mod_revision, value, asked_ms)
        )

    def _check_open(self) -> None:
        if self._closed:
            raise Closed(f"metadata store {self.url} is closed; open a new one")


def _store_id(marker: bytes) -> str:
    try:
        return decode_store_marker(marker).store_id
    except Corrupt, InvalidRequest:
        return ""


def _after_prefix(prefix: bytes) -> bytes:
    """The end of the range of keys that start with ``prefix`` (ASCII, so below 0xff)."""
    return prefix[:-1] + bytes([prefix[-1] + 1]) if prefix else b"\0"
