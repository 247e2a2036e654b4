"""Runs the jobs of the blocking ``SharedSubscription.run`` outside the client's own thread."""

import contextvars
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Executor, Future, ThreadPoolExecutor, as_completed
from contextlib import contextmanager
from functools import partial

from woodpecker.base.runtime.portal import Portal
from woodpecker.base.runtime.thread_starts import is_refusal, no_thread
from woodpecker.errors import InvalidRequest
from woodpecker.streaming.client.queues.job_results import Job, abandon, call_job
from woodpecker.streaming.client.queues.runner import THREAD_NAME, Runner
from woodpecker.streaming.client.queues.worker import SharedMessage

NEEDS_ASYNCIO = (
    "the blocking run() cannot await a job: pass a plain function, or connect with "
    "woodpecker.streaming.connect and await run()"
)


_is_in_run = contextvars.ContextVar("whether a blocking run has called this code", default=False)


class Runs:
    """The calls of ``run`` of one subscription, for which its ``close`` waits."""

    def __init__(self) -> None:
        self._running: list[threading.Lock] = []

    @contextmanager
    def running(self) -> Iterator[None]:
        """Count the block as a call of ``run``."""
        token = _is_in_run.set(True)
        with (lock := threading.Lock()):
            try:
                self._running.append(lock)
                yield
            finally:
                _is_in_run.reset(token)
                self._running.remove(lock)

    def end(self, stop: Callable[[], None]) -> None:
        """Stop the calls and wait for them, unless a job asks, which cannot wait for itself."""
        if self._running and not _is_in_run.get():
            stop()
            for lock in tuple(self._running):
                with lock:
                    pass


def run_in_threads(
    portal: Portal,
    runner: Runner,
    messages: Iterator[SharedMessage],
    function: Job,
    concurrency: int,
) -> None:
    """Run jobs until the subscription has stopped or failed, and all running jobs have ended."""
    work = partial(_work, portal, runner, messages, function)
    # A single job stays in the caller's thread, to which a database connection may be bound.
    if concurrency == 1:
        work()
        return
    with ThreadPoolExecutor(concurrency, THREAD_NAME) as threads:
        try:
            loops = [_begin(threads, work) for _ in range(concurrency)]
            for loop in as_completed(loops):
                loop.result()
        finally:
            # After an error or Ctrl-C, the other threads would otherwise never end.
            runner.jobs.stop()


def _begin(threads: Executor, work: Callable[[], None]) -> Future[None]:
    try:
        return threads.submit(contextvars.copy_context().run, work)
    except RuntimeError as error:
        if is_refusal(error):
            raise no_thread("run()") from error
        raise


def _work(portal: Portal, runner: Runner, messages: Iterator[SharedMessage], function: Job) -> None:
    for message in messages:
        portal.defer(runner.begin, message)
        left, error = call_job(function, message)
        if left:
            abandon(left)
            raise InvalidRequest(NEEDS_ASYNCIO)
        if error is None:
            portal.defer(runner.succeed, message)
        else:
            portal.call(runner.finish(message, error))
