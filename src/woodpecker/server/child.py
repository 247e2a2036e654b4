"""Starts, supervises and stops a child process of a server: its journal, or one of its workers.

The child gets its settings as one line on standard input, and answers with a ``Word``.
``cli/common/child.py`` is the other end. It ignores signals and stops when that pipe closes, because
Ctrl-C and systemd signal all processes at once, while they have to stop in order.
"""

import asyncio
import logging
import os
import sys
from contextlib import suppress
from urllib.request import Request

import msgspec

from woodpecker.base.host.direct_http import open_directly
from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.retry import delay_ms
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scope import Scope
from woodpecker.errors import Unavailable

END_S = 12.0
PAGE_S = 2.0
# These variables are hidden from the child, so that only the parent reports to systemd.
SUPERVISED = ("NOTIFY_SOCKET", "WATCHDOG_USEC", "WATCHDOG_PID")
RETRY_FIRST_MS, RETRY_LIMIT_MS = 500.0, 60_000.0
STEADY_MS = 60_000.0  # The backoff is reset after the child has run this long.
# If the pipe closes without this line, the parent has died.
STOP = b"stop\n"

_log = logging.getLogger("woodpecker.server")


@dataclass(frozen=True, slots=True, kw_only=True)
class Word:
    """A line on the child's standard output. It prints one when it serves and one if it fails.

    ``is_final`` means that a restart would not help. ``page_key`` lets the parent see the names
    on the child's pages.
    """

    address: str = ""
    http: str = ""
    page_key: str = ""
    error: str = ""
    is_final: bool = False


class Child:
    """One supervised process. Call ``start``, then ``close``, on one event loop.

    A child that exits by itself is restarted with growing delays, unless its error is final. The
    parent then keeps serving without it and reports that it is not ready.

    Args:
        title: what messages call the child, such as "worker 2".
        program: the module that the child runs.
        settings: the line that it is sent, without a line break.
    """

    def __init__(self, title: str, program: str, settings: bytes, runtime: Runtime) -> None:
        self.title = title
        self._program = program
        self._settings = settings
        self._runtime = runtime
        self._process: asyncio.subprocess.Process | None = None
        self._word = Word()
        self._why_not = f"{title} is starting"
        self._scope = Scope(runtime)
        self._watching: asyncio.Task[None] | None = None

    @property
    def waits_for(self) -> str:
        """The reason why the child is not serving, or "" if it is."""
        return self._why_not

    @property
    def fault(self) -> str:
        """The same reason, but "" before the child's first start and after its shutdown."""
        is_started = self._watching is not None and not self._watching.cancelled()
        return self.waits_for if is_started else ""

    @property
    def address(self) -> str:
        """The address at which the child serves, or "" if it does not."""
        return self._word.address

    @property
    def pid(self) -> int | None:
        """The id of the child's process, or None if it is not running."""
        process = self._process
        return None if process is None or process.returncode is not None else process.pid

    async def start(self, *, patience_ms: float = 0.0) -> None:
        """Start the child, retrying for ``patience_ms``. Raises: Unavailable with the child's error."""
        until_ms = self._runtime.monotonic_ms() + patience_ms
        word = await self._launch()
        while word.error and not word.is_final and self._runtime.monotonic_ms() < until_ms:
            await self._runtime.sleep_ms(RETRY_FIRST_MS)
            word = await self._launch()
        if word.error:
            raise Unavailable(f"{self.title} does not start: {word.error}")
        self._watching = self._scope.loop(self._watch, f"watch {self.title}")

    async def ask_to_stop(self) -> None:
        """Tell the child to finish its work and exit, without waiting for that."""
        await self._scope.clear()
        self._why_not = f"{self.title} has ended"
        pipe = None if self._process is None or self.pid is None else self._process.stdin
        if pipe is not None and not pipe.is_closing():
            pipe.write(STOP)
            pipe.close()

    async def close(self) -> None:
        """Stop the child and wait for it. Kill it if that takes longer than ``END_S``."""
        await self.ask_to_stop()
        process = self._process
        if process is None:
            return
        try:
            async with asyncio.timeout(END_S):
                await process.wait()
        except TimeoutError:
            _log.error("%s did not stop within %.0f s and is being killed", self.title, END_S)
        finally:
            if process.returncode is None:
                process.kill()

    def page(self, path: str) -> bytes | None:
        """Fetch one of the child's HTTP pages, or return None if it does not respond.

        This blocks, so do not call it on the event loop.
        """
        word = self._word
        if not word.http:
            return None
        request = Request(f"http://{word.http}{path}", headers={"Authorization": word.page_key})
        try:
            with open_directly(request, timeout_s=PAGE_S) as reply:
                found: bytes = reply.read()
                return found
        except OSError:
            return None

    async def _launch(self) -> Word:
        try:
            process = self._process = await asyncio.create_subprocess_exec(
                sys.executable, "-m", self._program,
                stdin=asyncio.subprocess.PIPE, stdout=asyncio.subprocess.PIPE,
                env={name: value for name, value in os.environ.items() if name not in SUPERVISED},
            )  # fmt: skip
        except OSError as error:
            return self._note(Word(error=f"its process cannot be created: {error}"))
        assert process.stdin is not None
        process.stdin.write(self._settings + b"\n")
        with suppress(ConnectionError):
            await process.stdin.drain()
        return await self._next_word()

    async def _watch(self) -> None:
        """Restart the child whenever it exits, unless its error is final."""
        word, failures = self._word, 0
        while True:
            began_ms = self._runtime.monotonic_ms()
            if not word.error:
                word = await self._next_word()
            _log.error("%s has ended: %s", self.title, word.error)
            if word.is_final:
                _log.error(
                    "%s will not be restarted: this process keeps serving without it", self.title
                )
                return
            ran_ms = self._runtime.monotonic_ms() - began_ms
            failures = 1 if ran_ms > STEADY_MS else failures + 1
            chance = self._runtime.random()
            await self._runtime.sleep_ms(
                delay_ms(failures, chance, first_ms=RETRY_FIRST_MS, limit_ms=RETRY_LIMIT_MS)
            )
            word = await self._launch()

    async def _next_word(self) -> Word:
        """Read the child's next line. If that is an error, also wait until the child has exited."""
        process = self._process
        assert process is not None
        assert process.stdout is not None
        line = await process.stdout.readline()
        if not line:
            return self._note(Word(error=f"its process ended with {await process.wait()}"))
        try:
            word = self._note(msgspec.json.decode(line, type=Word))
        except msgspec.DecodeError:
            # A library has printed something.
            return await self._next_word()
        if word.error:
            await process.wait()
        return word

    def _note(self, word: Word) -> Word:
        self._word, self._why_not = word, word.error and f"{self.title} has failed: {word.error}"
        return word
