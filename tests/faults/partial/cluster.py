"""Three members on hosts of their own, each with its own way to the bucket.

The event loop stays in the network of the S3 server, and runs the proxies in front of it.
Whatever runs through ``asyncio.to_thread`` is on the host of the clients.
"""

from __future__ import annotations

import asyncio
import json
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from http.client import HTTPException
from urllib.parse import parse_qs

from tests.faults.partial import shifted
from tests.processes import COMMAND, clean_env

from woodpecker.host.direct_http import open_directly
from woodpecker.testing.servers.fault_proxy import FaultProxy
from woodpecker.testing.servers.member import START_S
from woodpecker.testing.servers.minio import MinioServer
from woodpecker.testing.servers.process import ServerProcess

NAMES = ("pod-1", "pod-2", "pod-3")
BUCKET, CLIENTS = "bucket", "clients"
CHANNELS_PORT, HTTP_PORT, KAFKA_PORT = 7300, 7400, 9092
KEYS = {
    "AWS_ACCESS_KEY_ID": MinioServer.ACCESS_KEY,
    "AWS_SECRET_ACCESS_KEY": MinioServer.SECRET_KEY,
}


class Member(ServerProcess):
    """One process, and what it showed an operator at the last ``look``.

    Attributes:
        proxy: its way to the bucket.
        terms: the term of each log that it has been given.
        serving: those of them that it serves.
    """

    def __init__(self, name, host, proxy, directory, flags):
        self.name, self.proxy, self.broker = name, proxy, f"{host.address}:{KAFKA_PORT}"
        self._http = f"{host.address}:{HTTP_PORT}"
        argv = [sys.executable, "-P", shifted.__file__, "up", "--name", name, *flags]
        argv += ["--advertise", host.address, "--port", str(CHANNELS_PORT)]
        argv += ["--kafka", self.broker, "--http", self._http]
        ready_url = f"http://{self._http}/readyz"
        super().__init__(argv, ready_url=ready_url, data_dir=directory / name, host=host)
        self.is_ready = self.is_coordinator = False
        self.terms, self.serving = {}, []

    def __str__(self):
        logs = [
            f"{log}@{term}{'?' * (log not in self.serving)}" for log, term in self.terms.items()
        ]
        roles = ["coordinates"] * self.is_coordinator + ["NOT READY"] * (not self.is_ready)
        return " ".join([self.name, *roles, *logs])

    async def start_with(self, env):
        self._env = env | KEYS
        self.spawn()
        await self.wait_ready(START_S)

    def look(self):
        self.is_ready = self._page("readyz") is not None
        status = json.loads(self._page("status") or "{}")
        # A member that is too busy to answer has not lost its logs.
        if "pchannels" in status or not self.is_running:
            held = [log for log in status.get("pchannels", ()) if log["state"] != "closed"]
            self.is_coordinator = bool(status.get("leader"))
            self.terms = {log["pchannel"]: log["term"] for log in held}
            self.serving = [log["pchannel"] for log in held if log["state"] == "serving"]

    def _page(self, path):
        url = f"http://{self._http}/{path}"
        with suppress(OSError, HTTPException), open_directly(url, timeout_s=30) as response:
            return response.read()
        return None


class Cluster:
    def __init__(self, network, store, directory):
        self.network, self._store, self._directory = network, store, directory
        self.members = []
        self._operators_store = ""
        threads = ThreadPoolExecutor(16, initializer=network.enter, initargs=[CLIENTS])
        asyncio.get_running_loop().set_default_executor(threads)

    async def start(self, env, journals=()):
        """Start the members. ``journals`` has a directory for each, if they are to have disks."""
        _, self._operators_store = await self._new_way()
        for index, name in enumerate(NAMES):
            proxy, store = await self._new_way()
            flags = ["--store", store, *(["--dir", str(journals[index])] if journals else [])]
            self.members.append(
                Member(name, self.network.host(name), proxy, self._directory, flags)
            )
        await asyncio.gather(*(member.start_with(env) for member in self.members))

    async def _new_way(self):
        path, _, query = self._store.partition("?")
        proxy, listener = FaultProxy(parse_qs(query)["endpoint"][0]), self.network.listener(BUCKET)
        await proxy.start(listener)
        address, port = listener.getsockname()
        return proxy, f"{path}?endpoint=http://{address}:{port}&allow_http=true"

    def lose_bucket(self, member):
        self.network.cut(member.name, BUCKET)
        self.network.cut(BUCKET, member.name)

    def cut(self, member, other):
        """Cut the connections that ``member`` opens to ``other``, but not those that it accepts."""
        for port in (CHANNELS_PORT, HTTP_PORT, KAFKA_PORT):
            self.network.cut(member.name, other.name, port)

    def repair(self):
        self.network.heal()
        for member in self.members:
            member.proxy.clear()

    async def run(self, *words):
        """Run a command as an operator whose own way to the bucket works."""
        argv = [*COMMAND, "--store", self._operators_store, *words]
        options = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "timeout": 200}
        return await asyncio.to_thread(
            subprocess.run, argv, env=clean_env(**KEYS), text=True, **options
        )
