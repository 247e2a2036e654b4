"""A clock that only a test moves, for code that also uses threads, files or sockets."""

import asyncio

from woodpecker.base.runtime.runtime import SystemRuntime


class SteppedRuntime(SystemRuntime):
    """Time stands still while one of its tasks works, so the speed of the machine changes nothing."""

    def __init__(self):
        super().__init__()
        self._now_ms = 0.0
        self._tasks = []
        self._sleeping = {}  # by task: when it wakes, and the event that wakes it

    def monotonic_ms(self):
        return self._now_ms

    def spawn(self, work, name):
        self._tasks.append(super().spawn(work, name))
        return self._tasks[-1]

    async def sleep_ms(self, delay_ms):
        task, woken = asyncio.current_task(), asyncio.Event()
        self._sleeping[task] = self._now_ms + delay_ms, woken
        try:
            await woken.wait()
        finally:
            self._sleeping.pop(task, None)

    async def pass_ms(self, duration_ms):
        """Moves the clock, and lets each task that wakes on the way work until it sleeps again."""
        end_ms = self._now_ms + duration_ms
        while True:
            while any(not task.done() and task not in self._sleeping for task in self._tasks):
                await asyncio.sleep(0.001)
            first = min(self._sleeping, key=lambda task: self._sleeping[task][0], default=None)
            if first is None or self._sleeping[first][0] > end_ms:
                break
            self._now_ms, woken = self._sleeping.pop(first)
            woken.set()
        self._now_ms = end_ms
