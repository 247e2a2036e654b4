"""Runs the jobs of the blocking ``SharedSubscription.run`` outside the client's own thread."""

import contextvars
from collections.abc import Callable, Iterator
from concurrent.futures import Executor, Future, ThreadPoolExecutor, as_completed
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
