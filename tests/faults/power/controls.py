"""Shows that a cut loses what was not synced. Otherwise the other scenarios would prove nothing."""

import mmap
import os
import subprocess
import sys

from tests.faults.power.disk import ForeignMount
from tests.faults.power.log_load import Logs
from tests.faults.power.machine import on_a_machine
from tests.faults.power.scenarios import load_on
from tests.kit.rig.run import Failed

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


async def _overwrite_and_cut(machine, disk):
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
    await machine.cut()
    assert not unsynced.exists() or NEW[:1] not in unsynced.read_bytes(), "an unsynced file is left"
    return path.read_bytes()


@on_a_machine(has_cluster=False)
async def unsynced_writes(run, machine):
    """Control: an unsynced file vanishes, and an unsynced overwrite is torn, undone or kept."""
    disk = machine.add_disk()
    assert set(await _overwrite_and_cut(machine, disk)) == set(b"on"), "the overwrite was not torn"
    assert await _overwrite_and_cut(machine, disk) == OLD, "the overwrite was not undone"
    assert await _overwrite_and_cut(machine, disk) == NEW, "the drive has lost what it was to keep"


@on_a_machine(has_cluster=False)
async def log_without_syncs(run, machine):
    """Control: a power cut loses an entry of a log that does not sync its segments."""
    machine.always_lose("lost")
    disk = machine.add_disk()
    # Every other sync flushes the drive too, so a single cut may happen to lose nothing.
    for attempt in range(20):
        store = disk.path / f"store-{attempt}"
        async with wp.connect(store) as client:
            await client.create_log("first")
        logs = Logs(run, machine, store, syncs="no")
        await logs.start(["cursor"])
        await machine.cut(flushes=3)
        try:
            await logs.check()
        except (Failed, wp.Corrupt) as error:
            run.say(f"  the check says: {error}")
            if "lost entries" in str(error):
                return
    raise Failed("control", "a log without syncs has lost no entry")


@on_a_machine(has_cluster=False)
async def server_without_syncs(run, machine):
    """Control: a power cut loses Kafka's and native messages if a server does not sync."""
    machine.always_lose("lost")
    disk, careless = machine.add_disk(), (sys.executable, "-c", WITHOUT_SYNCS)
    unharmed = {("kafka in", "acks=1 in", "transactions in"), ("native",)}
    for attempt in range(20):
        # With the default settings, no checkpoint gets ahead of the log within these seconds.
        server = machine.server(disk.path / f"store-{attempt}", program=careless, settings={})
        load = await load_on(run, await server.start()).start()
        await run.sleep(0, 1)
        await machine.cut(flushes=1)
        await server.start()
        for one in await load.violations():
            run.say(f"  the check says: {one}")
            if one.rule == "loss":
                unharmed = {clients for clients in unharmed if not one.text.startswith(clients)}
        run.loads.remove(load)
        await server.kill()
        if not unharmed:
            return
    raise Failed("control", f"these clients have lost nothing: {unharmed}")


@on_a_machine(has_cluster=False)
async def foreign_mounts(run, machine):
    """Control: a disk refuses to shut down any other file system."""
    import pytest

    # Both of the others are the run's own.
    disk, other, memory = machine.add_disk(), machine.add_disk(), run.directory / "memory"
    memory.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "tmpfs", memory], check=True)
    for path in (other.path, memory):
        fd = os.open(path, os.O_RDONLY)
        with pytest.raises(ForeignMount, match=str(path)):
            disk.shut_down(fd)
        os.close(fd)
        run.struck("refused shutdowns")
        (path / "still writable").touch()
    subprocess.run(["umount", memory], check=True)
