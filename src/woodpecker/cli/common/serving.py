"""Signal handling, logging and shutdown for every command that runs until it is stopped."""

import asyncio
import gc
import logging
import os
import sys
import threading
from collections.abc import Callable, Coroutine, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from functools import partial
from typing import Any, Protocol

from woodpecker.base.host.allocator import keep_freed_memory
from woodpecker.base.host.machine import raise_open_files_limit
from woodpecker.base.host.memory import available_bytes
from woodpecker.base.host.system import handling_stop_signals
from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.base.runtime.scope import Scope
from woodpecker.base.runtime.thread_starts import PatientExecutor, try_to_start
from woodpecker.base.text import one_line, visible
from woodpecker.cli.common.exits import INTERNAL
from woodpecker.cli.common.systemd import Supervisor
from woodpecker.server.pauses import collect_garbage

KILLED = 143
END_LIMIT_S = 30.0  # longer than all parts of a server take to end, each bounded
# These apply only to a burst of new objects between two rounds of `collect_garbage`.
GC_THRESHOLDS = (50_000, 20, 100_000)
# A thread that has synced a block waits this long for the interpreter's lock while the event loop is
# busy. Python's default of 5 ms is many times as long as the sync.
SWITCH_INTERVAL_S = 0.0003

Until = Callable[[Callable[[], None]], AbstractContextManager[asyncio.Event]]


class Server[Facts](Protocol):
    """A process that ``run_server`` runs: a LogStore node or a member of the streaming service."""

    async def start(self) -> Facts:
        """Begin; what the ready line tells."""

    async def run(self, stop: asyncio.Event) -> None:
        """Serve until ``stop`` is set."""

    async def close(self) -> None:
        """End all parts. Bounded."""


def run_server[Facts](
    make: Callable[[], Server[Facts]],
    say_ready: Callable[[Facts], None],
    until: Until | None = None,
) -> None:
    """Run one until Ctrl-C or SIGTERM; the second one ends it at once. Its log goes to stderr.

    ``make`` is called in the event loop. ``until``: ends it instead of those signals. Raises: what the server raises.
    """
    _log_to_stderr()
    raise_open_files_limit()
    keep_freed_memory(available_bytes(), os.environ)
    sys.setswitchinterval(SWITCH_INTERVAL_S)
    runner = asyncio.Runner(loop_factory=_loop_factory())
    try:
        runner.get_loop().set_default_executor(PatientExecutor(thread_name_prefix="asyncio"))
        runner.run(_serve(make, say_ready, until or stop_signals))
    finally:
        # Waiting for the executor takes a thread, which the system may refuse.
        with suppress(RuntimeError):
            runner.close()


async def _serve[Facts](
    make: Callable[[], Server[Facts]], say_ready: Callable[[Facts], None], until: Until
) -> None:
    # Collecting the little garbage that imports leave would take a tenth of the start.
    gc.freeze()
    server, supervisor = make(), Supervisor()

    async def start() -> None:
        say_ready(await server.start())
        supervisor.ready()
        # The tables of many channels are old by now, and visiting them again would take seconds.
        gc.collect(1)
        gc.freeze()  # what is loaded now stays: collections need not look at it again
        gc.set_threshold(*GC_THRESHOLDS)

    with until(lambda: os._exit(KILLED)) as stop:
        try:
            if await done_before(stop, start()):
                await _run(server, stop)
        finally:
            supervisor.ends()
            _end_for_sure()
            await server.close()


async def _run[Facts](server: Server[Facts], stop: asyncio.Event) -> None:
    runtime = SystemRuntime()
    async with Scope(runtime) as scope:
        scope.loop(partial(collect_garbage, runtime), "collect garbage")
        await server.run(stop)


def _end_for_sure() -> None:
    """However a disk or a store hangs: the process ends."""
    timer = threading.Timer(END_LIMIT_S, os._exit, (INTERNAL,))
    timer.daemon = True
    if not try_to_start(timer):
        asyncio.get_running_loop().call_later(END_LIMIT_S, os._exit, INTERNAL)


class LogLines(logging.Formatter):
    """Keeps each log message on one line.

    Otherwise a name chosen by a client could forge a log line or control a terminal.
    """

    def formatMessage(self, record: logging.LogRecord) -> str:  # noqa: N802  logging's name
        return one_line(super().formatMessage(record))

    def format(self, record: logging.LogRecord) -> str:
        # A traceback may quote such a name too. Indented, it cannot be taken for a message.
        return visible(super().format(record)).replace("\n", "\n  ")


def _log_to_stderr() -> None:
    """A server's log: what it does, with times, instead of the bare warnings of a command."""
    root = logging.getLogger("woodpecker")
    for handler in list(root.handlers):
        root.removeHandler(handler)
    handler = logging.StreamHandler()
    handler.setFormatter(LogLines("%(asctime)s %(levelname)s %(name)s %(message)s"))
    root.addHandler(handler)
    root.setLevel(logging.INFO)


def _loop_factory() -> Any:  # noqa: ANN401  uvloop is not there for everybody
    try:
        import uvloop
    except ImportError:
        return None
    return uvloop.new_event_loop


@contextmanager
def stop_signals(at_second: Callable[[], None]) -> Iterator[asyncio.Event]:
    """An event that the first SIGTERM or Ctrl-C sets; ``at_second`` is called for each further one."""
    stop = asyncio.Event()

    def on_signal() -> None:
        if stop.is_set():
            at_second()
        stop.set()

    with handling_stop_signals(asyncio.get_running_loop(), on_signal):
        yield stop


async def done_before(stop: asyncio.Event, work: Coroutine[Any, Any, None]) -> bool:
    """Run ``work`` to its end, unless ``stop`` is set before: then it is cancelled.

    Returns: whether it came to its end. Raises: what ``work`` raises.
    """
    runtime = SystemRuntime()
    async with Scope(runtime) as scope:
        working = scope.task(work, "work until stopped")
        stopping = scope.background(stop.wait(), "wait for a signal")
        stopping.add_done_callback(lambda _: working.cancel())
        try:
            await working
        except asyncio.CancelledError:
            if not stop.is_set():
                raise
            return False
    return True
