"""The worker loop behind ``SharedSubscription.run``, built on the calls that any worker uses."""

import asyncio
import contextvars
import functools
import inspect
import logging
from annotationlib import Format
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from concurrent.futures import BrokenExecutor, Executor
from contextlib import suppress
from typing import Any, Protocol

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scope import Scope
from woodpecker.base.runtime.shared import share_of
from woodpecker.base.runtime.thread_starts import PatientExecutor
from woodpecker.base.runtime.waves import together
from woodpecker.errors import InvalidRequest, WoodpeckerError
from woodpecker.streaming.client.queues.job_results import (
    Failure,
    Job,
    JobFailed,
    abandon,
    await_job,
    awaited,
    broken_pool_in,
    call_job,
    reason_of,
    unusable,
    was_broken_before,
)
from woodpecker.streaming.client.queues.opening import as_ms, check_count
from woodpecker.streaming.client.queues.worker import SharedMessage
from woodpecker.streaming.core.queues.records import DELAY_MAX_MS, Disposition

RETRY_DELAY_S, MAX_RETRY_DELAY_S = 1.0, 300.0
CONCURRENCY_MAX = 10_000
PROCESSES_MAX = 1_000
SHARED_POOL_MS = 1_000.0  # all jobs in a broken pool fail within this time
KEPT_POOL_ERRORS = 100
DOUBLINGS_MAX = 64  # enough to reach any maximum delay, and too few to overflow a float
JITTER = 0.25  # the share by which a delay may be shortened, so that retries spread out
EXTENSIONS_PER_LOCK = 5
RECHECK_MS = 250.0  # the time of a lock can be shortened while the worker runs
THREAD_NAME = "woodpecker-job"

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

    def _record_ack(self, message: SharedMessage) -> None: ...

    async def nack(self, messages: Taken, *, delay_s: float, reason: str) -> None:
        """Hand messages back."""

    async def extend(self, messages: Taken) -> None:
        """Restart their locks."""

    def stop(self) -> None:
        """Take no more messages."""

    @property
    def is_stopped(self) -> bool:
        """Whether ``stop`` has been called."""

    def _decline(self, how: Disposition, messages: Taken, reason: str) -> None: ...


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
        self.jobs = jobs
        self._broken_pools: deque[BrokenExecutor] = deque(maxlen=KEPT_POOL_ERRORS)
        self._ack_wait_ms = ack_wait_ms
        self._first_delay_ms = as_ms("retry_delay_s", retry_delay_s, 0, DELAY_MAX_MS)
        self._max_delay_ms = as_ms("max_retry_delay_s", max_retry_delay_s, 0, DELAY_MAX_MS)
        if retry_delay_s > max_retry_delay_s:
            raise InvalidRequest(
                f"retry_delay_s={retry_delay_s:g} is above max_retry_delay_s={max_retry_delay_s:g}: "
                "lower the first or raise the second"
            )
        self._scope = Scope(runtime)
        self._scope.loop(self._keep_locked, f"extend the jobs of {jobs.name}")

    async def close(self) -> None:
        """Let the locks of interrupted jobs run out."""
        await self._scope.close()

    async def next(self) -> SharedMessage | None:
        """Wait for a message to work on, or return None once the subscription is stopped."""
        message = await anext(self.jobs, None)
        if message is not None:
            self.begin(message)
        return message

    def begin(self, message: SharedMessage) -> None:
        """Keep a message locked while its job runs."""
        self._running[_delivery_of(message)] = message

    def succeed(self, message: SharedMessage) -> None:
        """Do the same as ``finish`` without an error, but leave it to ``next`` to raise."""
        if self.forget(message):
            self.jobs._record_ack(message)  # noqa: SLF001  not for users

    def forget(self, message: SharedMessage) -> bool:
        """Neither extend nor settle a message from now on. Return whether it was running."""
        return self._running.pop(_delivery_of(message), None) is not None

    def release(self, message: SharedMessage) -> None:
        """Hand back a message whose job could not begin, without using up a delivery."""
        if self.forget(message):
            self.jobs._decline(Disposition.RELEASE, message, "")  # noqa: SLF001  not for users

    async def finish(self, message: SharedMessage, error: Failure) -> None:
        """Acknowledge a message, or hand it back if its job has raised ``error``.

        Raises: BrokenExecutor: all further jobs would fail too.
        """
        if error is not None and (broken := broken_pool_in(error)):
            await self._end_if_pool_is_shared(message, broken)
        if error is not None:
            _log.warning(
                "subscription %r: the job at offset %d of partition %d failed in delivery %d",
                self.jobs.name,
                message.offset,
                message.partition_number,
                message.delivery_count,
                exc_info=error,
            )
        # An acknowledgement would override the job's own nack.
        if not self.forget(message):
            return
        if error is None:
            await self.jobs.ack(message)
        else:
            await self.jobs.nack(message, delay_s=self._delay_s(message), reason=reason_of(error))

    async def _end_if_pool_is_shared(self, message: SharedMessage, broken: BrokenExecutor) -> None:
        """Raise ``broken``, unless the pool has broken while it ran only this job's work."""
        if was_broken_before(broken):
            self.jobs.stop()
            self.release(message)
        else:
            # An executor gives the same exception object to all its futures.
            self._broken_pools.append(broken)
            if len(self._running) > 1:
                await self.runtime.sleep_ms(SHARED_POOL_MS)
            if self._broken_pools.count(broken) == 1:
                return
            # The queue finds the cause among these jobs, as it does after a crash of the worker.
            self.forget(message)
        raise type(broken)(
            f"the worker of subscription {self.jobs.name!r} ends, because the pool of its jobs is "
            "broken: restart the worker, or use run(processes=N), which survives a crash"
        ) from broken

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
                    await self.jobs.extend(self._running.values())

    @property
    def _interval_ms(self) -> float:
        return max(self._ack_wait_ms() / EXTENSIONS_PER_LOCK, 1)


def _delivery_of(message: SharedMessage) -> tuple[int, int]:
    """Return a key that a message shares with its copies, but not with its later deliveries."""
    return id(message._arrival), message.offset  # noqa: SLF001  not for users


@dataclass(frozen=True, slots=True)
class Plan:
    """How ``run`` calls its function. Creating a plan raises InvalidRequest if it cannot work."""

    function: Job
    concurrency: int = 1
    processes: int | None = None
    timeout_s: float | None = None

    def __post_init__(self) -> None:
        _check_function(self.function)
        check_count("concurrency", self.concurrency or 0, 1, CONCURRENCY_MAX)
        check_count("processes", self.processes, 1, PROCESSES_MAX)
        if self.processes and self.concurrency not in (1, self.processes):
            raise InvalidRequest(
                f"concurrency={self.concurrency} differs from processes={self.processes}: each "
                "process runs one job at a time, so leave out concurrency"
            )
        if self.timeout_s is not None:
            as_ms("timeout_s", self.timeout_s, 1, DELAY_MAX_MS)
            if not self.processes and not inspect.iscoroutinefunction(self.function):
                raise InvalidRequest(
                    f"timeout_s={self.timeout_s:g} cannot stop a plain function in a thread: "
                    "add processes=N, or use an async function with asyncio"
                )


def _check_function(function: Job) -> None:
    # Calling a generator function runs none of its code, so every message would be lost.
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise unusable(function)
    try:
        # Some built-in functions have no signature.
        with suppress(ValueError):
            # An annotation may name a type that is imported only for the type checker.
            inspect.signature(
                function, follow_wrapped=False, annotation_format=Format.FORWARDREF
            ).bind(None)
    except TypeError as error:
        raise unusable(function) from error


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


def is_in_job() -> bool:
    """Whether the caller is a job of ``run_in_tasks``, or was started by one."""
    return _decisions.get(None) is not None


async def run_in_tasks(runner: Runner, plan: Plan) -> None:
    """Run jobs until the subscription has stopped or failed, and all running jobs have ended."""
    if plan.processes:
        await _run_in_processes(runner, plan, plan.processes)
        return
    is_async = inspect.iscoroutinefunction(plan.function)
    # The event loop's own executor may have fewer threads than ``concurrency``.
    threads = None if is_async else PatientExecutor(plan.concurrency, THREAD_NAME)

    async def work(_: int) -> None:
        while (message := await runner.next()) is not None:
            token = _decisions.set([])
            try:
                if threads is None:
                    await _settle(runner, message, await _run_coroutine(plan, message))
                else:
                    await _run_in_thread(runner, plan.function, message, threads)
            except BaseException as error:
                runner.forget(message)
                _stop_after(error, runner)
                raise
            finally:
                _decisions.reset(token)

    try:
        await together(work, range(plan.concurrency))
    finally:
        if threads is not None:
            threads.shutdown(wait=False)


def _stop_after(error: BaseException, runner: Runner) -> None:
    # The error is raised only when the other tasks have ended.
    if not isinstance(error, asyncio.CancelledError):
        runner.jobs.stop()


async def _run_in_processes(runner: Runner, plan: Plan, count: int) -> None:
    from woodpecker.streaming.client.queues import job_process  # noqa: PLC0415  rarely needed

    function = job_process.pickled_job(plan.function)

    async def work(_: int) -> None:
        process = job_process.JobProcess(function, plan.timeout_s, lambda: runner.jobs.is_stopped)
        message, is_idle = None, False
        try:
            # The process starts first, so that a function that cannot be loaded costs no delivery.
            while await _has_started(runner, process.start) and (message := await runner.next()):
                try:
                    failure = await process.run(message)
                except WoodpeckerError:
                    # No process could be started, or the function is unusable.
                    runner.jobs.stop()
                    runner.release(message)
                    raise
                await runner.finish(message, failure)
            is_idle = True
        except BaseException as error:
            if message is not None:
                runner.forget(message)
            _stop_after(error, runner)
            raise
        finally:
            await process.close(at_once=not is_idle)

    await together(work, range(count))


async def _has_started(runner: Runner, start: Callable[[], Awaitable[None]]) -> bool:
    try:
        if not runner.jobs.is_stopped:
            await start()
    except InvalidRequest:
        # The signal that has stopped the worker also ends a process that is still starting.
        if not runner.jobs.is_stopped:
            raise
    return not runner.jobs.is_stopped


async def _run_coroutine(plan: Plan, message: SharedMessage) -> Failure:
    try:
        coroutine = plan.function(message)
    except Exception as error:  # noqa: BLE001  the job is retried
        return error
    if plan.timeout_s is None:
        return await await_job(plan.function, coroutine)
    try:
        async with asyncio.timeout(plan.timeout_s):
            return await await_job(plan.function, coroutine)
    except TimeoutError as error:
        failure = JobFailed(f"the job took longer than timeout_s={plan.timeout_s:g}")
        # The cause shows where the job was waiting.
        failure.__cause__ = error.__cause__
        return failure


async def _run_in_thread(
    runner: Runner, function: Job, message: SharedMessage, threads: Executor
) -> None:
    call = asyncio.get_running_loop().run_in_executor(
        threads, contextvars.copy_context().run, call_job, function, message
    )
    try:
        left, failure = await share_of(call)
    except asyncio.CancelledError:
        # A thread cannot be interrupted, and no other worker may get its message while it runs.
        left, failure = await call
        abandon(left)
        if not left:
            with suppress(WoodpeckerError):
                await _settle(runner, message, failure)
        raise
    if left:
        failure = await await_job(function, left) or failure
    await _settle(runner, message, failure)


async def _settle(runner: Runner, message: SharedMessage, failure: Failure) -> None:
    """Carry out the decisions that a job has not awaited, and then finish its message."""
    for decision in filter(_is_unstarted, _decisions.get()):
        # If the job has passed it to a new task, that task starts it now.
        await runner.runtime.sleep_ms(0)
        if _is_unstarted(decision):
            failure = (await awaited(decision))[1] or failure
    await runner.finish(message, failure)


def _is_unstarted(decision: Decision) -> bool:
    return inspect.getcoroutinestate(decision) == inspect.CORO_CREATED
