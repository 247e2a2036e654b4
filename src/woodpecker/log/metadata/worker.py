"""A thread that runs blocking calls, one after the other or several at once, and answers to asyncio."""

import asyncio
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import groupby
from operator import attrgetter
from queue import SimpleQueue
from typing import Any

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.thread_starts import no_thread, try_to_start

AT_ONCE = 256  # calls taken from the queue


@dataclass(frozen=True, slots=True, kw_only=True)
class Outcome:
    """Of one call: what it returned, or what it raised."""

    result: object = None
    error: BaseException | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Job:
    """A call that waits for its turn.

    Attributes:
        joins: it may run together with its neighbours, and again if that came to nothing.
        writes: it changes something.
    """

    call: Callable[[], Any]
    loop: asyncio.AbstractEventLoop
    future: asyncio.Future[Any]
    joins: bool
    writes: bool

    def run(self) -> Outcome:
        """Make the call."""
        try:
            return Outcome(result=self.call())
        except BaseException as error:  # noqa: BLE001  belongs to the caller, not to this thread
            return Outcome(error=error)

    def resolve(self, outcome: Outcome) -> None:
        """Tell the caller. Call this on its event loop."""
        if self.future.done():
            return
        if outcome.error is None:
            self.future.set_result(outcome.result)
        else:
            self.future.set_exception(outcome.error)


class DatabaseThread:
    """One daemon thread, started by the first call; calls of any event loop keep their order.

    Cancelling a call does not stop it: it runs, and its result is dropped.

    Args:
        together: runs neighbours in the queue that join; their outcomes, in order.
    """

    def __init__(self, name: str, together: Callable[[Sequence[Job]], Sequence[Outcome]]) -> None:
        self._name = name
        self._together = together
        self._jobs: SimpleQueue[Job | None] = SimpleQueue()
        self._thread: threading.Thread | None = None

    async def run[T](
        self, call: Callable[[], T], *, joins: bool = False, writes: bool = False
    ) -> T:
        """Run ``call`` in the thread and return its result or raise its error; see ``Job``.

        Raises: Unavailable: the thread cannot be started, so the call is not made.
        """
        if self._thread is None:
            thread = threading.Thread(target=self._work, name=self._name, daemon=True)
            if not try_to_start(thread):
                raise no_thread(self._name)
            self._thread = thread
        loop = asyncio.get_running_loop()
        future: asyncio.Future[T] = loop.create_future()
        self._jobs.put(Job(call=call, loop=loop, future=future, joins=joins, writes=writes))
        return await future

    def stop(self) -> None:
        """End the thread after the calls it has; nothing may be called afterwards."""
        self._jobs.put(None)

    def _work(self) -> None:
        while self._run_those_waiting():
            pass

    def _run_those_waiting(self) -> bool:
        """Run what stands in the queue; wait for one if nothing does. False: it was the last."""
        jobs = [self._jobs.get()]
        while jobs[-1] is not None and len(jobs) < AT_ONCE and not self._jobs.empty():
            jobs.append(self._jobs.get())
        for joins, group in groupby(filter(None, jobs), key=attrgetter("joins")):
            neighbours = list(group)
            if joins and len(neighbours) > 1:
                try:
                    outcomes = self._together(neighbours)
                except Exception as error:  # noqa: BLE001  else the thread ends, and all calls wait for ever
                    outcomes = [Outcome(error=error)] * len(neighbours)
                _answer(list(zip(neighbours, outcomes, strict=True)))
            else:
                for job in neighbours:
                    _answer([(job, job.run())])
        return jobs[-1] is not None


def _answer(done: Sequence[tuple[Job, Outcome]]) -> None:
    """Wake each event loop only once, because that costs more than most calls."""
    for loop, answers in groupby(done, key=lambda pair: pair[0].loop):
        with suppress(RuntimeError):  # the loop is closed, so nobody waits
            loop.call_soon_threadsafe(_resolve, list(answers))


def _resolve(answers: Sequence[tuple[Job, Outcome]]) -> None:
    for job, outcome in answers:
        job.resolve(outcome)
