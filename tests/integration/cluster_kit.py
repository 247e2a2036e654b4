"""Real clusters for tests: `woodpecker dev cluster` as a process, and what can be done to its processes."""

import asyncio
import contextlib
import json
import os
import shutil
import signal
import subprocess
import threading
import time
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from tests.processes import COMMAND, clean_env, spawn
from typer.testing import CliRunner

import woodpecker as wp
from woodpecker.base.host.direct_http import open_directly
from woodpecker.base.host.ports import reserve
from woodpecker.cli.main import app
from woodpecker.log.write.writer import LogWriter

START_TIMEOUT_S, STOP_TIMEOUT_S = 60.0, 30.0


def command(
    *args: str, stdin: bytes = b"", code: int = 0, env: dict[str, str] | None = None
) -> bytes:
    """Run the command line to its end; its output, or the one line of its error."""
    done = subprocess.run(
        [*COMMAND, *args],
        env=env or clean_env(),
        input=stdin,
        capture_output=True,
        check=False,
        timeout=200,
    )
    assert done.returncode == code, (args, done.returncode, done.stderr.decode())
    return done.stdout if code == 0 else done.stderr


_stdout_in_use = threading.Lock()


def quick_command(*args: str, stdin: bytes = b"", code: int = 0) -> bytes:
    """Like ``command``, but in this process where it can be, which saves a second of CPU time."""
    # The runner replaces sys.stdout, so only one command at a time can use it.
    if stdin or code or not _stdout_in_use.acquire(blocking=False):
        return command(*args, stdin=stdin, code=code)
    try:
        # A command starts an event loop, which it cannot do in the thread of the test's loop.
        with ThreadPoolExecutor(1) as thread:
            done = thread.submit(CliRunner().invoke, app, args).result()
    finally:
        _stdout_in_use.release()
    assert done.exit_code == 0, (args, done.exit_code, done.stderr, done.exception)
    return done.stdout_bytes


class Process:
    """One process of a cluster: the one that the cluster started, or one started again by a test."""

    def __init__(self, facts: dict[str, Any], cwd: Path) -> None:
        self.name: str = facts["name"]
        self.role: str = facts["role"]
        self.address: str = facts["address"]
        self.argv: list[str] = facts["argv"]
        self.log = Path(facts["log"])
        self.pid: int = facts["pid"]
        self._cwd = cwd
        self._own: subprocess.Popen[bytes] | None = None

    def flag(self, name: str) -> str:
        return self.argv[self.argv.index(f"--{name}") + 1]

    def signal(self, number: int) -> None:
        with contextlib.suppress(ProcessLookupError):
            os.kill(self.pid, number)

    async def kill(self) -> None:
        """kill -9, and wait until it is gone."""
        self.signal(signal.SIGKILL)
        await self.wait_ended()

    async def stop(self) -> int | None:
        """SIGTERM; the exit code, where it is a child of the test."""
        self.signal(signal.SIGTERM)
        return await self.wait_ended()

    async def wait_ended(self) -> int | None:
        async with asyncio.timeout(STOP_TIMEOUT_S):
            while self.is_running:
                await asyncio.sleep(0.02)
        return None if self._own is None else self._own.returncode

    @property
    def is_running(self) -> bool:
        if self._own is not None:
            return self._own.poll() is None
        try:
            stat = Path(f"/proc/{self.pid}/stat").read_text()
        except FileNotFoundError, ProcessLookupError:
            return False
        return stat.rpartition(")")[2].split()[0] != "Z"

    async def start(self, *, ready: bool = True, env: dict[str, str] | None = None) -> None:
        """Start it again with its own command line."""
        assert not self.is_running
        self._own = spawn(self.argv, stdout=self.log, stderr=self.log, env=env, cwd=self._cwd)
        self.pid = self._own.pid
        if ready:
            await self.wait_ready()

    async def wait_ready(self) -> None:
        try:
            async with asyncio.timeout(START_TIMEOUT_S):
                while await self.http("/readyz") is None:
                    assert self.is_running, self.tail()
                    await asyncio.sleep(0.05)
        except TimeoutError:
            raise AssertionError(f"{self.name} does not get ready: {self.tail()}") from None

    async def http(self, path: str) -> bytes | None:
        """The page, or None: not there, or not 200."""
        url = f"http://{self.flag('http')}{path}"

        def get() -> bytes | None:
            try:
                with open_directly(url, timeout_s=5) as reply:
                    page: bytes = reply.read()
                    return page
            except OSError:
                return None

        return await asyncio.to_thread(get)

    def tail(self) -> str:
        return self.log.read_text(errors="replace")[-3000:]

    def end(self) -> None:
        """Whatever happened: it does not outlive the test."""
        if self._own is not None and self._own.poll() is None:
            self._own.kill()
            self._own.wait()


class DevCluster:
    """`woodpecker dev cluster` on a directory."""

    def __init__(self, directory: Path, *flags: str, env: dict[str, str] | None = None) -> None:
        self.directory = directory
        self._env = env or clean_env()
        self._flags = flags
        self._process: subprocess.Popen[bytes] | None = None
        self.url = ""
        self.streaming: list[str] = []  # addresses
        self.processes: dict[str, Process] = {}

    @property
    def nodes(self) -> list[Process]:
        return self.of_role("logstore")

    def of_role(self, role: str) -> list[Process]:
        return [p for p in self.processes.values() if p.role == role]

    @property
    def pid(self) -> int:
        assert self._process is not None
        return self._process.pid

    def __getitem__(self, name: str) -> Process:
        return self.processes[name]

    async def start(self) -> None:
        self.directory.parent.mkdir(parents=True, exist_ok=True)
        errors = self.directory.parent / "dev-cluster.err"
        argv = [*COMMAND, "dev", "cluster", "--json", "--dir", str(self.directory), *self._flags]
        self._process = spawn(argv, stderr=errors, env=self._env)
        assert self._process.stdout is not None
        line = await asyncio.to_thread(self._process.stdout.readline)
        assert line, errors.read_text()
        ready = json.loads(line)
        assert set(ready) == {"url", "streaming", "processes"}
        self.url, self.streaming = ready["url"], ready["streaming"]
        self.processes = {
            facts["name"]: Process(facts, self.directory) for facts in ready["processes"]
        }

    async def stop(self, number: int = signal.SIGTERM) -> int:
        """End it; its exit code."""
        process, self._process = self._process, None
        if process is None:
            return 0
        process.send_signal(number)
        try:
            await asyncio.to_thread(process.wait, STOP_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            process.kill()
            raise
        finally:
            process.wait()
            if process.stdout is not None:
                process.stdout.close()
            for one in self.processes.values():
                one.end()
        return process.returncode


@contextlib.asynccontextmanager
async def dev_cluster(
    directory: Path, *flags: str, keep: bool = False, env: dict[str, str] | None = None
) -> AsyncIterator[DevCluster]:
    """A cluster in a directory of ``directory``; ``keep``: it goes on in another one."""
    cluster = DevCluster(directory / "cluster", *flags, env=env)
    try:
        await cluster.start()
        yield cluster
    finally:
        await cluster.stop()
        for node in cluster.nodes:  # journals are large, and pytest keeps directories for a while
            if keep:
                # The cluster's own reservations have ended with it.
                for flag in ("listen", "http"):
                    reserve(int(node.flag(flag).rpartition(":")[2]))
            else:
                shutil.rmtree(node.flag("dir"), ignore_errors=True)


class Load:
    """Appends one entry after another, each numbered; remembers what was acknowledged, and what failed."""

    def __init__(self, writer: LogWriter, *, pause_s: float = 0.002) -> None:
        self._writer = writer
        self._pause_s = pause_s
        self.acknowledged: dict[int, bytes] = {}
        self.failed: list[BaseException] = []
        self.longest_s = 0.0
        self._is_stopped = False
        self._task = asyncio.create_task(self._run())

    async def _run(self) -> None:
        count = 0
        while not self._is_stopped:
            payload = b"entry %d" % count
            started = time.monotonic()
            try:
                seq = await self._writer.append(payload)
            except wp.WoodpeckerError as error:
                self.failed.append(error)
                return
            self.longest_s = max(self.longest_s, time.monotonic() - started)
            self.acknowledged[seq] = payload
            count += 1
            await asyncio.sleep(self._pause_s)

    async def more(self, count: int = 20) -> None:
        """Wait until so many more were acknowledged."""
        wanted = len(self.acknowledged) + count
        async with asyncio.timeout(60):
            while len(self.acknowledged) < wanted:
                assert not self.failed, self.failed
                assert not self._task.done() or self._task.exception() is None
                await asyncio.sleep(0.01)

    async def stop(self) -> dict[int, bytes]:
        self._is_stopped = True
        await self._task
        assert not self.failed, self.failed
        return self.acknowledged


async def read_all(log: wp.Log) -> dict[int, bytes]:
    return {entry.seq: bytes(entry.payload) async for entry in log.read()}
