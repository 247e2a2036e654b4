"""Backups, restores and ``doctor`` end with an error if their directory hangs."""

import asyncio
import io
import os
import threading
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace

import pytest

import woodpecker as wp
from woodpecker.cli.cluster.examine import examine
from woodpecker.tools import backup


class Mount:
    """Holds all calls below a directory, from the first call of one kind for one name on."""

    def __init__(self, root, call, name):
        self._root, self._first = str(root), (call, name)
        self.held = []
        self.released = threading.Event()

    def enter(self, call, path):
        if not str(path).startswith(self._root) or self.released.is_set():
            return
        thread = threading.current_thread()
        assert thread.daemon, f"{call} of {path} could block the event loop or the exit"
        if self.held or (call, Path(path).name) == self._first:
            self.held.append(thread)
            # Only the calls that hang run out of time, however busy the machine is.
            thread.ticks = 10**9
            self.released.wait(60)

    def guard(self, call, real):
        def guarded(target, *args, **kwargs):
            self.enter(call, target.name if isinstance(target, io.FileIO) else target)
            return real(target, *args, **kwargs)

        return guarded


@asynccontextmanager
async def hanging(root, call, name):
    mount = Mount(root, call, name)

    class File(io.FileIO):
        read = mount.guard("read", io.FileIO.read)
        write = mount.guard("write", io.FileIO.write)

    def open_file(path, mode, opener=None, **_):
        return File(path, mode, opener=opener)

    def open_below_root(path, *args, real=open, **kwargs):
        is_below = str(path).startswith(str(root))
        return (mount.guard("open", open_file) if is_below else real)(path, *args, **kwargs)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("woodpecker.base.runtime.file_pool.TICK_S", 0.002)
        patch.setattr("woodpecker.base.runtime.file_pool.LIMIT_TICKS", 10**6)
        patch.setattr(Path, "open", mount.guard("open", open_file))
        patch.setattr("builtins.open", open_below_root)
        for one in ("stat", "lstat", "mkdir", "unlink"):
            patch.setattr(os, one, mount.guard(one, getattr(os, one)))
        try:
            with pytest.raises(wp.WoodpeckerError, match="check the disk or mount"):
                yield
        finally:
            mount.released.set()
            for thread in mount.held:
                await asyncio.to_thread(thread.join)


@pytest.fixture
async def client():
    async with wp.connect("memory://") as client:
        log = await client.create_log("orders")
        async with log.open_writer() as writer:
            await writer.append(b"paid")
        yield client


@pytest.mark.parametrize(
    ("call", "name"),
    [
        ("lstat", "saved"),
        ("mkdir", "logs"),
        ("open", "orders.wal.part"),
        ("write", "orders.wal.part"),
        ("write", "backup.part"),
    ],
)
async def test_a_backup_fails_and_is_not_finished_later(client, tmp_path, call, name):
    async with hanging(tmp_path, call, name):
        await backup.back_up(client, tmp_path / "saved", lambda *_: None)
    assert not (tmp_path / "saved/backup.json").exists()


@pytest.mark.parametrize(
    ("call", "name"), [("open", "backup.json"), ("open", "orders.wal"), ("read", "orders.wal")]
)
async def test_a_restore_fails(client, tmp_path, call, name):
    await backup.back_up(client, tmp_path, lambda *_: None)
    async with wp.connect("memory://") as new:
        async with hanging(tmp_path, call, name):
            await backup.restore(new, tmp_path, lambda *_: None)
        assert not await new.list_logs()


async def test_the_checks_of_a_new_place_end(tmp_path):
    url = (tmp_path / "place").as_uri()
    async with hanging(tmp_path, "lstat", "place"), backup.open_place(url, creates=True):
        pass


async def test_doctor_ends(tmp_path, monkeypatch):
    monkeypatch.setattr("woodpecker.streaming.auth.issuer_settings.configured", lambda _: ())
    config = SimpleNamespace(text=lambda _: None)
    async with hanging(tmp_path, "stat", "store"):
        await examine(SimpleNamespace(has_store=True, store=str(tmp_path / "store"), config=config))
