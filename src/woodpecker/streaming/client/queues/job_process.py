"""Runs the jobs of ``run(processes=N)``, each process one at a time, so that a crash hits one job.

The worker sends the pickled function and then one message after another. The child answers the
function with None once it has loaded it. It answers each message twice: with None when the job
begins, and with None or a ``Report`` when it has ended.
"""

import asyncio
import logging
import multiprocessing
import pickle
import signal
import sys
import threading
import traceback
from collections.abc import Callable
from contextlib import suppress
from itertools import count
from multiprocessing import util
from multiprocessing.connection import Connection
from typing import NamedTuple

from woodpecker.base.host.process_tree import ProcessTree, become_root
from woodpecker.base.runtime.shared import share_of
from woodpecker.base.runtime.thread_starts import PatientExecutor
from woodpecker.errors import InvalidRequest, Unavailable
from woodpecker.streaming.client.queues.job_results import (
    Failure,
    Job,
    JobFailed,
    await_job,
    broken_pool_in,
    call_job,
    reason_of,
)
from woodpecker.streaming.client.queues.worker import SharedMessage

NAME = "woodpecker-job"
EXIT_S = 5.0  # how long an idle process may take to exit
# The pipe does not close when a process dies whose own children have inherited it.
POLL_S = 0.5
SLOW_START_POLLS = 60
HOW_TO_DEFINE = (
    "define it at the top level of a module or script, and start the worker under "
    '`if __name__ == "__main__":`'
)


_log = logging.getLogger("woodpecker.streaming")

# Starting a process reaps all others that have ended, and only one thread can get an exit code.
_reaping = threading.Lock()


class Report(NamedTuple):
    """Why a job has failed. Exceptions do not travel, because many cannot be unpickled.

    Attributes:
        is_refusal: the function is unusable, so ``run`` must end.
        spoils_process: the next job needs a new process.
    """

    reason: str
    details: str = ""
    is_refusal: bool = False
    spoils_process: bool = False


def pickled_job(function: Job) -> bytes:
    """Return a function in the form that a ``JobProcess`` takes. Raises: InvalidRequest."""
    try:
        return pickle.dumps(function)
    except Exception as error:
        raise InvalidRequest(
            f"with processes=, the function must be picklable ({error}): {HOW_TO_DEFINE}"
        ) from error


class _Child:
    """One process. Its methods block, and only ``kill`` may be called beside another."""

    def __init__(self) -> None:
        # A forked child would inherit the worker's connections, and the locks of its threads.
        context = multiprocessing.get_context("spawn")
        self._pipe, other_end = context.Pipe()
        self._process = context.Process(target=_serve, args=(other_end,), name=NAME)
        with _reaping, other_end:
            self._process.start()
        assert self._process.pid is not None
        try:
            tree = ProcessTree(self._process.pid)
        except OSError:
            self._process.kill()
            raise
        # This runs once, at the latest when Python exits, which would otherwise wait for the child.
        self.kill: Callable[[], object] = util.Finalize(None, self._kill, (tree,), exitpriority=0)

    def _kill(self, tree: ProcessTree) -> None:
        self._process.kill()
        tree.kill()

    def ask(self, request: bytes) -> Report | None:
        """Send a request and return the first answer. Raises: as ``answer``."""
        self._pipe.send_bytes(request)
        return self.answer()

    def answer(self) -> Report | None:
        """Return the next answer. Raises: EOFError, OSError: the process has ended."""
        while not self._pipe.poll(POLL_S):
            with _reaping:
                if not self._process.is_alive() and not self._pipe.poll():
                    raise EOFError
        report: Report | None = self._pipe.recv()
        return report

    def end(self) -> str:
        """Give the process time to exit, kill what is left of it, and say how it has ended."""
        self._pipe.close()
        self._process.join(EXIT_S)
        self.kill()
        self._process.join()
        with _reaping:
            code = self._process.exitcode or 0
        with suppress(ValueError):
            return f"was killed by {signal.Signals(-code).name}"
        return f"exited with code {code}"


class JobProcess:
    """Runs jobs in a child process, and replaces it when it has ended. For one task."""

    def __init__(
        self, function: bytes, timeout_s: float | None, is_stopped: Callable[[], bool]
    ) -> None:
        self._is_stopped = is_stopped
        self._function = function
        self._timeout_s = timeout_s
        self._thread = PatientExecutor(1, NAME)
        self._child: _Child | None = None
        self._is_killed = False

    async def start(self) -> None:
        """Make sure that a process has loaded the function. A stop of the worker ends the wait.

        Raises: InvalidRequest, Unavailable.
        """
        if self._child is not None:
            return None
        starting = asyncio.get_running_loop().run_in_executor(self._thread, self._start)
        try:
            for polls in count(1):
                with suppress(TimeoutError):
                    return await asyncio.wait_for(share_of(starting), POLL_S)
                if self._is_stopped():
                    self._kill()
                elif polls % SLOW_START_POLLS == 0:
                    _log.warning(
                        "a process for jobs has been importing the program for %d s: move what "
                        'waits at import time under `if __name__ == "__main__":`',
                        polls * POLL_S,
                    )
        finally:
            starting.cancel()

    async def run(self, message: SharedMessage) -> Failure:
        """Run one job, and return why it has failed. Raises: as ``start``."""
        request = pickle.dumps(message)
        try:
            child = await self._begin(request)
            async with asyncio.timeout(self._timeout_s):
                report = await self._in_thread(child.answer)
        except TimeoutError:
            self._kill()
            await self._end()
            return JobFailed(f"the job took longer than timeout_s={self._timeout_s:g}")
        except EOFError, OSError:
            return JobFailed(f"the job's process {await self._end()}")
        if report is None:
            return None
        if report.is_refusal:
            raise InvalidRequest(report.reason)
        if report.spoils_process:
            await self._end()
        failure = JobFailed(report.reason)
        failure.add_note(f"In the job's process:\n{report.details.rstrip()}")
        return failure

    async def close(self, *, at_once: bool) -> None:
        """End the process and wait for that. With ``at_once``, a running job is killed."""
        try:
            if not at_once:
                await self._end()
        finally:
            self._is_killed = True
            self._kill()
            try:
                await self._end()
            finally:
                self._thread.shutdown(wait=False)

    async def _begin(self, request: bytes) -> _Child:
        # A process that has died while it was idle is not this job's failure.
        with suppress(EOFError, OSError):
            return await self._in_thread(lambda: self._send(request))
        await self._end()
        await self.start()
        return await self._in_thread(lambda: self._send(request))

    def _send(self, request: bytes) -> _Child:
        assert self._child is not None
        self._child.ask(request)
        return self._child

    def _start(self) -> None:
        try:
            child = self._child = _Child()
        except OSError as error:
            raise Unavailable(f"a process for jobs cannot be started: {error}") from error
        # ``close`` may have looked for the child just before it existed.
        if self._is_killed:
            child.kill()
        try:
            report = child.ask(self._function)
        except EOFError, OSError:
            report = Report(f"it {self._end_child()}; see its traceback on standard error")
        if report is not None:
            raise InvalidRequest(
                f"a new process cannot load the job's function ({report.reason}): {HOW_TO_DEFINE}"
            )

    def _kill(self) -> None:
        if (child := self._child) is not None:
            child.kill()

    async def _end(self) -> str:
        return await self._in_thread(self._end_child)

    def _end_child(self) -> str:
        try:
            return "" if self._child is None else self._child.end()
        finally:
            self._child = None

    async def _in_thread[T](self, work: Callable[[], T]) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._thread, work)


# --- in the child ---


def _serve(pipe: Connection) -> None:
    become_root()
    # systemd signals all processes of a service, but only the worker decides when its jobs end.
    # Unlike SIG_IGN, a handler is not inherited by the programs that a job starts.
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: None)
    with suppress(EOFError, OSError), pipe, asyncio.Runner() as loop:
        request = pipe.recv_bytes()
        try:
            function = pickle.loads(request)  # noqa: S301  from the parent process
        except Exception as error:  # noqa: BLE001  the worker raises it
            pipe.send(Report(reason_of(error)))
            return
        pipe.send(None)
        while True:
            message = pipe.recv()
            pipe.send(None)
            pipe.send(_run(function, message, loop))


def _run(function: Job, message: SharedMessage, loop: asyncio.Runner) -> Report | None:
    try:
        left, failure = call_job(function, message)
        if left:
            failure = loop.run(await_job(function, left)) or failure
    except InvalidRequest as error:
        return Report(str(error), is_refusal=True)
    finally:
        # A later job may get this process killed.
        with suppress(AttributeError, OSError, ValueError):
            sys.stdout.flush()
    if failure is None:
        return None
    details = "".join(traceback.format_exception(failure))
    return Report(reason_of(failure), details, spoils_process=broken_pool_in(failure) is not None)
