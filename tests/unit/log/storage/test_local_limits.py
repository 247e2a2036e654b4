"""Calls to a directory end although a system call hangs, and do no harm when it returns."""

import asyncio
import os
import shutil
import threading

import pytest
from tests.kit.conformance.object_store import read

from woodpecker.base.runtime import file_pool
from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.errors import OutcomeUnknown, Unavailable
from woodpecker.log.storage.local import LocalObjectStore
from woodpecker.server import disk_metrics

RECORD = "meta/log/orders"


class Hang:
    """Holds the next calls of a function, and lets the pools' time pass only on request."""

    def __init__(self, monkeypatch):
        self._monkeypatch = monkeypatch
        self._released = threading.Event()
        self.threads = []

    def hold(self, name, count=1, module=os):
        real = getattr(module, name)

        def call(*args, **kwargs):
            is_ours = threading.current_thread() is not threading.main_thread()
            if is_ours and len(self.threads) < count:
                self.threads.append(threading.current_thread())
                self._released.wait(60)
            return real(*args, **kwargs)

        self._monkeypatch.setattr(module, name, call)

    async def outcome(self, store, call, *, ticks=61, held=1):
        task = asyncio.ensure_future(call)
        await asyncio.sleep(0)
        while len(self.threads) < held:
            await asyncio.sleep(0.001)
        for _ in range(ticks):
            store._pool._tick()
        return task

    def release(self):
        self._released.set()

    async def finish(self, store):
        """Close the store while it hangs, and then let its threads run to their end."""
        await store.close()
        self.release()
        for thread in self.threads:
            assert thread.daemon
            thread.join()


@pytest.fixture
def hang(monkeypatch):
    hang = Hang(monkeypatch)
    yield hang
    hang.release()


@pytest.fixture
async def stores(tmp_path):
    both = [LocalObjectStore(tmp_path, SystemRuntime()) for _ in range(2)]
    yield both
    for store in both:
        await store.close()


@pytest.mark.parametrize(("call", "appears"), [("write", False), ("link", True)])
async def test_a_late_write_appears_only_if_its_link_had_begun(stores, hang, call, appears):
    store, other = stores
    hang.hold(call)
    with pytest.raises(OutcomeUnknown, match="has not answered"):
        await (await hang.outcome(store, store.create("a/0", b"late")))
    await hang.finish(store)
    assert (await other.head("a/0") is not None) == appears


@pytest.mark.parametrize("changes", [1, 12])
async def test_a_late_link_does_not_replace_a_newer_record(stores, hang, changes):
    store, other = stores
    etag = await store.create(RECORD, b"first")
    hang.hold("link")
    with pytest.raises(OutcomeUnknown):
        await (await hang.outcome(store, store.replace(RECORD, b"late", etag=etag)))
    for _ in range(changes):
        etag = await other.replace(RECORD, b"newer", etag=etag)
    await hang.finish(store)
    assert await read(other, RECORD) == b"newer"


@pytest.mark.parametrize(("call", "keys"), [("scandir", [RECORD]), ("unlink", ["a/0", "a/1"])])
async def test_a_late_deletion_spares_what_was_written_since(stores, hang, call, keys):
    store, other = stores
    await store.create("a/0", b"old")
    hang.hold(call)
    with pytest.raises(OutcomeUnknown):
        await (await hang.outcome(store, store.delete(keys)))
    await other.create(keys[-1], b"new")
    await hang.finish(store)
    assert await read(other, keys[-1]) == b"new"


async def test_a_large_object_gets_more_time(stores, hang, monkeypatch):
    store, _ = stores
    await store.create("a/0", bytes(1 << 20))
    monkeypatch.setattr(file_pool, "BYTES_PER_TICK", 1 << 10)
    hang.hold("pread")
    reading = await hang.outcome(store, read(store, "a/0"), ticks=500)
    hang.release()
    assert len(await reading) == 1 << 20


async def test_hung_threads_are_bounded_and_serve_again(stores, hang):
    store, other = stores
    await store.create("a/0", b"x")
    hang.hold("pread", count=100)
    calls = [*(store.get("a/0") for _ in range(30)), store.create("a/1", b"refused")]
    ended = asyncio.gather(*calls, return_exceptions=True)
    errors = await (await hang.outcome(store, ended, held=file_pool.THREADS_MAX))
    assert {type(error) for error in errors} == {Unavailable}
    with pytest.raises(Unavailable):
        await other.get("a/0")
    assert len(hang.threads) == file_pool.THREADS_MAX
    hang.release()
    while any(one.is_abandoned for one in hang.threads):
        await asyncio.sleep(0.001)
    assert await read(store, "a/0") == b"x"
    await store.close()
    assert await other.head("a/1") is None


def test_scrapes_leave_out_a_hung_mount_and_share_one_thread(tmp_path, hang, monkeypatch):
    collector = disk_metrics.DiskCollector({"store": str(tmp_path)})
    hang.hold("disk_usage", count=100, module=shutil)
    monkeypatch.setattr(disk_metrics, "WAIT_S", 0.01)
    for _ in range(3):
        assert not any(family.samples for family in collector.collect())
    (thread,) = (one for one in threading.enumerate() if one.name == "woodpecker-disk-usage")
    hang.release()
    thread.join()
    monkeypatch.setattr(disk_metrics, "WAIT_S", 60)
    assert all(family.samples for family in collector.collect())
