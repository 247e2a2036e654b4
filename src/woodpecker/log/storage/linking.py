"""Links objects through the port, and reads scattered parts of them.

The class of a store says whether it can, so a wrapper that hides this only costs a copy.
"""

from collections.abc import Awaitable, Callable, Sequence
from typing import cast

from woodpecker.base.runtime.waves import in_pool
from woodpecker.log.storage.base import Buffer, LinkingStore, ObjectStore, Range

READS_AT_ONCE = 8
GAP_BYTES = 256 << 10  # a bucket sends this much faster than it answers another request
SPAN_BYTES = 4 << 20


async def can_link(store: ObjectStore) -> bool:
    """Return whether a store can give an object a second key."""
    return issubclass(type(store), LinkingStore) and await cast("LinkingStore", store).can_link()


async def link(store: ObjectStore, source: str, key: str) -> bool:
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

    return [part for parts in await in_pool(get, spans, READS_AT_ONCE) for part in parts]
