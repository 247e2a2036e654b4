"""Writes large objects to a directory in every way, and compares each byte. The key decides them."""

import asyncio
import random
from contextlib import asynccontextmanager, suppress
from functools import cache

from woodpecker.base.host.buffer_pool import BUFFERS
from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.log.storage.local import LARGE_BYTES, LocalObjectStore
from woodpecker.log.storage.names import BulkLength

MIB = 1 << 20
WAYS = ("pooled", "stream", "bytes")
EXTRA_BYTES = (1, 4_096, 777_777, 4_095, MIB)


@cache
def _noise():
    return random.Random(1).randbytes(LARGE_BYTES + 2 * MIB)


def content_of(number):
    at = number * 7_919 % MIB
    return _noise()[at : at + LARGE_BYTES + EXTRA_BYTES[number % len(EXTRA_BYTES)]]


def key_of(number):
    return f"large/{number}"


@asynccontextmanager
async def store_at(path):
    store = LocalObjectStore(path, SystemRuntime())
    try:
        yield store
    finally:
        await store.close()


async def write(store, number):
    data, way = content_of(number), WAYS[number % len(WAYS)]

    async def parts():
        for at in range(0, len(data), 300_001):
            yield data[at : at + 300_001]

    if way == "stream":
        await store.write_stream(key_of(number), parts())
    elif way == "bytes":
        await store.create(key_of(number), data)
    else:
        view = BUFFERS.take(len(data))
        view[:] = data
        await store.create(key_of(number), view.toreadonly())


async def check(store, written):
    """Check that the written objects exist, and that every object with a name is whole."""
    found = [int(one.key.split("/")[1]) async for page in store.list("large/") for one in page]
    assert set(written) <= set(found), f"objects are gone: {set(written) - set(found)}"
    for number in found:
        data = content_of(number)
        for length in (BulkLength(2 * len(data)), None):
            back, info = await store.get(key_of(number), length=length)
            assert info.size == len(data), f"object {number} has a wrong length"
            assert bytes(back) == data, f"object {number} has wrong bytes"
    return found


async def cancel_midway(store, number):
    """Cancel a write once it has begun, or is over."""
    writing, folder = asyncio.ensure_future(write(store, number)), store.local_path("large")
    while not writing.done() and not any(one.name[0] == "." for one in folder.iterdir()):
        await asyncio.sleep(0)
    writing.cancel()
    with suppress(asyncio.CancelledError):
        await writing


async def exercise(path):
    """Write, and cancel writes, while a slow reader keeps what it has read."""
    async with store_at(path) as store:
        await write(store, 0)
        starts = range(7, 4 * MIB, MIB)
        kept = [(await store.get(key_of(0), start=at, length=BulkLength(MIB)))[0] for at in starts]
        for number in (3, 4, 5):
            await cancel_midway(store, number)
        await asyncio.gather(write(store, 1), write(store, 2))
        await check(store, range(3))
        assert b"".join(kept) == content_of(0)[7 : 7 + 4 * MIB]
    async with store_at(path) as store:
        found = await check(store, range(3))
    assert len(list((path / "large").iterdir())) == len(found), "a temporary file is left"
