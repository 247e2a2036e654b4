"""macOS acknowledges only after F_FULLFSYNC, and refuses what needs Linux."""

import errno
import fcntl
import os

import pytest

import woodpecker as wp
from woodpecker.log.disk.direct_file import DataFile


@pytest.fixture
def synced(monkeypatch):
    """The inodes that were fully synced, in order."""
    inodes, real = [], fcntl.fcntl

    def record(fd, command, *args):
        result = real(fd, command, *args)
        if command == fcntl.F_FULLFSYNC:
            inodes.append(os.fstat(fd).st_ino)
        return result

    monkeypatch.setattr(fcntl, "fcntl", record)
    return inodes


async def test_a_block_and_then_its_name_are_synced_before_the_acknowledgement(tmp_path, synced):
    async with wp.connect(tmp_path, background=False) as client:
        log = await client.create_log("orders")
        async with await log.open_writer() as writer:
            await writer.append(b"first")
            synced.clear()
            await writer.append(b"second")
            block = max(tmp_path.glob(f"objects/{log.log_id}/0*/0*"))
            assert synced == [block.stat().st_ino, block.parent.stat().st_ino]


def test_a_data_file_does_not_rely_on_o_dsync(tmp_path, synced):
    file = DataFile.open(tmp_path / "data", os.O_RDWR | os.O_CREAT)
    file.sync()
    file.close()
    assert synced == [file.path.stat().st_ino]


@pytest.mark.parametrize("number", [errno.ENOTSUP, errno.ENOTTY, errno.EINVAL])
async def test_a_file_system_without_the_full_sync_is_refused(tmp_path, monkeypatch, number):
    def refuse(*_):
        raise OSError(number, os.strerror(number))

    monkeypatch.setattr(fcntl, "fcntl", refuse)
    with pytest.raises(wp.InvalidRequest, match="lacks F_FULLFSYNC"):
        await wp.connect(tmp_path).open()


@pytest.mark.parametrize(
    "words", ["log create orders --mode file", "up --advertise 127.0.0.1 --dir journal"]
)
def test_what_needs_linux_says_so(command, words):
    assert b"needs Linux: " in command("--store", "store", *words.split(), code=3)
