"""Second keys and scattered reads, in a directory, in memory, and in a store that has neither."""

import errno
import os
import random

import pytest

from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.errors import NotFound
from woodpecker.log.storage.base import can_link, get_ranges, link_object
from woodpecker.log.storage.local import LocalObjectStore
from woodpecker.log.storage.memory import MemoryBucket, MemoryObjectStore
from woodpecker.log.storage.names import BulkLength

DATA = bytes(range(256)) * 4000
RANGES = [(3, 10), (13, 0), (900, 5), (len(DATA) - 2, 5)]


@pytest.fixture(params=["directory", "memory"])
async def store(request, tmp_path):
    is_local = request.param == "directory"
    made = (
        LocalObjectStore(tmp_path, SystemRuntime())
        if is_local
        else MemoryObjectStore(MemoryBucket(links=True))
    )
    await made.create("log/sealed/a", DATA)
    yield made
    await made.close()


async def test_a_link_can_be_repeated_and_outlives_its_source(store):
    assert await can_link(store)
    for _ in range(2):
        assert await link_object(store, "log/sealed/a", "log/archive/b")
    await store.delete(["log/sealed/a"])
    parts = await get_ranges(store, "log/archive/b", RANGES)
    assert [*map(bytes, parts)] == [DATA[start : start + length] for start, length in RANGES]
    with pytest.raises(NotFound):
        await link_object(store, "log/sealed/a", "log/archive/c")
    with pytest.raises(NotFound):
        await get_ranges(store, "log/archive/c", RANGES)


@pytest.mark.parametrize("store", ["directory"], indirect=True)
@pytest.mark.parametrize("number", [errno.EXDEV, errno.EPERM, errno.EMLINK])
async def test_a_file_system_may_refuse_the_link(store, number, monkeypatch):
    def refuse(*_):
        raise OSError(number, os.strerror(number))

    monkeypatch.setattr(os, "link", refuse)
    assert not await link_object(store, "log/sealed/a", "log/archive/b")


async def test_another_store_cannot_link_and_reads_near_ranges_together():
    starts = []

    class Bucket:
        async def get(self, key, *, start, length):
            starts.append(start)
            return DATA[start : start + length], None

    assert not await can_link(Bucket())
    assert not await link_object(Bucket(), "a", "b")
    parts = await get_ranges(Bucket(), "a", RANGES)
    assert parts == [DATA[start : start + length] for start, length in RANGES]
    assert starts == [3, len(DATA) - 2]


@pytest.mark.parametrize("store", ["directory"], indirect=True)
async def test_ranges_of_a_large_file_share_a_buffer_without_overlapping(store):
    data = random.Random(0).randbytes(6 << 20)
    await store.create("log/archive/large", data)
    ranges = [(1, 70_000), (70_001, 0), (81_920, 4096), (99_999, 90_000), (len(data) - 5, 9)]
    bulk = [(start, BulkLength(length)) for start, length in ranges]
    parts = await get_ranges(store, "log/archive/large", bulk)
    assert [*map(bytes, parts)] == [data[start : start + length] for start, length in ranges]
