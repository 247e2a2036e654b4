"""Starts, awaits, monitors and stops the processes of a development cluster."""

import asyncio
import os
import signal
import subprocess
import urllib.request
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

from woodpecker.base.host.children import signal_when_orphaned
from woodpecker.base.host.direct_http import open_directly
from woodpecker.base.host.permissions import DIRECTORY_MODE
from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.base.runtime.scope import Scope
from woodpecker.base.runtime.shared import share_of
from woodpecker.cli.dev.layout import Program
from woodpecker.errors import Unavailable

START_TIMEOUT_S, STOP_TIMEOUT_S = 60.0, 15.0
POLL_MS = 50
ASK_TIMEOUT_S = 2.0
TAIL_BYTES = 1500
FOREIGN = ("etcd", "s3")
OURS = "WOODPECKER_"


class Child:
    """One running process, whose output goes to its log file.

    It runs in its own session, so that Ctrl-C reaches only the command that started it.
    """

    def __init__(self, program: Program, process: asyncio.subprocess.Process) -> None:
        self.program = program
        self._process = process
        self._watch = Scope(SystemRuntime()).task(process.wait(), f"watch {program.name}")

    @classmethod
    async def start(cls, program: Program, directory: Path) -> Child:
        """Start it; does not wait until it serves. Raises: Unavailable."""
        program.log.parent.mkdir(DIRECTORY_MODE, exist_ok=True)
        try:
            with program.log.open("ab") as log:
                process = await asyncio.create_subprocess_exec(
                    *program.argv,
                    cwd=directory,
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=log,
                    start_new_session=True,
                    preexec_fn=partial(signal_when_orphaned, signal.SIGTERM),
                    env=_environment(program),
                )
        except OSError as error:
            raise Unavailable(f"{program.name} cannot be started: {error}") from error
        return cls(program, process)

    @property
    def pid(self) -> int:
        """Its process id."""
        return self._process.pid

    @property
    def is_running(self) -> bool:
        """False once it has ended."""
        return self._process.returncode is None

    def on_end(self, call: Callable[[Child, int], None]) -> None:
        """Call with the exit code when it ends."""

        def done(task: asyncio.Task[Any]) -> None:
            if not task.cancelled():
                call(self, task.result())

        self._watch.add_done_callback(done)

    async def wait_ready(self) -> None:
        """Wait until it serves. Raises: Unavailable with the end of its output."""
        try:
            async with asyncio.timeout(START_TIMEOUT_S):
                if self.program.made_url:
                    await self._answer("PUT", self.program.made_url)
                await self._answer("GET", self.program.ready_url)
        except TimeoutError:
            raise Unavailable(self._failed("did not become ready")) from None

    async def _answer(self, method: str, url: str) -> None:
        runtime = SystemRuntime()
        while not await asyncio.to_thread(_answers, method, url):
            if not self.is_running:
                raise Unavailable(self._failed("exited immediately"))
            await runtime.sleep_ms(POLL_MS)

    def signal(self, number: int) -> None:
        """Send it a signal, if it still runs."""
        if self.is_running:
            with suppress(ProcessLookupError):
                self._process.send_signal(number)

    async def ended(self, timeout_s: float) -> bool:
        """Whether it has ended, after waiting for it."""
        try:
            async with asyncio.timeout(timeout_s):
                await share_of(self._watch)
        except TimeoutError:
            return False
        return True

    def _failed(self, what: str) -> str:
        with self.program.log.open("rb") as log:
            log.seek(max(0, log.seek(0, 2) - TAIL_BYTES))
            tail = log.read().decode(errors="replace").strip()
        return f"{self.program.name} {what}; {self.program.log} ends with: {tail}"


async def stop_all(children: Sequence[Child]) -> None:
    """SIGTERM to all, in a while SIGKILL; returns when all have ended."""
    for child in children:
        child.signal(signal.SIGTERM)
    for child in children:
        if not await child.ended(STOP_TIMEOUT_S):
            child.signal(signal.SIGKILL)
            await child.ended(STOP_TIMEOUT_S)


def _environment(program: Program) -> Mapping[str, str]:
    """Programs of others get none of our settings: secrets are among them."""
    if program.role not in FOREIGN:
        return os.environ
    return {name: value for name, value in os.environ.items() if not name.startswith(OURS)}


def _answers(method: str, url: str) -> bool:
    """Whether the process says yes: any other answer, or none, is a no."""
    request = urllib.request.Request(url, method=method)  # noqa: S310  made by us
    try:
        with open_directly(request, timeout_s=ASK_TIMEOUT_S) as reply:
            return bool(reply.status in (200, 201))
    except OSError, ValueError:
        return False
