"""Large objects in a directory: direct writes and reads, their fallbacks, and the check of the end."""

import asyncio
import errno
import fcntl
import os
import random
import sys
import threading
from itertools import pairwise

import pytest
from tests.kit.conformance.object_store import stream

from woodpecker.base.host import filesystems
from woodpecker.base.host.buffer_pool import BUFFERS
from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.errors import Unavailable
from woodpecker.log.storage import local, local_files
from woodpecker.log.storage.local import LARGE_BYTES, LocalObjectStore
from woodpecker.log.storage.names import BulkLength

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux has O_DIRECT")

MIB = 1 << 20
NOISE = random.Random(1).randbytes(LARGE_BYTES + MIB)
DATA = NOISE[: LARGE_BYTES + 4_321]
WAYS = ["bytes", "pooled", "unaligned", "stream"]


@pytest.fixture
async def store(tmp_path, monkeypatch):
    monkeypatch.setattr(filesystems, "file_system_of", lambda _: "ext4")
    store = LocalObjectStore(tmp_path, SystemRuntime())
    yield store
    await store.close()


def is_direct(fd):
    return bool(fcntl.fcntl(fd, fcntl.F_GETFL) & os.O_DIRECT)


def replace_call(monkeypatch, name, call, module=os):
    real = getattr(module, name)
    monkeypatch.setattr(module, name, lambda *args: call(real, *args))


async def put(store, way, data=DATA):
    if way == "stream":
        cuts = [0, 1, 5_000, 5_000, MIB, MIB + 7, 4 * MIB - 1, len(data)]
        parts = [data[begin:end] for begin, end in pairwise(cuts)]
        assert await store.write_stream("a/0", stream(parts)) == len(data)
    elif way == "bytes":
        await store.create("a/0", data)
    else:
        view = BUFFERS.take(len(data) + (way == "unaligned"))[way == "unaligned" :]
        view[:] = data
        await store.create("a/0", view.toreadonly())


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("extra_bytes", [1, 4_096, 4_097, MIB])
async def test_only_the_last_partial_unit_goes_through_the_cache(
    store, monkeypatch, way, extra_bytes
):
    data, written = NOISE[: LARGE_BYTES + extra_bytes], {False: 0, True: 0}

    def write(real, fd, piece):
        written[is_direct(fd)] += (count := real(fd, piece))
        return count

    replace_call(monkeypatch, "write", write)
    await put(store, way, data)
    assert store.local_path("a/0").read_bytes() == data
    assert written == {False: len(data) % 4_096, True: len(data) - len(data) % 4_096}


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("refused", ["flag", "first write", "later write", "half a unit"])
async def test_a_file_system_that_refuses_gets_cached_writes(store, monkeypatch, way, refused):
    def set_flags(real, fd, command, *flags):
        if refused == "flag" and command == fcntl.F_SETFL and flags[0]:
            raise OSError(errno.EINVAL, "no direct I/O")
        return real(fd, command, *flags)

    def write(real, fd, piece):
        if not is_direct(fd):
            return real(fd, piece)
        at = os.lseek(fd, 0, os.SEEK_CUR)
        if refused == "half a unit" and at == 2 * MIB:
            os.lseek(fd, 100, os.SEEK_CUR)
            with open(f"/proc/self/fd/{fd}", "r+b") as cached:
                return os.pwrite(cached.fileno(), piece[:100], at)
        if refused == "first write" or at > 2 * MIB:
            raise OSError(errno.EINVAL, "not aligned")
        return real(fd, piece)

    replace_call(monkeypatch, "fcntl", set_flags, fcntl)
    replace_call(monkeypatch, "write", write)
    await put(store, way)
    assert store.local_path("a/0").read_bytes() == DATA
    assert (await store.get("a/0", start=5, length=BulkLength(MIB)))[0] == DATA[5 : 5 + MIB]


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("call", ["write", "fdatasync"])
@pytest.mark.parametrize("from_bytes", [MIB, len(DATA) - 1_000])
async def test_a_disk_that_fills_leaves_nothing(
    store, tmp_path, monkeypatch, way, call, from_bytes
):
    def fail(real, fd, *args):
        if os.fstat(fd).st_size >= from_bytes:
            raise OSError(errno.ENOSPC, "full")
        return real(fd, *args)

    replace_call(monkeypatch, call, fail)
    with pytest.raises(Unavailable, match="free space"):
        await put(store, way)
    assert os.listdir(tmp_path / "a") == []


@pytest.mark.parametrize("way", ["pooled", "stream"])
@pytest.mark.parametrize("data", [DATA[:9_000], DATA], ids=["small", "large"])
@pytest.mark.parametrize("damage", ["shorter", "longer", "other end"])
async def test_a_file_with_a_wrong_end_gets_no_name(
    store, tmp_path, monkeypatch, way, data, damage
):
    def sync(real, fd):
        if os.fstat(fd).st_size == len(data):
            os.ftruncate(fd, len(data) + (1 if damage == "longer" else -3))
            if damage == "other end":
                os.ftruncate(fd, len(data))
        real(fd)

    replace_call(monkeypatch, "fdatasync", sync)
    with pytest.raises(Unavailable, match="does not end with the bytes that were written"):
        await put(store, way, data)
    assert os.listdir(tmp_path / "a") == []


async def test_only_bulk_reads_bypass_the_cache_and_none_shows_bytes_beyond_its_range(store):
    await put(store, "bytes")
    for start in (0, 1, 4_096, len(DATA) - 200_000, -200_000):
        for length in (150_000, MIB, 10 * MIB):
            plain, _ = await store.get("a/0", start=start, length=length)
            bulk, info = await store.get("a/0", start=start, length=BulkLength(length))
            assert (type(plain), type(bulk), info.size) == (bytes, memoryview, len(DATA))
            assert plain == bytes(bulk) == DATA[start:][:length]
    assert type((await store.get("a/0"))[0]) is bytes


@pytest.mark.parametrize("outcome", ["refused", "short"])
async def test_a_direct_read_returns_only_what_was_read(store, monkeypatch, outcome):
    def read(real, fd, buffers, at):
        if outcome == "refused":
            raise OSError(errno.EINVAL, "not aligned")
        return 0 if at else real(fd, [buffers[0][:8_192]], at)

    await put(store, "bytes")
    replace_call(monkeypatch, "preadv", read)
    found, _ = await store.get("a/0", start=9, length=BulkLength(MIB))
    assert bytes(found) == DATA[9 : 8_192 if outcome == "short" else 9 + MIB]


@pytest.mark.parametrize("way", WAYS)
async def test_a_cancelled_write_keeps_its_buffer_until_its_thread_is_done(
    store, tmp_path, monkeypatch, way
):
    has_begun, may_continue, wrong = threading.Event(), threading.Event(), []

    def write(real, fd, piece):
        has_begun.set()
        may_continue.wait(60)
        at = os.lseek(fd, 0, os.SEEK_CUR)
        wrong.append(bytes(piece) != DATA[at : at + len(piece)])
        return real(fd, piece)

    replace_call(monkeypatch, "write", write)
    writing = asyncio.ensure_future(put(store, way))
    await asyncio.to_thread(has_begun.wait, 60)
    writing.cancel()
    await asyncio.sleep(0)
    for size_bytes in (MIB, len(DATA)):
        BUFFERS.take(size_bytes)[:] = bytes(size_bytes)
    may_continue.set()
    with pytest.raises(asyncio.CancelledError):
        await writing
    await store.close()
    assert set(wrong) == {False}
    assert [one.read_bytes() for one in (tmp_path / "a").iterdir()] in ([], [DATA])


@pytest.mark.parametrize(
    ("kind", "bypasses", "checks"),
    [("xfs", True, True), ("tmpfs", False, True), ("overlay", True, False), ("nfs4", False, False)],
)
async def test_each_file_system_gets_what_it_can_do(store, monkeypatch, kind, bypasses, checks):
    monkeypatch.setattr(filesystems, "file_system_of", lambda _: kind)
    seen = set()
    replace_call(monkeypatch, "write", lambda real, fd, it: seen.add(is_direct(fd)) or real(fd, it))
    assert await store.checks_writes() == checks
    await put(store, "pooled")
    await put(store, "stream")
    assert (True in seen) == bypasses
    assert store.local_path("a/0").read_bytes() == DATA


@pytest.mark.parametrize("is_open", [False, True])
async def test_a_stream_that_is_cancelled_at_its_start_leaves_no_file(
    store, tmp_path, monkeypatch, is_open
):
    loop, is_cancelled = asyncio.get_running_loop(), threading.Event()

    def cancel():
        writing.cancel()
        loop.call_soon(is_cancelled.set)

    def pause(real, *args):
        if (tmp_path / "a").exists() and os.listdir(tmp_path / "a") and not is_cancelled.is_set():
            loop.call_soon_threadsafe(cancel)
            is_cancelled.wait(60)
        return real(*args)

    call, module = ("begin_step", local) if is_open else ("fit_in", local_files)
    replace_call(monkeypatch, call, pause, module)
    writing = asyncio.ensure_future(put(store, "stream"))
    with pytest.raises(asyncio.CancelledError):
        await writing
    await store.close()
    assert os.listdir(tmp_path / "a") == []
