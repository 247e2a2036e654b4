"""Calls Kubernetes through one ``kubectl proxy``, because polling with commands costs too much."""

import asyncio
import tempfile
from contextlib import asynccontextmanager
from pathlib import Path

import aiohttp
from tests.kit.rig.run import POLL_S, TIED

from woodpecker.testing.servers.process import ServerProcess


class Api:
    """Paths are relative to ``/api/v1``. A refusal raises ``aiohttp.ClientError``."""

    def __init__(self, session):
        self._session = session

    async def send(self, method, path, **body):
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        options = {"json": body, "headers": {"Content-Type": kind}} if body else {}
        async with self._session.request(method, f"/api/v1/{path}", **options) as response:
            return await response.json()

    async def get(self, path):
        return await self.send("GET", path)

    async def list(self, path):
        return (await self.get(path))["items"]

    async def stream(self, path):
        endless = aiohttp.ClientTimeout()
        async with self._session.get(f"/api/v1/{path}", timeout=endless) as response:
            async for chunk in response.content.iter_any():
                yield chunk


@asynccontextmanager
async def open_api(kubeconfig, parent=None):
    # The proxy asks for no login, so its socket lies in a private directory.
    with tempfile.TemporaryDirectory(dir=parent) as directory:
        socket = Path(directory, "socket")
        argv = ["kubectl", "proxy", f"--kubeconfig={kubeconfig}", f"--unix-socket={socket}"]
        # In its own session, it outlasts an interruption, after which the scenario still needs it.
        proxy = ServerProcess(["setsid", *argv], ready_url="", data_dir=socket.parent, host=TIED)
        proxy.spawn()
        try:
            while "Starting to serve" not in proxy.log_file.read_text():
                assert proxy.is_running, proxy.log_file.read_text()
                await asyncio.sleep(POLL_S)
            options = {"connector": aiohttp.UnixConnector(str(socket)), "raise_for_status": True}
            async with aiohttp.ClientSession("http://localhost", **options) as session:
                yield Api(session)
        finally:
            await proxy.kill()
