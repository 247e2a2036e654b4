"""The worker loop behind ``SharedSubscription.run``, built on the calls that any worker uses."""

from __future__ import annotations

import asyncio
import contextvars
import functools
import inspect
import logging
import traceback
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from concurrent.futures import Executor, ThreadPoolExecutor
from contextlib import suppress
from typing import Any, Protocol

from woodpecker.errors import InvalidRequest, WoodpeckerError
from woodpecker.runtime.runtime import Runtime
from woodpecker.runtime.tasks import cancel_and_wait
from woodpecker.runtime.waves import together
from woodpecker.streaming.client.queues.opening import as_ms, check_count
from woodpecker.streaming.client.queues.worker import SharedMessage
from woodpecker.streaming.core.queues.records import DELAY_MAX_MS

RETRY_DELAY_S, MAX_RETRY_DELAY_S = 1.0, 300.0
CONCURRENCY_MAX = 10_000
DOUBLINGS_MAX = 64  # enough to reach any maximum delay, and too few to overflow a float
JITTER = 0.25  # the share by which a delay may be shortened, so that retries spread out
EXTENSIONS_PER_LOCK = 5
RECHECK_MS = 250.0  # the time of a lock can be shortened while the worker runs
THREAD_NAME = "woodpecker-job"

Job = Callable[[SharedMessage], object]
Taken = SharedMessage | Iterable[SharedMessage]
Decision = Coroutine[Any, Any, None]  # what a call of ``nack`` or ``reject`` returns

_decisions = contextvars.ContextVar[list[Decision]]("the decisions of the current job")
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
    """Keeps the messages of one call of ``run`` locked, and settles each when its job ends."""

    def __init__(
        self,
        runtime: Runtime,
        jobs: Jobs,
        ack_wait_ms: Callable[[], int],
        retry_delay_s: float,
        max_retry_delay_s: float,
    ) -> None:
        # The messages whose jobs have neither ended nor called ``nack`` or ``reject``.
        self._running: dict[tuple[int, int], SharedMessage] = {}
        self.runtime = runtime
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
            self._running[_delivery_of(message)] = message
        return message

    def forget(self, message: SharedMessage) -> bool:
        """Neither extend nor settle a message from now on. Return whether it was running."""
        return self._running.pop(_delivery_of(message), None) is not None

    async def finish(self, message: SharedMessage, error: BaseException | None) -> None:
        """Acknowledge a message, or hand it back if its job has raised ``error``."""
        if error is not None:
            _log.warning(
                "subscription %r: the job at offset %d of partition %d failed in delivery %d",
                self._jobs.name,
                message.offset,
                message.partition_number,
                message.delivery_count,
                exc_info=error,
            )
        # An acknowledgement would override the job's own nack.
        if not self.forget(message):
            return
        if error is None:
            await self._jobs.ack(message)
        else:
            reason = "".join(traceback.format_exception_only(error)).strip()
            await self._jobs.nack(message, delay_s=self._delay_s(message), reason=reason)

    def _delay_s(self, message: SharedMessage) -> float:
        doublings = min(message.delivery_count - 1, DOUBLINGS_MAX)
        delay_ms = min(self._first_delay_ms * 2.0**doublings, self._max_delay_ms)
        return delay_ms * (1 - JITTER * self.runtime.random()) / 1000

    async def _keep_locked(self) -> None:
        clock_ms = self.runtime.monotonic_ms
        # ``next`` and ``finish`` report the error that has ended the subscription.
        with suppress(WoodpeckerError):
            while True:
                since_ms = clock_ms()
                while (left_ms := since_ms + self._interval_ms - clock_ms()) > 0:
                    await self.runtime.sleep_ms(min(left_ms + 1, RECHECK_MS))
                if self._running:
                    await self._jobs.extend(self._running.values())

    @property
    def _interval_ms(self) -> float:
        return max(self._ack_wait_ms() / EXTENSIONS_PER_LOCK, 1)


def _delivery_of(message: SharedMessage) -> tuple[int, int]:
    """Return a key that a message shares with its copies, but not with its later deliveries."""
    return id(message._arrival), message.offset  # noqa: SLF001  not for users


def check_job(function: Job, concurrency: int) -> None:
    """Raise InvalidRequest unless ``run`` can work with these arguments."""
    check_count("concurrency", concurrency or 0, 1, CONCURRENCY_MAX)
    # Calling a generator function runs none of its code, so every message would be lost.
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise _unusable(function)
    try:
        # Some built-in functions have no signature.
        with suppress(ValueError):
            inspect.signature(function, follow_wrapped=False).bind(None)
    except TypeError as error:
        raise _unusable(function) from error


def _unusable(function: Job) -> InvalidRequest:
    return InvalidRequest(
        f"run() needs a function that takes a message and does not yield, not {function!r}"
    )


def recording_decisions(method: Callable[..., Decision]) -> Callable[..., Decision]:
    """Wrap ``nack`` or ``reject``, so that a job's call counts even if it is never awaited.

    A job in a thread cannot await the call, and its message would otherwise be acknowledged.
    """

    @functools.wraps(method)
    def call(*args: object, **options: object) -> Decision:
        decision = method(*args, **options)
        if (decisions := _decisions.get(None)) is not None:
            decisions.append(decision)
        return decision

    return call


async def run_in_tasks(
    runner: Runner, function: Job, concurrency: int, stop: Callable[[], None]
) -> None:
    """Run jobs until the subscription has stopped or failed, and all running jobs have ended."""
    is_async = inspect.iscoroutinefunction(function)
    # The event loop's own executor may have fewer threads than ``concurrency``.
    threads = None if is_async else ThreadPoolExecutor(concurrency, THREAD_NAME)

    async def work(_: int) -> None:
        while (message := await runner.next()) is not None:
            token = _decisions.set([])
            try:
                await _run_job(runner, function, message, threads)
            except BaseException as error:
                runner.forget(message)
                # The error is raised only when the other tasks have ended.
                if not isinstance(error, asyncio.CancelledError):
                    stop()
                raise
            finally:
                _decisions.reset(token)

    try:
        await together(work, range(concurrency))
    finally:
        if threads is not None:
            threads.shutdown(wait=False)


async def _run_job(
    runner: Runner, function: Job, message: SharedMessage, threads: Executor | None
) -> None:
    if threads is None:
        result, failure = call_job(function, message)
    else:
        call = asyncio.get_running_loop().run_in_executor(
            threads, contextvars.copy_context().run, call_job, function, message
        )
        try:
            result, failure = await asyncio.shield(call)
        except asyncio.CancelledError:
            # A thread cannot be interrupted, and no other worker may get its message while it runs.
            result, failure = await call
            if inspect.iscoroutine(result):
                result.close()
            elif not inspect.isawaitable(result):
                with suppress(WoodpeckerError):
                    await _settle(runner, message, failure)
            raise
    if inspect.isawaitable(result):
        failure = await _failure_of(result)
    await _settle(runner, message, failure)


async def _settle(runner: Runner, message: SharedMessage, failure: BaseException | None) -> None:
    """Carry out the decisions that a job has not awaited, and then finish its message."""
    for decision in filter(_is_unstarted, _decisions.get()):
        # If the job has passed it to a new task, that task starts it now.
        await runner.runtime.sleep_ms(0)
        if _is_unstarted(decision):
            failure = await _failure_of(decision) or failure
    await runner.finish(message, failure)


def _is_unstarted(decision: Decision) -> bool:
    return inspect.getcoroutinestate(decision) == inspect.CORO_CREATED


async def _failure_of(work: Awaitable[object]) -> BaseException | None:
    try:
        await work
    except (Exception, asyncio.CancelledError) as error:
        # A job also gets CancelledError if it awaits something that was cancelled.
        task = asyncio.current_task()
        if isinstance(error, asyncio.CancelledError) and task and task.cancelling():
            raise
        return error
    return None


def call_job(function: Job, message: SharedMessage) -> tuple[object, BaseException | None]:
    """Call the user's function, and return its result and its exception."""
    try:
        result = function(message)
    except (Exception, asyncio.CancelledError) as error:  # noqa: BLE001  the job is retried
        return None, error
    # A decorator or a lambda hides a generator function from ``check_job``.
    if inspect.isgenerator(result) or inspect.isasyncgen(result):
        raise _unusable(function)
    return result, None
