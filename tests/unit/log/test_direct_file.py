"""Files on file systems that lack what most have."""

import asyncio
import errno
import fcntl
import os
from types import SimpleNamespace

import pytest

import woodpecker as wp
from woodpecker.base.runtime.threads import Threads
from woodpecker.log.disk import direct_file
from woodpecker.log.disk.direct_file import ZEROS_BYTES, DataFile, make_buffer
from woodpecker.log.journal.disk_writes import Write, Writer, ZeroAhead


@pytest.fixture
def no_fallocate(monkeypatch):
    """As ext2, ext3 and jfs: the C library writes single bytes instead, which O_DIRECT refuses."""

    def refuse(*_: object) -> None:
        raise OSError(errno.EINVAL, "Invalid argument")

    monkeypatch.setattr(os, "posix_fallocate", refuse)


def test_room_is_made_with_zeros_where_nothing_else_helps(tmp_path, no_fallocate) -> None:
    file = DataFile.open(tmp_path / "f", os.O_RDWR | os.O_CREAT)
    file.allocate(4096, ZEROS_BYTES + 8192)
    assert file.size == ZEROS_BYTES + 8192
    with make_buffer(8192) as buffer, memoryview(buffer) as there:
        assert file.read(there, ZEROS_BYTES) == 8192
        assert bytes(there) == bytes(8192)
    file.close()


async def test_a_log_lives_there(tmp_path, no_fallocate) -> None:
    async with wp.connect(tmp_path / "store") as client:
        log = await client.create_log("a")
        async with await log.open_writer() as writer:
            assert await writer.append(b"x" * 100_000) == 0
        assert [entry.payload async for entry in log.read()] == [b"x" * 100_000]


def test_a_full_disk_stays_one(tmp_path, monkeypatch) -> None:
    def refuse(*_: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(os, "posix_fallocate", refuse)
    file = DataFile.open(tmp_path / "f", os.O_RDWR | os.O_CREAT)
    with pytest.raises(OSError, match="No space left"):
        file.allocate(0, 8192)
    assert file.size == 0
    file.close()


@pytest.fixture
def plain_system(monkeypatch):
    """A file system that refuses O_DIRECT, and a Python without RWF_DSYNC, such as conda-forge's."""
    real_open = os.open

    def refuse_direct(path, flags, *args, **kwargs):
        if flags & os.O_DIRECT:
            raise OSError(errno.EINVAL, "Invalid argument")
        return real_open(path, flags, *args, **kwargs)

    monkeypatch.setattr(os, "open", refuse_direct)
    monkeypatch.delattr(os, "RWF_DSYNC", raising=False)


def test_buffered_writes_are_durable_on_every_python(tmp_path, plain_system) -> None:
    file = DataFile.open(tmp_path / "f", os.O_RDWR | os.O_CREAT)
    file.write(memoryview(b"x" * 4096), 0)
    assert fcntl.fcntl(file.fd, fcntl.F_GETFL) & os.O_DSYNC
    file.close()
    assert (tmp_path / "f").read_bytes() == b"x" * 4096


async def test_an_unexpected_error_of_the_journal_thread_fails_the_write(tmp_path, monkeypatch):
    file, writer = DataFile.open(tmp_path / "f", os.O_RDWR | os.O_CREAT), Writer()
    zeros = ZeroAhead(file, Threads("zeros", 1), 0)
    monkeypatch.delattr(os, "pwritev")
    with pytest.raises(OSError, match="AttributeError"):
        await asyncio.wait_for(writer.put(Write(file, zeros, [memoryview(bytes(1 << 20))], 0)), 5)
    assert writer.has_failed
    await writer.close()
    file.close()


@pytest.mark.parametrize(("sector_bytes", "is_direct"), [(4096, True), (16384, False)])
def test_larger_sectors_than_units_are_written_through_the_page_cache(
    tmp_path, monkeypatch, sector_bytes, is_direct
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(os, "fstat", lambda _: SimpleNamespace(st_blksize=16384))
        patch.setattr(direct_file, "_direct_alignment", lambda _: sector_bytes)
        file = DataFile.open(tmp_path / "f", os.O_RDWR | os.O_CREAT | os.O_EXCL)
    flags = fcntl.fcntl(file.fd, fcntl.F_GETFL) & (os.O_DIRECT | os.O_DSYNC)
    assert (file.is_direct, flags) == (is_direct, os.O_DIRECT if is_direct else os.O_DSYNC)
    assert direct_file._direct_alignment(file.fd) in (0, 512, 1024, 2048, 4096)
    file.close()
