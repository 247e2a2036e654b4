"""Port: an object store with create-if-absent, and compare-and-swap where it has it.

Keys are relative to the store's root prefix: ASCII, parts joined by ``/``. Adapters translate every
error of their SDK into the ones below, in one place, and quote what the service said without its secrets. They
never retry a conditional write that may have arrived: the caller can find out what became of it. After a time-out,
a cut connection, 409 or 5xx a write is ``OutcomeUnknown``. Listings are sorted and follow every page.
"""

from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Sequence
from pathlib import Path
from typing import Literal, Protocol, cast, runtime_checkable

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.waves import in_pool

Buffer = bytes | bytearray | memoryview
Range = tuple[int, int]
"""A start and a length."""
Feature = Literal["create_if_absent", "compare_and_swap"]
# Scattered ranges are read in spans, since a bucket sends a gap faster than it answers a request.
GAP_BYTES, SPAN_BYTES, SPANS_AT_ONCE = 256 << 10, 4 << 20, 8


@dataclass(frozen=True, slots=True, kw_only=True)
class ObjectInfo:
    """One listed object. ``etag`` is opaque and fits ``replace(etag=)`` of the same store."""

    key: str
    size: int
    etag: str
    modified_ms: int  # by the store's clock; 0 where unknown


@dataclass(frozen=True, slots=True)
class WideStream:
    """Parts for ``write_stream``, with hints that a store may ignore.

    Attributes:
        at_once_bytes: how many bytes to send at once.
        long_lived: as in ``create``. Parts without hints are long-lived too.
        is_retried: the caller sends everything again after OutcomeUnknown, so the store may try a
            short time limit first.
        is_narrow: memory matters more than speed, so the store sends less at once than usual.
        is_read_back: the caller checks the stored object itself, so the store need not.
    """

    parts: AsyncIterable[Buffer]
    at_once_bytes: int
    long_lived: bool = True
    is_retried: bool = False
    is_narrow: bool = False
    is_read_back: bool = False

    def __aiter__(self) -> AsyncIterator[Buffer]:
        return aiter(self.parts)


class ObjectStore(Protocol):
    """A bucket or directory, under one root prefix."""

    @property
    def url(self) -> str:
        """The store's URL without secrets, for messages."""

    async def create(self, key: str, data: Buffer, *, long_lived: bool = False) -> str:
        """Write a new object in one request; return its etag. ``data`` must not change meanwhile.

        A read-only view is a promise that it never changes: it may be sent without a copy, and later.
        A ``long_lived`` object gets the storage class that the store was opened with, if any.

        Raises:
            AlreadyExists: the key is taken, perhaps by an earlier try of this very write.
            OutcomeUnknown: no definite answer (time-out, cut, 409, 5xx): the object may appear, even later.
            Unavailable: certainly not sent. InvalidRequest, NotFound: credentials or bucket refused.
        Cancellation: the object may still be written.
        """

    async def replace(self, key: str, data: Buffer, *, etag: str) -> str:
        """Overwrite the object if its etag still is ``etag``; return the new etag.

        Raises:
            Conflict: another version is there, or none.
            OutcomeUnknown, Unavailable, InvalidRequest: as in ``create``.
        """

    async def get(
        self, key: str, *, start: int = 0, length: int | None = None
    ) -> tuple[Buffer, ObjectInfo]:
        """Read an object, or ``length`` bytes from ``start`` (negative: from the end); less at the end.

        Reads are retried inside, bounded. ``ObjectInfo.size`` is the whole object's.
        Raises:
            NotFound: no such object. Unavailable: the store did not answer.
        """

    async def head(self, key: str) -> ObjectInfo | None:
        """Facts of one object, or None. Raises: Unavailable."""

    def list(self, prefix: str, *, start_after: str = "") -> AsyncIterator[Sequence[ObjectInfo]]:
        """Objects whose key starts with ``prefix``, sorted by key, in pages. Raises: Unavailable."""

    async def write_stream(self, key: str, parts: AsyncIterable[Buffer]) -> int:
        """Write one object from parts without holding it all (multipart, temporary file).

        Visible only when complete; an older object at the key is replaced. Only for keys whose
        content is determined by the key, never for blocks or records. Returns the size in bytes.
        Raises:
            OutcomeUnknown, Unavailable, InvalidRequest: as in ``create``; unfinished parts are dropped.
        """

    async def delete(self, keys: Sequence[str]) -> None:
        """Delete objects; absent ones are no error. Retried inside, bounded.

        Raises:
            OutcomeUnknown: any of the objects may be gone, or may still go, even if written again.
            Unavailable: the deletion has ended early, and will have no later effect.
        """

    async def probe(self, feature: Feature) -> str | None:
        """Try ``feature`` on the real store with a key of its own; None if it works, else what is wrong."""

    def local_path(self, key: str) -> Path | None:
        """Where the object lies (or would) in this machine's file system; None for any other store."""

    async def clock_ms(self) -> int | None:
        """The store's wall clock now, or None where it shows none."""

    async def close(self) -> None:
        """Release connections, after those under way have ended."""


@runtime_checkable
class KeepsRemains(Protocol):
    """An optional capability of an ``ObjectStore`` that keeps bytes which no listing shows."""

    async def scrub(self, prefix: str) -> None:
        """Remove such bytes below a prefix that ends in a slash, or those of one record's key.

        Raises: Unavailable: some are left, so call it again.
        """


async def scrub_objects(store: ObjectStore, prefix: str) -> None:
    """Scrub a store that can be scrubbed. Every wrapper of a store must pass this on."""
    if isinstance(store, KeepsRemains):
        await store.scrub(prefix)


@runtime_checkable
class SyncingStore(Protocol):
    """An optional capability of an ``ObjectStore``. Use it through ``creating.py``."""

    async def checks_writes(self) -> bool:
        """Return whether reading an object back would show no more than its write has [C920].

        If so, ``create`` and ``write_stream`` succeed only after they have synced the object, and
        have checked its length and its last block.
        """


@runtime_checkable
class ChecksumStore(Protocol):
    """An optional capability of an ``ObjectStore``. Use it through ``creating.py``."""

    async def create_checked(self, key: str, data: Buffer, *, long_lived: bool = False) -> bool:
        """Do the same as ``create``, and return whether the store has compared a checksum [C920].

        True proves that the object has the bytes that ``data`` had while it was sent. False proves
        nothing. The call fails only where ``create`` could, and leaves no other object behind.
        """


@runtime_checkable
class LinkingStore(Protocol):
    """An optional capability of an ``ObjectStore``. Use it through the functions below."""

    async def can_link(self) -> bool:
        """Return whether ``link`` is likely to work, and many small reads are cheap."""

    async def link(self, source: str, key: str) -> bool:
        """Give an object a second key without copying it, or return False if that is impossible.

        The new key is durable on return, and deleting either leaves the other whole. Repeating the
        call is harmless.

        Raises: NotFound: the source is gone. OutcomeUnknown, Unavailable: as in ``create``.
        """

    async def get_ranges(self, key: str, ranges: Sequence[Range]) -> Sequence[Buffer]:
        """Do the same as ``get`` for each range, in one request. The key must be durable."""


async def can_link(store: ObjectStore) -> bool:
    """Return whether a store can give an object a second key."""
    return issubclass(type(store), LinkingStore) and await cast("LinkingStore", store).can_link()


async def link_object(store: ObjectStore, source: str, key: str) -> bool:
    """Do what ``LinkingStore.link`` describes, in any store."""
    is_able = issubclass(type(store), LinkingStore)
    return is_able and await cast("LinkingStore", store).link(source, key)


async def get_ranges(store: ObjectStore, key: str, ranges: Sequence[Range]) -> Sequence[Buffer]:
    """Read ascending ranges of an object in any store, since a restore may have moved it there."""
    if issubclass(type(store), LinkingStore):
        return await cast("LinkingStore", store).get_ranges(key, ranges)

    async def read(start: int, length: int) -> Buffer:
        return (await store.get(key, start=start, length=length))[0]

    return await read_in_spans(read, ranges)


async def read_in_spans(
    read: Callable[[int, int], Awaitable[Buffer]], ranges: Sequence[Range]
) -> Sequence[Buffer]:
    """Read ascending ranges, with one call for those that lie near each other."""
    spans: list[list[Range]] = []
    for start, length in ranges:
        is_near = bool(spans) and start - sum(spans[-1][-1]) <= GAP_BYTES
        if is_near and start + length - spans[-1][0][0] <= SPAN_BYTES:
            spans[-1].append((start, length))
        else:
            spans.append([(start, length)])

    async def get(span: list[Range]) -> list[Buffer]:
        first = span[0][0]
        data = await read(first, sum(span[-1]) - first)
        # Copies let go of the gaps.
        return [bytes(memoryview(data)[start - first :][:length]) for start, length in span]

    return [part for parts in await in_pool(get, spans, SPANS_AT_ONCE) for part in parts]
