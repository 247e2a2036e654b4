"""Counts what a metadata store is asked: requests by operation and result, latency."""

from collections.abc import Sequence

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.log.metadata.base import Lease, MetadataStore, Record, scrub_records
from woodpecker.observability.base import Observer
from woodpecker.observability.names import Counter, Histogram
from woodpecker.observability.requests import Requests


class InstrumentedMetadata:
    """Another store, observed. Waiting for changes and renewing leases is not counted."""

    def __init__(self, inner: MetadataStore, observer: Observer, runtime: Runtime) -> None:
        self._inner = inner
        self._requests = Requests(
            observer, runtime, Counter.METADATA_REQUESTS, Histogram.METADATA_LATENCY
        )

    @property
    def url(self) -> str:
        return self._inner.url

    async def get(self, key: str) -> Record | None:
        with self._requests.one("get"):
            return await self._inner.get(key)

    async def put(self, key: str, value: bytes, *, expect: str | None) -> str:
        with self._requests.one("put"):
            return await self._inner.put(key, value, expect=expect)

    async def remove(self, key: str, *, expect: str) -> bool:
        with self._requests.one("remove"):
            return await self._inner.remove(key, expect=expect)

    async def list(
        self, prefix: str, *, start_after: str = "", limit: int = 1000
    ) -> Sequence[Record]:
        with self._requests.one("list"):
            return await self._inner.list(prefix, start_after=start_after, limit=limit)

    async def wait_change(self, key: str, version: str | None, timeout_ms: int) -> None:
        await self._inner.wait_change(key, version, timeout_ms)

    async def acquire_lease(self, key: str, holder: str, ttl_ms: int) -> Lease | None:
        with self._requests.one("acquire_lease"):
            return await self._inner.acquire_lease(key, holder, ttl_ms)

    @property
    def can_announce(self) -> bool:
        return self._inner.can_announce

    async def announce(self, key: str, value: bytes, ttl_ms: int) -> Lease:
        with self._requests.one("announce"):
            return await self._inner.announce(key, value, ttl_ms)

    async def scrub(self, prefixes: Sequence[str]) -> None:
        await scrub_records(self._inner, prefixes)

    async def close(self) -> None:
        await self._inner.close()
