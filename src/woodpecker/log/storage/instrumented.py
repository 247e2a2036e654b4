"""Counts what an object store is asked: requests by operation and result, bytes, latency."""

from collections.abc import AsyncIterable, AsyncIterator, Sequence
from pathlib import Path

from woodpecker.base.runtime.runtime import Runtime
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
from woodpecker.observability.base import Observer
from woodpecker.observability.names import Counter, Histogram
from woodpecker.observability.requests import Requests


class InstrumentedStore:
    """Another store, observed. One page of a listing, and one delete of many keys, is one request.

    What an adapter repeats inside, or sends in parts (``write_stream``), counts once.
    """

    def __init__(self, inner: ObjectStore, observer: Observer, runtime: Runtime) -> None:
        self._inner = inner
        self._observer = observer
        self._probes = 0
        self._requests = Requests(
            observer, runtime, Counter.STORE_REQUESTS, Histogram.STORE_LATENCY
        )

    @property
    def url(self) -> str:
        return self._inner.url

    async def create(self, key: str, data: Buffer, *, long_lived: bool = False) -> str:
        with self._requests.one("create"):
            etag = await self._inner.create(key, data, long_lived=long_lived)
        self._observer.count(Counter.STORE_SENT_BYTES, len(data))
        return etag

    async def create_checked(self, key: str, data: Buffer, *, long_lived: bool = False) -> bool:
        with self._requests.one("create"):
            checked = await creating.create_checked(self._inner, key, data, long_lived=long_lived)
        self._observer.count(Counter.STORE_SENT_BYTES, len(data))
        if new := getattr(self._inner, "checksum_probes", 0) - self._probes:
            self._probes += new
            self._observer.count(Counter.STORE_REQUESTS, new, op="create", result="probe")
        return checked

    async def scrub(self, prefix: str) -> None:
        await scrub_objects(self._inner, prefix)

    async def checks_writes(self) -> bool:
        return await creating.checks_writes(self._inner)

    async def replace(self, key: str, data: Buffer, *, etag: str) -> str:
        with self._requests.one("replace"):
            etag = await self._inner.replace(key, data, etag=etag)
        self._observer.count(Counter.STORE_SENT_BYTES, len(data))
        return etag

    async def get(
        self, key: str, *, start: int = 0, length: int | None = None
    ) -> tuple[Buffer, ObjectInfo]:
        with self._requests.one("get"):
            data, info = await self._inner.get(key, start=start, length=length)
        self._observer.count(Counter.STORE_RECEIVED_BYTES, len(data))
        return data, info

    async def can_link(self) -> bool:
        return await can_link(self._inner)

    async def link(self, source: str, key: str) -> bool:
        with self._requests.one("link"):
            return await link_object(self._inner, source, key)

    async def get_ranges(self, key: str, ranges: Sequence[Range]) -> Sequence[Buffer]:
        with self._requests.one("get"):
            parts = await get_ranges(self._inner, key, ranges)
        self._observer.count(Counter.STORE_RECEIVED_BYTES, sum(map(len, parts)))
        return parts

    async def head(self, key: str) -> ObjectInfo | None:
        with self._requests.one("head"):
            return await self._inner.head(key)

    async def list(
        self, prefix: str, *, start_after: str = ""
    ) -> AsyncIterator[Sequence[ObjectInfo]]:
        pages = aiter(self._inner.list(prefix, start_after=start_after))
        with self._requests.one("list"):
            page = await anext(pages, None)
        while page is not None:
            yield page
            page = await anext(pages, None)
            if page is not None:
                self._observer.count(Counter.STORE_REQUESTS, op="list", result="ok")

    async def write_stream(self, key: str, parts: AsyncIterable[Buffer]) -> int:
        with self._requests.one("write_stream"):
            size = await self._inner.write_stream(key, parts)
        self._observer.count(Counter.STORE_SENT_BYTES, size)
        return size

    async def delete(self, keys: Sequence[str]) -> None:
        with self._requests.one("delete"):
            await self._inner.delete(keys)

    async def probe(self, feature: Feature) -> str | None:
        return await self._inner.probe(feature)

    def local_path(self, key: str) -> Path | None:
        return self._inner.local_path(key)

    async def clock_ms(self) -> int | None:
        return await self._inner.clock_ms()

    async def close(self) -> None:
        await self._inner.close()
