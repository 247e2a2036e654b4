"""Waking one task that waits for something to do, or for some time to pass."""

import asyncio
from collections import OrderedDict

from woodpecker.errors import InvalidRequest

OTHER_TASK = "another task is waiting in this consumer: give each its own"


class Wakeup:
    """A call that comes before the wait ends it at once. For one task."""

    def __init__(self) -> None:
        self._event = asyncio.Event()

    @property
    def is_woken(self) -> bool:
        """Whether the present or next wait is about to end."""
        return self._event.is_set()

    def wake(self) -> None:
        """End the wait, present or next."""
        self._event.set()

    async def wait(self, timeout_ms: float | None = None) -> None:
        """Return after ``wake``, or after ``timeout_ms``."""
        if timeout_ms is None:
            await self._event.wait()
        else:
            try:
                async with asyncio.timeout(timeout_ms / 1000):
                    await self._event.wait()
            except TimeoutError:
                return
        self._event.clear()


class Turns:
    """Lets one task serve several sources in turn, and sleep while none has anything.

    Attributes:
        ready: the numbers of the sources that may have something, in the order of their turns.
    """

    def __init__(self) -> None:
        self.ready: OrderedDict[int, None] = OrderedDict()
        self.wakeup = Wakeup()
        self.is_waiting = False

    def wake(self, number: int) -> None:
        """Give a source a turn."""
        self.ready[number] = None
        if self.is_waiting:
            self.wakeup.wake()

    async def wait(self) -> None:
        """Wait until a source is ready. Raises: InvalidRequest: another task waits already."""
        if self.is_waiting:
            raise InvalidRequest(OTHER_TASK)
        self.is_waiting = True
        try:
            await self.wakeup.wait()
        finally:
            self.is_waiting = False
