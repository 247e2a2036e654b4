"""The distant bucket as a model: the product runs on virtual time, and only requests take any.

Objects are kept compressed, so a run can write many gigabytes if its payloads compress well.
"""

import asyncio
import random
from bisect import bisect_left, bisect_right, insort
from collections.abc import AsyncIterable, AsyncIterator, Callable, Coroutine, Sequence
from copy import deepcopy
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from woodpecker.app.client import connect_through
from woodpecker.bench.distant.distance import Distance, Traffic
from woodpecker.errors import AlreadyExists, Conflict, NotFound
from woodpecker.log.client import Client
from woodpecker.log.formats import lz4
from woodpecker.log.storage import cloud_stream
from woodpecker.log.storage.base import Buffer, Feature, ObjectInfo
from woodpecker.log.storage.cloud import PAGE_OBJECTS
from woodpecker.log.storage.names import byte_range, check_key
from woodpecker.observability.base import SILENT, Observer
from woodpecker.testing import virtual

URL = "s3://model"
CHUNK_BYTES = 1 << 20


def run_model[T](
    work: Callable[[ModelBucket], Coroutine[Any, Any, T]],
    distance: Distance | None = None,
    *,
    link_mb_s: float | None = None,
) -> T:
    """Run ``work`` with a new bucket on a virtual loop. In a running loop, call it in a thread."""
    return virtual.run(work(ModelBucket(distance or Distance(), link_mb_s=link_mb_s)))


@dataclass(slots=True)
class _Content:
    """The bytes of one object, as compressed chunks of ``CHUNK_BYTES``."""

    size: int = 0
    chunks: list[bytes] = field(default_factory=list)

    def extend(self, data: Buffer) -> _Content:
        view = memoryview(data)
        self.size += len(view)
        if (self.size - len(view)) % CHUNK_BYTES:
            view = memoryview(lz4.decompress_block(self.chunks.pop(), CHUNK_BYTES) + view)
        for start in range(0, len(view), CHUNK_BYTES):
            self.chunks.append(lz4.compress_block(view[start : start + CHUNK_BYTES]))
        return self

    def read(self, start: int, end: int) -> memoryview:
        first, last = start // CHUNK_BYTES, -(-end // CHUNK_BYTES)
        joined = b"".join(lz4.decompress_block(one, CHUNK_BYTES) for one in self.chunks[first:last])
        return memoryview(joined)[start - first * CHUNK_BYTES : end - first * CHUNK_BYTES]


class ModelBucket:
    """An ``ObjectStore`` that any number of clients share. It also holds their metadata.

    Args:
        link_mb_s: the bandwidth that all requests share. The default is no limit.
    """

    url = URL

    def __init__(self, distance: Distance, *, link_mb_s: float | None = None) -> None:
        self.distance = distance
        self.link_mb_s = link_mb_s
        self.runtime = virtual.VirtualRuntime(distance.seed)
        self._chance = random.Random(distance.seed)  # noqa: S311  latencies are no secret
        self._objects: dict[str, tuple[_Content, ObjectInfo]] = {}
        self._sorted_keys: list[str] = []
        self._traffic = Traffic()
        self._writes = 0
        self._link = asyncio.Lock()

    def connect(self, *, background: bool = True, observer: Observer = SILENT) -> Client:
        """Return a client with default settings, as another process would have it."""
        return connect_through(
            self, URL, runtime=self.runtime, background=background, observer=observer
        )

    def traffic(self) -> Traffic:
        """Return what the bucket has been asked so far. Subtract an earlier result for a span."""
        return deepcopy(self._traffic)

    async def create(self, key: str, data: Buffer, *, long_lived: bool = False) -> str:
        """See the port."""
        etag = await self._put(check_key(key), data, None)
        if etag is None:
            raise AlreadyExists(f"{URL}: object {key} is there already")
        return etag

    async def replace(self, key: str, data: Buffer, *, etag: str) -> str:
        """See the port."""
        written = await self._put(check_key(key), data, etag)
        if written is None:
            raise Conflict(f"{URL}: object {key} is not at version {etag}", actual=None)
        return written

    async def get(
        self, key: str, *, start: int = 0, length: int | None = None
    ) -> tuple[Buffer, ObjectInfo]:
        """See the port."""
        found = await self._request("get", lambda: self._objects.get(check_key(key)))
        if found is None:
            raise NotFound(f"{URL}: no object {key}")
        content, info = found
        first, end = byte_range(info.size, start, length)
        await self._transfer("get", end - first)
        return content.read(first, end), info

    async def head(self, key: str) -> ObjectInfo | None:
        """See the port."""
        found = await self._request("head", lambda: self._objects.get(check_key(key)))
        return None if found is None else found[1]

    async def list(
        self, prefix: str, *, start_after: str = ""
    ) -> AsyncIterator[Sequence[ObjectInfo]]:
        """See the port."""

        def next_page() -> Sequence[ObjectInfo]:
            keys = self._sorted_keys
            first = max(bisect_left(keys, prefix), bisect_right(keys, last))
            end = bisect_right(keys, prefix, key=lambda key: key[: len(prefix)])
            return [self._objects[key][1] for key in keys[first : min(end, first + PAGE_OBJECTS)]]

        last = start_after
        while page := await self._request("list", next_page):
            yield page
            if len(page) < PAGE_OBJECTS:
                return
            last = page[-1].key

    async def write_stream(self, key: str, parts: AsyncIterable[Buffer]) -> int:
        """Upload in parts of the same size, and as many at once, as the real adapter does."""
        check_key(key)
        content, sent_bytes = _Content(), 0
        sending: set[asyncio.Task[None]] = set()
        try:
            async for part in parts:
                content.extend(part)
                while content.size - sent_bytes > cloud_stream.PART_BYTES:
                    if not sent_bytes:
                        await self._send(0)  # This request starts the multipart upload.
                    while len(sending) >= cloud_stream.parts_at_once(parts):
                        _, sending = await asyncio.wait(sending, return_when="FIRST_COMPLETED")
                    sending.add(asyncio.create_task(self._send(cloud_stream.PART_BYTES)))
                    sent_bytes += cloud_stream.PART_BYTES
            await asyncio.gather(*sending, self._send(content.size - sent_bytes))
        finally:
            for task in sending:
                task.cancel()
        if sent_bytes:
            await self._send(0)  # This request completes it.
        self._store(key, content)
        return content.size

    async def delete(self, keys: Sequence[str]) -> None:
        """See the port."""
        if keys:
            await self._request("delete", lambda: self._remove(keys))

    async def probe(self, feature: Feature) -> str | None:
        """The model has every feature."""
        return None

    def local_path(self, key: str) -> Path | None:
        """No object of the model is a file."""
        return None

    async def clock_ms(self) -> int | None:
        """See the port."""
        return self.runtime.now_us() // 1000

    async def close(self) -> None:
        """Do nothing, because other clients may still use the bucket."""

    async def _put(self, key: str, data: Buffer, expected: str | None) -> str | None:
        def write() -> str | None:
            found = self._objects.get(key)
            if (None if found is None else found[1].etag) != expected:
                return None
            return self._store(key, _Content().extend(data))

        await self._transfer("put", len(data))
        return await self._request("put", write)

    async def _send(self, size_bytes: int) -> None:
        await self._transfer("put", size_bytes)
        await self._request("put", lambda: None)

    async def _request[T](self, kind: str, effect: Callable[[], T]) -> T:
        """Spend one latency. The request takes effect halfway through it."""
        self._traffic.requests[kind] += 1
        half_s = self.distance.latency_s(kind, self._chance) / 2
        await asyncio.sleep(half_s)
        result = effect()
        await asyncio.sleep(half_s)
        return result

    async def _transfer(self, kind: str, size_bytes: int) -> None:
        self._traffic.bytes[kind] += size_bytes
        loop = asyncio.get_running_loop()
        done_at = loop.time() + self.distance.transfer_s(size_bytes)
        if self.link_mb_s is not None:
            # Requests take turns on the link chunk by chunk, and so share it evenly.
            for start in range(0, size_bytes, CHUNK_BYTES // 4):
                async with self._link:
                    chunk_bytes = min(CHUNK_BYTES // 4, size_bytes - start)
                    await asyncio.sleep(chunk_bytes / (self.link_mb_s * 1e6))
        await asyncio.sleep(done_at - loop.time())

    def _remove(self, keys: Sequence[str]) -> None:
        for key in keys:
            if self._objects.pop(key, None) is not None:
                del self._sorted_keys[bisect_left(self._sorted_keys, key)]

    def _store(self, key: str, content: _Content) -> str:
        if key not in self._objects:
            insort(self._sorted_keys, key)
        self._writes += 1
        now_ms = self.runtime.now_us() // 1000
        info = ObjectInfo(key=key, size=content.size, etag=str(self._writes), modified_ms=now_ms)
        self._objects[key] = content, info
        return info.etag
