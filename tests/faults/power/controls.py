"""Shows that a cut loses what was not synced. Otherwise the other scenarios would prove nothing."""

from __future__ import annotations

import mmap
import os
import subprocess
import sys

import pytest
from tests.faults.power import channel_load, kafka_load, log_load
from tests.faults.power.disk import ForeignMount
from tests.faults.power.history import Lost
from tests.faults.power.scenarios import Topics

import woodpecker as wp

OLD, NEW = b"o" * (1 << 20), b"n" * (1 << 20)
# Other files stay synced, or the server would find them damaged before any message is missed.
WITHOUT_SYNCS = """
import os
from woodpecker.__main__ import main
sync = os.fdatasync
os.fdatasync = lambda fd: os.readlink(f"/proc/self/fd/{fd}").endswith(".seg") or sync(fd)
main()
"""


def _overwrite_and_cut(machine, disk):
    """Return what is left of a direct overwrite that was not synced."""
    path = disk.path / f"overwritten-{machine.cuts}"
    with path.open("wb", buffering=0) as file:
        file.write(OLD)
        os.fsync(file.fileno())
    os.fsync(folder := os.open(disk.path, os.O_RDONLY))
    os.close(folder)
    with mmap.mmap(-1, len(NEW)) as aligned:
        aligned.write(NEW)
        fd = os.open(path, os.O_WRONLY | os.O_DIRECT)
        for offset in range(0, len(NEW), 1 << 15):
            os.pwrite(fd, memoryview(aligned)[offset : offset + (1 << 15)], offset)
        os.close(fd)
    (unsynced := disk.path / "unsynced").write_bytes(NEW)
    machine.cut()
    assert not unsynced.exists() or NEW[:1] not in unsynced.read_bytes(), "an unsynced file is left"
    return path.read_bytes()


def unsynced_writes(machine, _cuts):
    """An unsynced file vanishes, and an unsynced overwrite is torn, undone or kept by the drive."""
    disk = machine.add_disk()
    assert set(_overwrite_and_cut(machine, disk)) == set(b"on"), "the overwrite was not torn"
    assert _overwrite_and_cut(machine, disk) == OLD, "the overwrite was not undone"
    assert _overwrite_and_cut(machine, disk) == NEW, "the drive has lost what it was to keep"


def log_without_syncs(machine, _cuts):
    """The check finds a lost entry in a log whose ``fdatasync`` does nothing."""
    machine.always_lose("lost")
    disk = machine.add_disk()
    # Every other sync flushes the drive too, so a single cut may happen to lose nothing.
    for attempt in range(20):
        store = disk.path / f"store-{attempt}"
        machine.history.path.write_text("")
        with wp.blocking.connect(store) as client:
            client.create_log("first")
        machine.start_load(log_load, store, "syncs=no")
        machine.wait_for_progress(["cursor"])
        machine.cut(flushes=3)
        try:
            log_load.check(machine.history, store)
        except (Lost, wp.Corrupt) as error:
            print(f"the check says: {error}")
            if str(error).startswith("lost entries"):
                return
    raise AssertionError("a log without syncs has lost no entry")


def server_without_syncs(machine, _cuts):
    """The checks of Kafka's and of native clients each find a loss if a server does not sync."""
    machine.always_lose("lost")
    # With the default settings, no checkpoint gets ahead of the log within these seconds.
    machine.settings.clear()
    disk = machine.add_disk()
    for load in (kafka_load, channel_load):
        is_found = any(_finds_a_loss(machine, disk, load) for _ in range(10))
        assert is_found, f"{load.__name__} has found no loss"


def _finds_a_loss(machine, disk, load):
    store = disk.path / f"store-{machine.cuts}"
    machine.history.path.write_text("")
    careless = (sys.executable, "-c", WITHOUT_SYNCS, "up", "--store", store, "--port", 7300)
    machine.wait_until_ready(machine.start(*careless))
    Topics(machine)
    machine.start_load(load)
    machine.wait_for_progress(load.PROGRESS)
    machine.cut(flushes=1)
    machine.wait_until_ready(machine.start_server(store))
    try:
        load.check(machine.history)
    except Lost as error:
        print(f"the check says: {error}")
        return True
    finally:
        machine.kill()
    return False


def foreign_mounts(machine, _cuts):
    """A disk refuses to shut down any other file system. Both others here are the test's own."""
    disk, other, memory = machine.add_disk(), machine.add_disk(), machine.directory / "memory"
    memory.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "tmpfs", memory], check=True)
    for path in (other.path, memory):
        fd = os.open(path, os.O_RDONLY)
        with pytest.raises(ForeignMount, match=str(path)):
            disk.shut_down(fd)
        os.close(fd)
        (path / "still writable").touch()
    subprocess.run(["umount", memory], check=True)


SCENARIOS = (unsynced_writes, log_without_syncs, server_without_syncs, foreign_mounts)
