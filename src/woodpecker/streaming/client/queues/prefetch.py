"""The messages that wait in a worker's process, and the credit that brings more of them.

A message that waits here is locked, so no other worker can have it and its time is running. By
default the buffer therefore holds only what the program will take within moments, and hands back
whatever waits longer. With a fixed ``prefetch`` it extends those locks instead, for as long as the
program shows signs of life.
"""

# ruff: noqa: SLF001  the private fields of messages are read here, for speed

import asyncio
from collections import deque
from collections.abc import Iterable
from contextlib import suppress

from woodpecker.base.runtime.handout import GATHER_ITEMS, Handout
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.errors import WoodpeckerError
from woodpecker.streaming.client.queues.suspects import Suspects
from woodpecker.streaming.client.queues.worker import SharedMessage, Worker
from woodpecker.streaming.client.wakeup import Wakeup
from woodpecker.streaming.core.queues.records import Disposition
from woodpecker.streaming.core.queues.rules import alone_wait_ms
from woodpecker.streaming.work_frames import Jobs

HOLD_MS = 200.0  # a message that has waited this long is handed back
WINDOW_MAX = 2_000  # messages, unless ``prefetch`` asks for more
PARTITION_WINDOW = 100  # or so many for each partition, because a frame costs more than many jobs
BUFFER_MAX_BYTES = 16 << 20
YIELD_MS = 5.0  # a program that never waits still lets the event loop run this often
ANSWER_S = 0.05  # the least that a worker waits for messages that it has only just asked for
FRAME_MS = 0.25  # about the client's own work for a frame and its acknowledgement
SUSPECT_POLL_MS = 50.0  # how often a task that a suspect holds up checks whether it still does
OVERDUE_CHECKS = 5  # during the time of one lock
PROBE_MS = 10.0  # how long a slow program asks only one partition before it asks them all


class Prefetcher:
    """Buffers the messages of one subscription's workers, of which there is one per partition.

    Attributes:
        lent: the first waiting messages, for other threads to take before ``yield_at_ms``.
        is_stopped: whether the program wants no more messages. Any thread may set it, and must
            then have the event loop call ``withdraw``.
    """

    def __init__(self, runtime: Runtime, prefetch: int | None) -> None:
        self._ready: deque[SharedMessage] = deque()
        self.lent: Handout[SharedMessage] | None = None
        self.low_water = 0
        self.yield_at_ms = 0.0
        self.ack_wait_ms = 0
        self.workers: list[Worker] = []
        self.error: WoodpeckerError | None = None
        self.is_stopped = False
        self._runtime = runtime
        self._prefetch = prefetch
        self._window = 0  # how many messages to fetch ahead now
        self._wanted = 0  # by the tasks that are waiting
        self._most_wanted = 0  # by all tasks of the program, as far as they have waited together
        self._batch = 1  # how many the program last asked for at once
        self._message_bytes = 1  # the average in the last frame
        self._arrived = self._frames = 0  # messages and their frames, since the program last waited
        self._recent_taken = self._recent_ms = 0.0  # decaying sums, which give the program's speed
        self._busy_since_ms = self._adapted_ms = self._active_ms = self._extended_ms = 0.0
        self._gather_until_ms = 0.0  # until then, a slow program waits for a whole batch
        self._turn = 0  # the partition that a slow program asks next
        self._asks_all = False
        self._suspects = Suspects(self.workers, lambda: self.ready)
        self._is_starting_suspect = False
        self._first_in_line = asyncio.Lock()
        self._filled = Wakeup()
        self._to_review = Wakeup()

    @property
    def ready(self) -> deque[SharedMessage]:
        """The waiting messages, oldest first. Looking at them takes back those that were lent.

        The subscription may take one without calling ``take`` while there are more than
        ``low_water`` and the time is before ``yield_at_ms``.
        """
        if self.lent is not None:
            lent, self.lent = self.lent, None
            self._ready.extendleft(reversed(lent.recall()))
        return self._ready

    def lend(self) -> None:
        """Let other threads take the messages that need no call of ``take``."""
        ready = self.ready
        if (count := min(len(ready) - self.low_water, GATHER_ITEMS)) > 0:
            self.lent = Handout([ready.popleft() for _ in range(count)])

    # --- for workers ---

    def arrived(self, messages: list[SharedMessage], frame: Jobs) -> None:
        """Take messages that are locked for this program."""
        if self._is_over or not messages:
            _release(messages)
            return
        suspects = self._suspects
        self.ack_wait_ms = suspects.ack_wait_ms = frame.ack_wait_ms
        self._arrived += len(messages)
        self._frames += 1
        if frame.suspects:
            for message in messages:
                (suspects.waiting if message._offset in frame.suspects else self.ready).append(
                    message
                )
        else:
            self.ready.extend(messages)
        if self._is_held_up:
            self._window = self._arrived = self._frames = 0
            self._hand_back(len(self.ready))
            self.grant()
        self._message_bytes = frame.size_bytes // len(messages) + 1
        if len(self.ready) * self._message_bytes > BUFFER_MAX_BYTES:
            self.grant()
        self._filled.wake()
        self._to_review.wake()

    def forget(self, worker: Worker) -> None:
        """Release the worker's messages that the program has not taken. Their locks are lost.

        The leader has counted their delivery, and takes that back when the worker reconnects.
        """
        for waiting in (self.ready, self._suspects.waiting):
            if lost := [
                message._offset for message in waiting if message._arrival.worker is worker
            ]:
                worker.settle(Disposition.RELEASE, lost)
                kept = [message for message in waiting if message._arrival.worker is not worker]
                waiting.clear()
                waiting.extend(kept)
        # A waiting task may need new credit for what it has just lost.
        self._filled.wake()

    def stop(self) -> None:
        """Take no more messages, because the channel is finished and all its jobs are done."""
        self.is_stopped = True
        self.withdraw()

    def fail(self, error: WoodpeckerError) -> None:
        """Deliver nothing more, and let the other partitions' workers hand their messages back."""
        if self.error is None:
            self.error = error
            self.withdraw()

    # --- for the program ---

    def withdraw(self) -> None:
        """After a stop or an error, hand back what is prefetched and wake the waiting tasks."""
        self._hand_back_suspects()
        self._hand_back(len(self.ready))
        self.grant()
        self._filled.wake()
        self._to_review.wake()

    @property
    def _is_over(self) -> bool:
        return self.is_stopped or self.error is not None

    def note_activity(self, now_ms: float) -> None:
        """Note that the program is not hung."""
        self._active_ms = now_ms

    async def take(self, count: int, timeout_s: float | None = None) -> list[SharedMessage]:
        """Return up to ``count`` messages, or none after the timeout or a stop.

        Cancelling it loses nothing.
        """
        self._batch = count
        if self._prefetch is not None:
            self._window = self._prefetch
        if self.ready:
            await self._let_others_run()
        elif self._suspects.waiting:
            # Their locks may have expired while a job was blocking the event loop.
            self._review(self._runtime.monotonic_ms())
        if not self.ready and (suspect := await self._wait(count, timeout_s)) is not None:
            return [suspect]
        if self.is_stopped:
            # A program that keeps asking must not starve the jobs that are still running.
            await self._runtime.sleep_ms(0)
            return []
        ready = self.ready
        if count >= len(ready):
            taken = list(ready)
            ready.clear()
        else:
            taken = [ready.popleft() for _ in range(count)]
        self._active_ms = self._runtime.monotonic_ms()
        self.grant()
        half = self._window // 2
        self.low_water = half if len(ready) > half else 0
        return taken

    async def _let_others_run(self) -> None:
        """Get acknowledgements and credit on their way, even if the program never awaits anything."""
        now_ms = self._active_ms = self._runtime.monotonic_ms()
        if now_ms < self.yield_at_ms and len(self.ready) > self.low_water:
            return
        self._review(now_ms)
        self.grant()
        for worker in self.workers:
            worker.hurry()
        # A frame passes through two tasks before it reaches the socket.
        await self._runtime.sleep_ms(0)
        await self._runtime.sleep_ms(0)
        self.yield_at_ms = self._runtime.monotonic_ms() + YIELD_MS

    async def _wait(self, count: int, timeout_s: float | None) -> SharedMessage | None:
        """Wait until there are ordinary messages or the time is over, or return a suspect."""
        if self._arrived or not self._wanted:
            self._adapt()
        if self._wanted and self._suspects.waiting:
            # This task may have finished the job for which the first in line is waiting.
            self._filled.wake()
        self._wanted += count
        self._most_wanted = max(self._most_wanted, self._wanted)
        try:
            self.grant()
            for worker in self.workers:
                worker.hurry()
            if timeout_s is not None:
                timeout_s = max(timeout_s, 0 if self._ahead else ANSWER_S)
            with suppress(TimeoutError):
                async with asyncio.timeout(timeout_s) as limit, self._first_in_line:
                    return await self._fill(count, limit)
            return None
        finally:
            self._busy_since_ms = self._runtime.monotonic_ms()
            is_short = self._busy_since_ms - self._adapted_ms < ANSWER_S * 1000
            if is_short and self._wanted == self._most_wanted:
                # All tasks have waited for the leader, which says nothing about their speed.
                self._adapted_ms = self._busy_since_ms
            self._wanted -= count
            self.yield_at_ms = self._busy_since_ms + YIELD_MS

    async def _fill(self, count: int, limit: asyncio.Timeout) -> SharedMessage | None:
        while not self.ready or self._is_gathering(count):
            if self.error is not None:
                raise self.error
            if self.is_stopped:
                break
            now_ms = self._runtime.monotonic_ms()
            if self._suspects.is_due(now_ms):
                if (suspect := await self._start_suspect(limit)) is not None:
                    return suspect
            elif self._is_held_up:
                await self._filled.wait(SUSPECT_POLL_MS)
            elif self._is_probing:
                await self._filled.wait(PROBE_MS)
                self._asks_all = self._runtime.monotonic_ms() - now_ms >= PROBE_MS / 2
            else:
                await self._filled.wait(self._gather_until_ms - now_ms if self.ready else None)
            if not self.ready or self._is_gathering(count):
                self.grant()
        self._asks_all = False
        return None

    def _is_gathering(self, count: int) -> bool:
        """Whether the partitions that have not answered yet may still add to this batch."""
        return (
            len(self.ready) < count
            and self._runtime.monotonic_ms() < self._gather_until_ms
            and not self._suspects.waiting
        )

    async def _start_suspect(self, limit: asyncio.Timeout) -> SharedMessage | None:
        # A program that polls with a short timeout would otherwise never get it.
        deadline = limit.when()
        limit.reschedule(None)
        self._active_ms, self._is_starting_suspect = self._runtime.monotonic_ms(), True
        try:
            return await self._suspects.take(self._active_ms)
        finally:
            self._is_starting_suspect = False
            limit.reschedule(deadline)
            # The next task in line may need new credit.
            self._filled.wake()

    @property
    def _is_held_up(self) -> bool:
        """Whether a suspect keeps ordinary messages from the program."""
        return self._suspects.hold_up_others(self._runtime.monotonic_ms())

    # --- credit ---

    @property
    def _hold_ms(self) -> float:
        return max(min(HOLD_MS, self.ack_wait_ms / 20), 1.0)

    @property
    def _ahead(self) -> int:
        """How many messages to fetch while the program is busy."""
        # Part of a batch would only make the program's next batch smaller.
        if self._prefetch is None and self._window < self._batch:
            return 0
        return self._window

    @property
    def _is_probing(self) -> bool:
        """Whether asking every partition could bring more messages than the program can start."""
        return not self._ahead and not self._asks_all and self._wanted < len(self.workers)

    def _adapt(self) -> None:
        """Size the window and the next wait by how fast the program has emptied the buffer."""
        taken, frames, self._arrived, self._frames = self._arrived, self._frames, 0, 0
        if self._prefetch is not None:
            return
        now_ms = self._runtime.monotonic_ms()
        # While other tasks wait, the program is never wholly busy, so their waits count too.
        since_ms = self._adapted_ms if self._wanted else self._busy_since_ms
        busy_ms, self._adapted_ms = max(now_ms - since_ms, 1e-3), now_ms
        if taken:
            # Otherwise small frames would make the program look slow, and so stay small.
            self._resize(taken, max(busy_ms - FRAME_MS * frames, 1e-3))
        # What misses the batch of a slow program is handed back. Without a short wait, it would get
        # only the partition that answers first, for as long as that has any message.
        is_slow = not self._wanted and self._busy_since_ms and busy_ms >= self._hold_ms
        if is_slow and len(self.workers) > 1:
            self._gather_until_ms = now_ms + self._hold_ms / 4

    def _resize(self, taken: int, busy_ms: float) -> None:
        """Grow the window as in TCP's slow start, up to what the program takes within moments.

        A fast program takes one partition's frame at a time. So its speed is a moving average over
        a frame of each, and the window may grow until each can send four such frames.
        """
        partitions = len(self.workers)
        kept = 1 - 1 / partitions
        self._recent_taken = self._recent_taken * kept + taken
        self._recent_ms = self._recent_ms * kept + busy_ms
        soon_taken = int(self._recent_taken * self._hold_ms / 4 / self._recent_ms)
        grown = max(self._window, min(self._window + 4 * taken, 4 * taken * partitions))
        self._window = min(soon_taken, grown, max(WINDOW_MAX, PARTITION_WINDOW * partitions))

    def grant(self) -> None:
        """Give each partition its share of the room in the buffer, or withdraw all credit."""
        workers = self.workers
        target = min(max(self._ahead, self._wanted), BUFFER_MAX_BYTES // self._message_bytes + 1)
        room = target - len(self.ready)
        if room <= 0 or self._is_over or not workers or self._is_held_up:
            for worker in workers:
                if worker.credit:
                    worker.set_credit(0)
        elif self._is_probing:
            for _ in range(room - sum(worker.credit for worker in workers)):
                self._turn = (self._turn + 1) % len(workers)
                workers[self._turn].set_credit(1)
        else:
            share = -(-room // len(workers))
            # Credit is raised in large steps, because each step is a frame.
            step = max(target // (2 * len(workers)), 1)
            least = min(-(-self._wanted // len(workers)), share)
            for worker in workers:
                if worker.credit + step <= share or worker.credit < least:
                    worker.set_credit(share)

    # --- messages that wait too long ---

    async def watch(self) -> None:
        """Keep waiting messages from running out of time, until the subscription ends."""
        while self.error is None:
            if not self.ready and not self._suspects.waiting:
                await self._to_review.wait()
            await self._runtime.sleep_ms(self._hold_ms / 2)
            self._review(self._runtime.monotonic_ms())
            self.grant()

    async def watch_running(self) -> None:
        """Tell the leaders which jobs are about to time out by themselves [C140]."""
        while self.error is None:
            await self._runtime.sleep_ms(max(self.ack_wait_ms / OVERDUE_CHECKS, SUSPECT_POLL_MS))
            self._suspects.report_overdue(self._runtime.monotonic_ms())

    def _review(self, now_ms: float) -> None:
        ready, suspects = self.ready, self._suspects.waiting
        if suspects and not self._is_starting_suspect:
            most_ms = alone_wait_ms(self.ack_wait_ms) * bool(self._wanted) + self._hold_ms
            if now_ms - suspects[0]._arrival.at_ms >= most_ms:
                self._hand_back_suspects()
        # If the event loop was blocked for so long, other workers have these messages by now.
        while ready and self._lock_age_ms(now_ms) >= self.ack_wait_ms:
            lost = ready.popleft()
            lost._arrival.worker.drop((lost._offset,))
        if not ready or now_ms - ready[0]._arrival.at_ms < self._hold_ms:
            return
        if self._prefetch is None or now_ms - self._active_ms >= self.ack_wait_ms:
            self._window = self._arrived = self._frames = 0
        self._hand_back(len(ready) - self._window)
        if ready and self._lock_age_ms(now_ms) >= self.ack_wait_ms / 20:
            self._extended_ms = now_ms
            for worker, offsets in by_worker(ready).items():
                worker.extend(offsets, now_ms)

    def _lock_age_ms(self, now_ms: float) -> float:
        return now_ms - max(self.ready[0]._arrival.at_ms, self._extended_ms)

    def _hand_back(self, count: int) -> None:
        """Return the newest messages to the queue, without counting their delivery."""
        _release([self.ready.pop() for _ in range(count)])

    def _hand_back_suspects(self) -> None:
        self._window = 0
        _release(self._suspects.waiting)
        self._suspects.waiting.clear()


def _release(messages: Iterable[SharedMessage]) -> None:
    for worker, offsets in by_worker(messages).items():
        worker.set_credit(0)
        worker.settle(Disposition.RELEASE, offsets)


def by_worker(messages: Iterable[SharedMessage]) -> dict[Worker, list[int]]:
    """Group the offsets of messages by their worker, leaving out those from before a reset."""
    found: dict[Worker, list[int]] = {}
    arrival = None
    offsets: list[int] = []
    for message in messages:
        if message._arrival is not arrival:
            arrival = message._arrival
            is_current = arrival.generation == arrival.worker.generation
            offsets = found.setdefault(arrival.worker, []) if is_current else []
        offsets.append(message._offset)
    return found
