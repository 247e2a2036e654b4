"""The worker loop behind ``SharedSubscription.run``, built on the calls that any worker uses."""

from __future__ import annotations

import asyncio
import contextvars
import inspect
import logging
import traceback
from collections.abc import Callable, Iterable
from concurrent.futures import Executor, ThreadPoolExecutor
from contextlib import suppress
from typing import Protocol

from woodpecker.errors import InvalidRequest, WoodpeckerError
from woodpecker.runtime.runtime import Runtime
from woodpecker.runtime.tasks import cancel_and_wait
from woodpecker.runtime.waves import together
from woodpecker.streaming.client.shared_opening import as_ms, check_count
from woodpecker.streaming.client.worker import SharedMessage
from woodpecker.streaming.core.queue_records import DELAY_MAX_MS

RETRY_DELAY_S, MAX_RETRY_DELAY_S = 1.0, 300.0
CONCURRENCY_MAX = 10_000
DOUBLINGS_MAX = 64  # enough to reach any maximum delay, and too few to overflow a float
JITTER = 0.25  # the share by which a delay may be shortened, so that retries spread out
EXTENSIONS_PER_LOCK = 5
RECHECK_MS = 250.0  # the time of a lock can be shortened while the worker runs
THREAD_NAME = "woodpecker-job"

Job = Callable[[SharedMessage], object]
Taken = SharedMessage | Iterable[SharedMessage]

_log = logging.getLogger("woodpecker.streaming")


class Jobs(Protocol):
    """The calls of a ``SharedSubscription`` that a runner makes."""

    name: str

    async def __anext__(self) -> SharedMessage: ...

    async def ack(self, messages: Taken) -> None:
        """Finish messages."""

    async def nack(self, messages: Taken, *, delay_s: float, reason: str) -> None:
        """Hand messages back."""

    async def extend(self, messages: Taken) -> None:
        """Restart their locks."""


class Runner:
    """Keeps the messages of one call of ``run`` locked, and settles each when its job ends.

    Attributes:
        running: the messages whose jobs have neither ended nor called ``nack`` or ``reject``.
    """

    def __init__(
        self,
        runtime: Runtime,
        jobs: Jobs,
        ack_wait_ms: Callable[[], int],
        retry_delay_s: float,
        max_retry_delay_s: float,
    ) -> None:
        self.running: dict[SharedMessage, None] = {}
        self._runtime = runtime
        self._jobs = jobs
        self._ack_wait_ms = ack_wait_ms
        self._first_delay_ms = as_ms("retry_delay_s", retry_delay_s, 0, DELAY_MAX_MS)
        self._max_delay_ms = as_ms("max_retry_delay_s", max_retry_delay_s, 0, DELAY_MAX_MS)
        if retry_delay_s > max_retry_delay_s:
            raise InvalidRequest(
                f"retry_delay_s={retry_delay_s:g} is above max_retry_delay_s={max_retry_delay_s:g}: "
                "lower the first or raise the second"
            )
        self._extending = runtime.spawn(self._keep_locked(), f"extend the jobs of {jobs.name}")

    async def close(self) -> None:
        """Let the locks of interrupted jobs run out."""
        await cancel_and_wait(self._extending)

    async def next(self) -> SharedMessage | None:
        """Wait for a message to work on, or return None once the subscription is stopped."""
        message = await anext(self._jobs, None)
        if message is not None:
            self.running[message] = None
        return message

    async def finish(self, message: SharedMessage, error: BaseException | None) -> None:
        """Acknowledge a message, or hand it back if its job has raised ``error``."""
        if error is not None:
            _log.warning(
                "subscription %r: the job at offset %d of partition %d failed in delivery %d",
                self._jobs.name,
                message.offset,
                message.partition,
                message.delivery_count,
                exc_info=error,
            )
        # An acknowledgement would override the job's own nack.
        if message not in self.running:
            return
        del self.running[message]
        if error is None:
            await self._jobs.ack(message)
        else:
            reason = "".join(traceback.format_exception_only(error)).strip()
            await self._jobs.nack(message, delay_s=self._delay_s(message), reason=reason)

    def _delay_s(self, message: SharedMessage) -> float:
        doublings = min(message.delivery_count - 1, DOUBLINGS_MAX)
        delay_ms = min(self._first_delay_ms * 2.0**doublings, self._max_delay_ms)
        return delay_ms * (1 - JITTER * self._runtime.random()) / 1000

    async def _keep_locked(self) -> None:
        clock_ms = self._runtime.monotonic_ms
        # ``next`` and ``finish`` report the error that has ended the subscription.
        with suppress(WoodpeckerError):
            while True:
                since_ms = clock_ms()
                while (left_ms := since_ms + self._interval_ms - clock_ms()) > 0:
                    await self._runtime.sleep_ms(min(left_ms + 1, RECHECK_MS))
                if self.running:
                    await self._jobs.extend(self.running)

    @property
    def _interval_ms(self) -> float:
        return max(self._ack_wait_ms() / EXTENSIONS_PER_LOCK, 1)


def check_job(function: Job, concurrency: int) -> None:
    """Raise InvalidRequest unless ``run`` can work with these arguments."""
    check_count("concurrency", concurrency or 0, 1, CONCURRENCY_MAX)
    # Calling a generator function runs none of its code, so every message would be lost.
    is_generator = inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function)
    if is_generator or not callable(function):
        raise InvalidRequest(
            f"run() needs a function that takes a message and does not yield, not {function!r}"
        )


async def run_in_tasks(runner: Runner, function: Job, concurrency: int) -> None:
    """Run jobs until the subscription has stopped or failed, and all running jobs have ended."""
    is_async = inspect.iscoroutinefunction(function)
    # The event loop's own executor may have fewer threads than ``concurrency``.
    threads = None if is_async else ThreadPoolExecutor(concurrency, THREAD_NAME)

    async def work(_: int) -> None:
        while (message := await runner.next()) is not None:
            await runner.finish(message, await _failure_of(function, message, threads))

    try:
        await together(work, range(concurrency))
    finally:
        if threads is not None:
            threads.shutdown(wait=False)


async def _failure_of(
    function: Job, message: SharedMessage, threads: Executor | None
) -> BaseException | None:
    """Run one job, and return its exception if it fails."""
    failure: BaseException | None
    if threads is None:
        result, failure = call_job(function, message)
    else:
        result, failure = await asyncio.get_running_loop().run_in_executor(
            threads, contextvars.copy_context().run, call_job, function, message
        )
    if inspect.isawaitable(result):
        try:
            await result
        except (Exception, asyncio.CancelledError) as error:
            # A job also gets CancelledError if it awaits something that was cancelled.
            task = asyncio.current_task()
            if isinstance(error, asyncio.CancelledError) and task and task.cancelling():
                raise
            failure = error
    return failure


def call_job(function: Job, message: SharedMessage) -> tuple[object, Exception | None]:
    """Call the user's function, and return its result and its exception."""
    try:
        return function(message), None
    except Exception as error:  # noqa: BLE001  it is logged, and the job is retried
        return None, error
