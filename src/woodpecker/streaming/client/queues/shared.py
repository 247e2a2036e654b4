"""Shared subscriptions: many workers divide the messages of a channel among themselves."""

# ruff: noqa: SLF001  the private fields of messages are read here, for speed

import asyncio
import logging
import sys
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from types import TracebackType
from typing import Self, TypeGuard

from woodpecker.base.runtime.scope import Scope
from woodpecker.base.runtime.threads import post
from woodpecker.errors import (
    Closed,
    InvalidRequest,
    NotFound,
    OutcomeUnknown,
    Unavailable,
    WoodpeckerError,
)
from woodpecker.streaming.client.environment import HOW_TO_OPEN, Environment
from woodpecker.streaming.client.layout import Layout
from woodpecker.streaming.client.queues.opening import (
    PREFETCH_MAX,
    AdminOf,
    as_ms,
    check_count,
    open_added,
    open_everywhere,
)
from woodpecker.streaming.client.queues.prefetch import Prefetcher, by_worker
from woodpecker.streaming.client.queues.runner import (
    MAX_RETRY_DELAY_S,
    RETRY_DELAY_S,
    Plan,
    Runner,
    Taken,
    is_in_job,
    recording_decisions,
    run_in_tasks,
)
from woodpecker.streaming.client.queues.work_stream import WorkLane
from woodpecker.streaming.client.queues.worker import SharedMessage, Worker
from woodpecker.streaming.core.queues.records import DELAY_MAX_MS, REASON_MAX_CHARS, Disposition
from woodpecker.streaming.requests import Channel as ChannelInfo
from woodpecker.streaming.work_frames import OpenShared

UPKEEP_MS = 5_000.0
# Growth is announced, so a search only makes up for an announcement that was missed.
UPKEEPS_PER_SEARCH = 6
LEAVE_S = 5.0  # how long ``close`` waits for a leader when no acknowledgement depends on it

_log = logging.getLogger("woodpecker.streaming")


class SharedSubscription:
    """One worker of a shared subscription, and an async iterator over its share of the messages.

    Use the result of ``Channel.subscribe(name, shared=True)`` in ``async with``. Each message goes
    to one worker at a time. The message is delivered again unless, within ``ack_wait_s``, that
    worker acknowledges it, rejects it or asks for more time with ``extend``. ``run`` makes these
    calls for you.

    ``ack``, ``nack``, ``extend`` and ``reject`` take one message or several. These calls return at
    once, and the client sends them to the leader within milliseconds. ``flush`` and ``close`` wait
    until every earlier ``ack``, ``nack`` and ``reject`` is durable.

    Iterating waits without a time limit, both for messages and for a leader. A cancellation loses
    nothing. Any number of tasks of one event loop may iterate and acknowledge. Iterating and all
    methods can raise the errors below. Once all jobs of a finished channel are done, by whichever
    worker, the subscription stops as after ``stop``.

    Attributes:
        name: The name of the subscription.
    Raises:
        NotFound: The channel or the subscription was deleted.
        InvalidRequest: The permission to read the channel was revoked. It is ``NotFound`` if the
            user may no longer see the channel at all.
        Corrupt: Stored data is damaged.
        Closed: The subscription is not open.
    """

    def __init__(
        self,
        env: Environment,
        lane_of: Callable[[str], WorkLane],
        partitions: Sequence[ChannelInfo],
        request: OpenShared,
        prefetch: int | None,
        layout: Layout | None = None,
        *,
        admin_of: AdminOf,
    ) -> None:
        """Internal: use ``Channel.subscribe`` instead."""
        self.name = request.name
        self._env = env
        self._lane_of = lane_of
        self._layout = layout or Layout(env, partitions, is_whole=len(partitions) > 1)
        self._adding = asyncio.Lock()
        self._request = request
        self._admin_of = admin_of
        self._buffer = Prefetcher(env.runtime, prefetch)
        self._clock_ms = env.runtime.monotonic_ms
        self._lanes: list[WorkLane] = []  # of each worker
        self._scope = Scope(env.runtime)
        self._runs = Scope(env.runtime, f"subscription {self.name!r}")
        self._changing = asyncio.Lock()  # held while it opens or closes
        self._is_open = False
        self._loop: asyncio.AbstractEventLoop | None = None
        self._runners: list[Runner] = []

    def __repr__(self) -> str:
        state = "open" if self._is_open else "not open"
        return f"<SharedSubscription {self.name!r} of channel {self._layout.first.name!r}, {state}>"

    # --- opening and closing ---

    async def open(self) -> Self:
        """Create the subscription if it is new, apply the given options, and join it as a worker.

        ``async with`` calls this method. A second call has no effect.

        Raises:
            InvalidRequest: ``where`` or ``ordered`` differs from the stored value, the name belongs
                to an ordinary subscription, or a permission is missing.
            Overloaded: A quota allows no more consumers.
            Unavailable: No leader answered in time.
        """
        async with self._changing:
            if self._buffer.error is not None:
                raise self._buffer.error
            if not self._is_open:
                self._loop = asyncio.get_running_loop()
                state, partitions = await open_everywhere(
                    self._env, self._layout, self._request, self._admin_of
                )
                self._buffer.ack_wait_ms = state.ack_wait_ms
                await self._join(partitions)
                self._is_open = True
                self._scope.loop(self._buffer.watch, f"watch the buffer of {self.name}")
                self._scope.loop(self._buffer.watch_running, f"watch the jobs of {self.name}")
                self._scope.loop(self._keep_up, f"upkeep of {self.name}")
                self._layout.followers[self] = SharedSubscription._on_growth
                self._on_growth()
        return self

    async def _join(self, partitions: Sequence[ChannelInfo]) -> None:
        try:
            for info in partitions:
                self._add_worker(info)
            async with asyncio.timeout(self._env.timeout_ms / 1000):
                for worker in self._buffer.workers:
                    await worker.wait_joined()
        except BaseException as error:
            self._remove_workers()
            # Nothing has been delivered, so the caller may try again.
            self._buffer.error = None
            if isinstance(error, TimeoutError):
                raise Unavailable(f"subscription {self.name!r}: {self._late('joined')}") from None
            raise

    def _add_worker(self, info: ChannelInfo) -> None:
        lane, workers = self._lane_of(info.pchannel), self._buffer.workers
        worker = Worker(
            lane,
            self._buffer,
            vcid=info.vcid,
            name=self.name,
            partition=len(workers),
            first_number=self._layout.first_number,
        )
        lane.add(worker)
        workers.append(worker)
        self._lanes.append(lane)

    def _remove_workers(self) -> None:
        for lane, worker in zip(self._lanes, self._buffer.workers, strict=True):
            lane.remove(worker)
        self._lanes.clear()
        self._buffer.workers.clear()

    async def close(self) -> None:
        """Wait until the acknowledgements are durable, and hand back all unfinished messages.

        If your program took a message and did not finish it, that delivery is counted, but a clean
        close does not cost a message its last one. A message that was only prefetched uses up no
        delivery. A second call has no effect. The errors are those of ``flush``.

        A ``run`` in another task is cancelled first and raises ``Closed``, so no job runs after
        this call, unless a job has made it. A blocking ``run`` without ``processes`` returns.
        """
        await self._close_after(sys.exception())

    async def _close_after(self, error: BaseException | None) -> None:
        """Close, given the exception that the program is handling."""
        try:
            # A job cannot wait for its own end.
            if self._is_open and not is_in_job():
                await self._runs.close()
        finally:
            await self._shut(error)

    async def _shut(self, error: BaseException | None) -> None:
        async with self._changing:
            if not self._is_open:
                return
            self._is_open = False
            has_failed = self._buffer.error is not None
            self._buffer.fail(Closed(f"subscription {self.name!r} is closed: open a new one"))
            try:
                await self._scope.close()
                await self._leave(has_crashed=isinstance(error, Exception))
            except WoodpeckerError:
                if not has_failed:
                    raise
            finally:
                self._remove_workers()

    async def _leave(self, *, has_crashed: bool) -> None:
        for worker in self._buffer.workers:
            worker.leave(has_crashed=has_crashed)
        await self._confirmed()
        with suppress(TimeoutError):
            async with asyncio.timeout(LEAVE_S):
                for worker in self._buffer.workers:
                    await worker.wait_left()

    async def __aenter__(self) -> Self:
        return await self.open()

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if error is None:
            await self._close_after(None)
        else:
            # The block's own error is the one to report.
            with suppress(WoodpeckerError):
                await self._close_after(error)

    # --- running jobs ---

    async def run(
        self,
        function: Callable[[SharedMessage], object],
        *,
        concurrency: int = 1,
        processes: int | None = None,
        timeout_s: float | None = None,
        retry_delay_s: float = RETRY_DELAY_S,
        max_retry_delay_s: float = MAX_RETRY_DELAY_S,
    ) -> None:
        """Call ``function`` with each message, until ``stop`` is called.

        A message is acknowledged when the function returns, and is extended for as long as the
        function runs. An exception is logged, and the message is delivered again after a delay.
        After ``max_deliveries``, the last exception becomes the reason of the dead letter. If the
        function calls ``nack`` or ``reject`` itself, that decision stands. If it returns a future
        or an awaitable, or a list of them, the job ends when they do.

        The call returns when all running jobs have ended and their results are durable. Cancelling
        it cancels the running coroutines and kills the processes, and their messages are delivered
        again. It still waits for the jobs in threads, unless you cancel it a second time.

        Args:
            function: An ``async`` function, or a plain one, which then runs in a thread.
            concurrency: How many jobs may run at a time, up to 10,000.
            processes: Run this many jobs at a time, each in a child process. If a process dies,
                only its job fails. The function must be picklable.
            timeout_s: A job fails after this time. Its coroutine is cancelled, or its process is
                killed. A plain function needs ``processes``, because a thread cannot be stopped.
            retry_delay_s: The delay after the first delivery. It doubles with each further one,
                and is shortened at random by up to a quarter.
            max_retry_delay_s: The longest delay.
        Raises:
            InvalidRequest: An argument is invalid, or the function cannot be used.
            Unavailable: The system cannot start another process.
            OutcomeUnknown: As in ``flush``.
            BrokenExecutor: A pool of yours that several jobs use is broken.
        """
        plan = Plan(function, concurrency, processes, timeout_s)
        # The class keeps its coroutine functions, on which mocks and other tools rely.
        for name in ("nack", "reject"):
            vars(self).setdefault(name, recording_decisions(getattr(self, name)))
        runner = await self._start_runner(retry_delay_s, max_retry_delay_s)
        try:
            await self._runs.call(run_in_tasks(runner, plan), f"jobs of {self.name}")
        finally:
            await self._end_runner(runner)
        await self.flush()

    async def _start_runner(self, retry_delay_s: float, max_retry_delay_s: float) -> Runner:
        self._check()
        buffer = self._buffer
        runner = Runner(
            self._env.runtime, self, lambda: buffer.ack_wait_ms, retry_delay_s, max_retry_delay_s
        )
        self._runners.append(runner)
        return runner

    async def _end_runner(self, runner: Runner) -> None:
        self._runners.remove(runner)
        await runner.close()

    def stop(self) -> None:
        """Take no more messages, and let the running jobs finish.

        ``run`` returns after those jobs, iterations end, and ``take`` returns an empty list.
        Prefetched messages go back to the queue without using up a delivery. You can still
        acknowledge the messages that you hold. To resume, subscribe again.

        The call does not wait. It is safe in a signal handler, in a job and in any thread.
        """
        self._buffer.is_stopped = True
        if self._loop is not None:
            post(self._loop, self._buffer.withdraw)

    @property
    def is_stopped(self) -> bool:
        """Whether ``stop`` has been called, or the last job of a finished channel is done."""
        return self._buffer.is_stopped

    # --- taking messages ---

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> SharedMessage:
        buffer = self._buffer
        ready = buffer.ready
        if (
            len(ready) > buffer.low_water
            and self._clock_ms() < buffer.yield_at_ms
            and not buffer.is_stopped
        ):
            return ready.popleft()
        self._check()
        if taken := await buffer.take(1):
            return taken[0]
        raise StopAsyncIteration

    def _take(self) -> SharedMessage | None:
        """Return a lent message, under the conditions of ``__anext__``. Any thread may call it."""
        buffer = self._buffer
        lent = buffer.lent
        if lent is not None and self._clock_ms() < buffer.yield_at_ms and not buffer.is_stopped:
            for message in lent.items:
                return message
        return None

    async def _take_and_lend(self) -> list[SharedMessage]:
        """Return the next message, or none after a stop, and lend those that follow it."""
        message = await anext(self, None)
        self._buffer.lend()
        return [] if message is None else [message]

    def _release(self, messages: list[SharedMessage]) -> None:
        """Hand back messages that never reached the program, without using up a delivery."""
        for worker, offsets in by_worker(messages).items():
            worker.settle(Disposition.RELEASE, offsets)

    async def take(
        self, max_messages: int = 100, *, timeout_s: float | None = None
    ) -> list[SharedMessage]:
        """Wait for at least one message, and return up to ``max_messages`` that have arrived.

        Without ``prefetch``, a worker whose last batch took long waits up to 50 ms for the other
        partitions to fill the batch. After ``stop``, it returns an empty list at once.

        Args:
            max_messages: The largest number of messages to return.
            timeout_s: Return an empty list after this time. None waits without a limit. Whenever
                the worker is fetching no messages ahead, a timeout below 50 ms is treated as 50 ms,
                so that the leader has time to answer.
        """
        check_count("max_messages", 0 if max_messages is None else max_messages, 1, PREFETCH_MAX)
        if timeout_s is not None:
            as_ms("timeout_s", timeout_s, 0, DELAY_MAX_MS)
        self._check()
        return await self._buffer.take(max_messages, timeout_s)

    # --- settling them ---

    async def ack(self, messages: Taken) -> None:
        """Acknowledge messages, so that they are not delivered again.

        This takes effect even after ``ack_wait_s`` has passed, and repeating it does no harm.

        Raises:
            InvalidRequest: This worker did not receive one of the messages.
        """
        if self._is_plain(messages):
            self._record_ack(messages)
            return
        for worker, offsets in self._offsets_of(messages).items():
            worker.settle(Disposition.ACK, offsets)

    def _is_plain(self, messages: Taken) -> TypeGuard[SharedMessage]:
        """Whether it is one message that can certainly be acknowledged. Any thread may call it."""
        if type(messages) is not SharedMessage:
            return False
        try:
            return messages._arrival.worker.receiver is self._buffer and self._buffer.error is None
        except AttributeError:
            return False

    def _record_ack(self, message: SharedMessage) -> None:
        arrival = message._arrival
        worker = arrival.worker
        if arrival.generation != worker.generation:
            return
        if worker.acks is not None:
            worker.acks.append(message._offset)
        else:
            worker.settle(Disposition.ACK, (message._offset,))

    async def nack(self, messages: Taken, *, delay_s: float = 0, reason: str = "") -> None:
        """Hand messages back, to be delivered to any worker after ``delay_s``.

        The errors are those of ``ack``.

        Args:
            messages: One message or several.
            delay_s: How long they wait.
            reason: As in ``reject``. It is used if this was a message's last delivery.
        """
        delay_ms = as_ms("delay_s", delay_s, 0, DELAY_MAX_MS)
        self._decline(Disposition.NACK, messages, reason, delay_ms)

    async def extend(self, messages: Taken) -> None:
        """Give this worker another ``ack_wait_s`` from now to finish the messages.

        This has no effect on a message whose time has already run out. The errors are those of
        ``ack``.
        """
        now_ms = self._clock_ms()
        self._buffer.note_activity(now_ms)
        for worker, offsets in self._offsets_of(messages).items():
            worker.extend(offsets, now_ms)

    async def reject(self, messages: Taken, *, reason: str = "") -> None:
        """Send messages to the dead-letter channel, or drop them if there is none.

        The errors are those of ``ack``.

        Args:
            messages: One message or several.
            reason: Text that each dead letter gets as a property. It is cut to 256 characters.
        """
        self._decline(Disposition.REJECT, messages, reason)

    def _decline(self, how: Disposition, messages: Taken, reason: str, delay_ms: int = 0) -> None:
        if not isinstance(reason, str):
            raise InvalidRequest(f"reason={reason!r}: give text, such as str(error)")
        # An error's text may quote bytes that could not be decoded.
        reason = reason[:REASON_MAX_CHARS].encode(errors="replace").decode()
        declined = list(messages) if isinstance(messages, Iterable) else [messages]
        for worker, offsets in self._offsets_of(declined).items():
            worker.settle(how, offsets, delay_ms=delay_ms, reason=reason)
        for runner in self._runners:
            for message in declined:
                runner.forget(message)

    async def flush(self) -> None:
        """Wait until every earlier ``ack``, ``nack`` and ``reject`` is durable.

        Raises:
            OutcomeUnknown: No leader confirmed them in time, so the messages may be delivered
                again.
        """
        self._check()
        # Iterating empties the buffer without new credit, which would then need its own round trip.
        self._buffer.grant()
        await self._confirmed()

    async def _confirmed(self) -> None:
        wanted = [(worker, worker.last_number) for worker in self._buffer.workers]
        for worker, _ in wanted:
            worker.ask_confirmation()
        try:
            async with asyncio.timeout(self._env.timeout_ms / 1000):
                for worker, number in wanted:
                    await worker.wait_confirmed(number)
        except TimeoutError:
            raise OutcomeUnknown(
                f"acknowledgements of subscription {self.name!r}: {self._late('confirmed')}; "
                "their messages may be delivered again"
            ) from None

    def _offsets_of(self, messages: Taken) -> dict[Worker, list[int]]:
        self._check()
        try:
            found = by_worker((messages,) if isinstance(messages, SharedMessage) else messages)
        except AttributeError, TypeError:
            found = None
        if found is None or any(worker.receiver is not self._buffer for worker in found):
            raise self._not_delivered()
        return found

    def _not_delivered(self) -> InvalidRequest:
        return InvalidRequest(
            f"give a message that subscription {self.name!r} has delivered since it was opened, "
            "or a list of them; a pickled copy cannot stand for the original"
        )

    def _late(self, what: str) -> str:
        because = (
            self._env.routing.trouble or self._env.routing.obstacle or "the leader did not answer"
        )
        return f"not {what} within {self._env.timeout_ms / 1000:g} s: {because}"

    def _check(self) -> None:
        if self._buffer.error is not None:
            raise self._buffer.error
        if not self._is_open:
            raise Closed(f"subscription {self.name!r} is not open: {HOW_TO_OPEN}")

    # --- upkeep ---

    async def _keep_up(self) -> None:
        has_warned, turns = False, 0
        while self._buffer.error is None:
            await self._env.runtime.sleep_ms(UPKEEP_MS)
            for worker in self._buffer.workers:
                worker.ask_confirmation()
            before_ms = self._clock_ms() - self._buffer.ack_wait_ms
            expired = sum(worker.drop_expired(before_ms) for worker in self._buffer.workers)
            if expired and not has_warned:
                has_warned = True
                _log.warning(
                    "subscription %r: %s not acknowledged within %g s and will be "
                    "delivered again; raise ack_wait_s, or call extend() during long jobs",
                    self.name, "1 message was" if expired == 1 else f"{expired} messages were",
                    self._buffer.ack_wait_ms / 1000,
                )  # fmt: skip
            turns += 1
            await self._add_partitions(searches=turns % UPKEEPS_PER_SEARCH == 0)

    def _on_growth(self) -> None:
        if self._is_open and len(self._lanes) < len(self._layout.partitions):
            self._scope.background(
                self._add_partitions(searches=False), f"new partitions of {self.name}"
            )

    async def _add_partitions(self, *, searches: bool) -> None:
        layout = self._layout
        try:
            if searches:
                await layout.current()
            async with self._adding:
                if added := layout.partitions[len(self._lanes) :]:
                    await open_added(self._env, layout.first, added, self.name)
                    for info in added:
                        self._add_worker(info)
                    self._buffer.grant()
        except (Unavailable, OutcomeUnknown, NotFound, Closed) as error:
            # The next upkeep tries again, and the workers report a deletion themselves.
            _log.debug("subscription %r did not look for new partitions: %s", self.name, error)
        except WoodpeckerError as error:
            _log.warning("subscription %r cannot read a new partition: %s", self.name, error)
