"""Another user of the machine can neither reach a ``Standalone`` nor pose as its host."""

import os
import sys
import tempfile
from asyncio.subprocess import PIPE
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from tests.integration.sharing.kit import here, said
from tests.processes import running_async

import woodpecker as wp
from woodpecker.base.host import rendezvous
from woodpecker.streaming.sharing import socket_of

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root can act as another user")

STRANGER = """
import os, socket, sys
os.setgroups([]); os.setgid(65534); os.setuid(65534); os.umask(0)
path, listener = sys.argv[1], socket.socket(socket.AF_UNIX)

def connect():
    with socket.socket(socket.AF_UNIX) as sock:
        sock.connect(path)
        sock.sendall(b"\\0\\0\\0\\5Watch")
        return "greeted" if sock.recv(9) else "dropped"

def listen():
    listener.bind(path)
    listener.listen()

orders = {
    "connect": connect,
    "listen": listen,
    "lock": lambda: open(path + ".host", "w").close(),
    "folder": lambda: os.mkdir(os.path.dirname(path)),
    "link": lambda: os.symlink("elsewhere", os.path.dirname(path)),
}
for line in sys.stdin:
    try:
        print(orders[line.strip()]() or "done", end="\\n", flush=True)
    except PermissionError:
        print("denied", flush=True)
    except ConnectionError:
        print("dropped", flush=True)
"""


@pytest.fixture
def root(monkeypatch):
    """A folder like /tmp that is this test's own."""
    with tempfile.TemporaryDirectory(dir="/tmp") as name:
        Path(name).chmod(0o1777)
        monkeypatch.setattr(rendezvous, "ROOT", Path(name))
        yield Path(name)


@asynccontextmanager
async def stranger_at(url):
    async with wp.connect(url) as store:
        path = socket_of(store.environment)
    async with running_async([sys.executable, "-c", STRANGER, path], stdin=PIPE) as process:

        async def tries(order):
            return (await said(process, order)).strip()

        yield path, tries


async def test_the_folder_and_the_host_each_keep_a_stranger_out(root, tmp_path):
    async with stranger_at(str(tmp_path)) as (path, tries), here(str(tmp_path)):
        assert [await tries(order) for order in ("connect", "lock")] == ["denied"] * 2
        path.parent.chmod(0o755)
        path.chmod(0o777)
        assert await tries("connect") == "dropped"


async def test_a_strangers_listener_is_not_believed(root, tmp_path):
    async with stranger_at(str(tmp_path)) as (path, tries):
        path.parent.mkdir()
        path.parent.chmod(0o777)
        assert await tries("listen") == "done"
        path.parent.chmod(0o700)
        async with wp.streaming.connect(f"unix:{path}") as client:
            with pytest.raises(wp.InvalidRequest, match="another user listens"):
                await client.list_channels()


@pytest.mark.parametrize("orders", [("folder", "listen"), ("link",)], ids=["folder", "link"])
async def test_a_planted_folder_is_not_used_and_stops_no_single_process(
    root, tmp_path, caplog, orders
):
    (root / "elsewhere").mkdir(0o700)
    async with stranger_at(str(tmp_path)) as (path, tries):
        assert {await tries(order) for order in orders} == {"done"}
        async with here(str(tmp_path)) as service, service.connect() as client:
            await client.create_channel("orders")
            assert str(path.parent) in caplog.text
            with pytest.raises(wp.Conflict, match="cannot share"):
                await here(str(tmp_path)).__aenter__()
            assert not [*path.parent.glob("*.*")]
