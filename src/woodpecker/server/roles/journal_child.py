"""Runs a member's journal, a LogStore node, in a child process (``cli/journal.py``).

The journal syncs small writes in its event loop, and channels have blocked their loop for seconds,
so the two do not share one. The child ignores signals and exits when its pipe closes. Ctrl-C and
systemd signal both processes at once, but the channels need the journal for their final records.
"""

from __future__ import annotations

import asyncio
import logging
import os
import sys
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import msgspec

from woodpecker.errors import Unavailable, WoodpeckerError
from woodpecker.host.direct_http import open_directly
from woodpecker.runtime.retry import delay_ms
from woodpecker.runtime.runtime import Runtime
from woodpecker.runtime.tasks import cancel_and_wait

PROGRAM = "woodpecker.cli.journal"
END_S = 12.0
PAGE_S = 2.0
# These variables are hidden from the child, so that only the member reports to systemd.
SUPERVISED = ("NOTIFY_SOCKET", "WATCHDOG_USEC", "WATCHDOG_PID")
START_MS = 30_000.0
RETRY_FIRST_MS, RETRY_LIMIT_MS = 500.0, 60_000.0
STEADY_MS = 60_000.0  # The backoff is reset after the child has run this long.

_log = logging.getLogger("woodpecker.logstore")


@dataclass(frozen=True, slots=True, kw_only=True)
class Word:
    """A line on the child's standard output. It prints one when it serves and one if it fails.

    ``is_final`` means that a restart would not help.
    """

    address: str = ""
    http: str = ""
    error: str = ""
    is_final: bool = False


class JournalChild:
    """Starts, supervises and stops the journal's process. Call ``start``, then ``close``.

    A child that exits by itself is restarted with growing delays. After a failed sync it is not,
    because nobody knows what its disk holds. The member then keeps serving without a journal and
    reports that. Use this class on one event loop.

    Args:
        values: the node's settings by name, as for ``server.roles.logstore.make_settings``.
    """

    def __init__(self, values: Mapping[str, Any], runtime: Runtime) -> None:
        self._values = dict(values)
        self._runtime = runtime
        self._process: asyncio.subprocess.Process | None = None
        self._word = Word()
        self._why_not = "its journal starts"
        self._watching: asyncio.Task[None] | None = None

    @property
    def waits_for(self) -> str:
        """The reason why the journal is not serving, or "" if it is."""
        return self._why_not

    async def start(self) -> None:
        """Start the child. Raises: Unavailable with the child's error, if it cannot start."""
        until_ms = self._runtime.monotonic_ms() + START_MS
        word = await self._launch()
        while word.error and not word.is_final and self._runtime.monotonic_ms() < until_ms:
            # The journal of a killed member may still be syncing in this directory.
            await self._runtime.sleep_ms(RETRY_FIRST_MS)
            word = await self._launch()
        if word.error:
            raise Unavailable(f"the journal in {self._values['dir']} does not start: {word.error}")
        self._watching = self._runtime.spawn(self._watch(), "watch the journal")

    async def close(self) -> None:
        """Let the child sync its data and exit. Kill it if that takes longer than ``END_S``."""
        await cancel_and_wait(self._watching)
        self._why_not = "its journal has ended"
        process = self._process
        if process is None or process.returncode is not None:
            return
        assert process.stdin is not None
        process.stdin.close()
        try:
            async with asyncio.timeout(END_S):
                await process.wait()
        except TimeoutError:
            _log.error("the journal did not end in %.0f s and is killed", END_S)
        finally:
            if process.returncode is None:
                process.kill()

    def page(self, path: str) -> bytes | None:
        """Fetch one of the child's HTTP pages, or return None if it does not respond.

        This blocks, so do not call it on the event loop.
        """
        if not self._word.http:
            return None
        try:
            with open_directly(f"http://{self._word.http}{path}", timeout_s=PAGE_S) as reply:
                found: bytes = reply.read()
                return found
        except OSError:
            return None

    async def _launch(self) -> Word:
        process = self._process = await asyncio.create_subprocess_exec(
            sys.executable, "-m", PROGRAM,
            stdin=asyncio.subprocess.PIPE, stdout=asyncio.subprocess.PIPE,
            env={name: value for name, value in os.environ.items() if name not in SUPERVISED},
        )  # fmt: skip
        assert process.stdin is not None
        assert process.stdout is not None
        process.stdin.write(msgspec.json.encode(self._values) + b"\n")
        with suppress(ConnectionError):
            await process.stdin.drain()
        word = _heard(await process.stdout.readline())
        self._word, self._why_not = word, word.error and f"its journal fails: {word.error}"
        return word

    async def _watch(self) -> None:
        """Restart the child whenever it exits, unless its error is final."""
        failures, began_ms = 0, self._runtime.monotonic_ms()
        while True:
            word = await self._last_word()
            self._word, self._why_not = word, f"its journal has failed: {word.error}"
            _log.error("the journal has ended: %s", word.error)
            if word.is_final:
                _log.error("it is not started again: this member serves on without a journal")
                return
            ran_ms = self._runtime.monotonic_ms() - began_ms
            failures = 1 if ran_ms > STEADY_MS else failures + 1
            await self._runtime.sleep_ms(
                delay_ms(
                    failures,
                    self._runtime.random(),
                    first_ms=RETRY_FIRST_MS,
                    limit_ms=RETRY_LIMIT_MS,
                )
            )
            began_ms = self._runtime.monotonic_ms()
            with suppress(WoodpeckerError, OSError):
                await self._launch()

    async def _last_word(self) -> Word:
        process = self._process
        assert process is not None
        assert process.stdout is not None
        line = await process.stdout.readline()
        code = await process.wait()
        return _heard(line) if line else Word(error=f"its process ended with {code}")


def _heard(line: bytes) -> Word:
    try:
        return msgspec.json.decode(line, type=Word)
    except msgspec.DecodeError:
        return Word(error="its process ended before it served")
