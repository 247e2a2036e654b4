"""Carries the calls of the blocking ``submit`` to the event loop, many with one wake-up."""

import threading
from collections import deque
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from contextlib import suppress
from typing import Any

from woodpecker.base.runtime.forks import refuse_after_fork
from woodpecker.base.runtime.portal import Portal
from woodpecker.base.runtime.senders import Submissions
from woodpecker.base.runtime.watched_future import WatchedFuture
from woodpecker.errors import Closed

INBOX_BYTES = 1 << 20  # how far the submitting threads may be ahead of the event loop
CALL_BYTES = 256  # what a call counts besides its data


class Inbox:
    """Queues calls of ``submit`` for the event loop, in the order in which they were made.

    When ``put`` returns, a wake-up for its call is in the loop's queue. So no later ``send``,
    ``flush`` or ``close`` of any thread can overtake it. For the same reason, a call never waits in
    the loop. A full queue takes it all the same, and the next call waits in its own thread instead.

    Args:
        ready: waits until the queue has room, or raises the error that has ended its owner.
    """

    def __init__(
        self,
        portal: Portal,
        submissions: Submissions,
        ready: Callable[[], Coroutine[Any, Any, None]],
    ) -> None:
        self._portal = portal
        self._submissions = submissions
        submissions.is_blocking = True
        self._ready = ready
        self._lock = threading.RLock()  # of its futures
        self._calls: deque[WatchedFuture[Any]] = deque()
        self._size_bytes = 0  # approximate, because threads add to it without a lock
        self._round = 0  # counts the times that the loop has begun to take calls
        self._woken_in = -1  # the round in which a thread has last finished waking the loop
        refuse_after_fork(self)

    def on_fork(self) -> None:
        """Make the next call ask the portal, which refuses it in a forked child."""
        self._submissions.must_wait = True

    def ready(self, *, is_doubtful: bool) -> None:
        """Wait for room. That needs the loop only if something is full or ``is_doubtful``."""
        if is_doubtful or self._submissions.must_wait or self._size_bytes > INBOX_BYTES:
            self._portal.call(self._wait_for_room())

    def put(
        self, submit: Callable[[Any, Any], object], argument: object, size_bytes: int
    ) -> Future[Any]:
        """Call ``submit`` in the loop with a new future and ``argument``, which must not change."""
        is_full = self._submissions.must_wait or self._size_bytes > INBOX_BYTES
        if is_full and not self._portal.is_inside:
            self._portal.call(self._wait_for_room(is_optional=True))
        future: WatchedFuture[Any] = WatchedFuture(self._lock, submit, argument)
        self._size_bytes += CALL_BYTES + size_bytes
        try:
            self._calls.append(future)
            if self._woken_in != self._round:
                self._wake()
        except KeyboardInterrupt, SystemExit:
            # The call may be queued. It must not be left behind, or overtaken.
            with suppress(Closed):
                self._wake()
            raise
        return future

    def refuse(self, error: Exception) -> Future[Any]:
        """Return a future that fails with the error of an invalid call, as if that had been queued."""
        return self.put(self._fail, error, 0)

    def _wake(self) -> None:
        # Read the round before posting, because the loop may begin the next one at once.
        present = self._round
        self._portal.post(self._take_in)
        self._woken_in = present

    async def _wait_for_room(self, *, is_optional: bool = False) -> None:
        if self._submissions.must_wait or not is_optional:
            await self._ready()
            self._submissions.must_wait = False

    def _take_in(self) -> None:
        # Count first, so that a call that arrives from now on wakes the loop again.
        self._round += 1
        self._size_bytes = 0
        calls = self._calls
        for _ in range(len(calls)):
            future = calls.popleft()
            # A program that keeps its futures must not keep their payloads and their producer.
            submit, argument = future.submit, future.argument
            del future.submit, future.argument
            try:
                submit(future, argument)
            except Exception as error:  # noqa: BLE001  passed to whoever waits for the future
                self._fail(future, error)

    def _fail(self, future: WatchedFuture[Any], error: BaseException) -> None:
        future.set_exception(error)
        self._submissions.add_failed(future)
