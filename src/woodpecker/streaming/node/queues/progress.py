"""Writes what happens in a queue to the log, and tells those who wait when it is durable.

[C85] One write of a queue is in flight at a time. All that its workers say meanwhile is gathered
into the next, so a busy queue costs one record per write of the log, and an idle one costs none.
Acknowledgements that nothing waits for are gathered for longer, and share a block with messages.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from functools import partial

from woodpecker.base.runtime.scope import Scope
from woodpecker.streaming.core.queues.records import (
    RANGES_PER_RECORD,
    REJECTIONS_PER_RECORD,
    QueueProgress,
    in_parts,
)
from woodpecker.streaming.core.refusals import Refusal, Refused
from woodpecker.streaming.node.queues.leading import Leading
from woodpecker.streaming.node.sequencer import Answer

RETRY_MS = 500  # while the log has no space
# Acknowledgements are gathered for this long, and then wait as long again for somebody else's write.
GATHER_MS = 50


class ProgressWriter:
    """Writes the progress of one queue.

    Args:
        take: returns and forgets what has happened since its last call, or None if nothing has.
        on_written: called after each write with the records that have become durable.
    """

    def __init__(
        self, leader: Leading, tasks: Scope, take: Callable[[], QueueProgress | None],
        on_written: Callable[[list[QueueProgress]], None],
    ) -> None:  # fmt: skip
        self._leader = leader
        self._tasks = tasks
        self._take = take
        self._on_written = on_written
        self._unwritten: deque[QueueProgress] = deque()
        self._waiting: list[Answer] = []
        self._is_busy = self._is_closed = False
        # The records so far and the answers of a long write, between two of its steps.
        self._paused: tuple[list[QueueProgress], list[Answer]] | None = None
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None  # while acknowledgements are gathered

    @property
    def is_idle(self) -> bool:
        """Whether all that it has taken is durable, and nobody waits."""
        return not (self._is_busy or self._unwritten or self._waiting)

    def wait(self, answer: Answer) -> None:
        """Call ``answer`` after the next write."""
        self._waiting.append(answer)

    def write_soon(self) -> None:
        """Write at once if somebody waits, and otherwise within twice ``GATHER_MS``."""
        if self._waiting or self._unwritten:
            self.write()
        elif self._timer is None and not self._is_closed:
            self._timer = self._loop.call_later(GATHER_MS / 1000, self._wait_for_write)

    def _wait_for_write(self) -> None:
        self._timer = self._loop.call_later(GATHER_MS / 1000, self._write_gathered)
        self._leader.sequencer.on_next_write.append(self._join_write)

    def _write_gathered(self) -> None:
        if self._timer is not None:
            self._stop_gathering()
            self.write()

    def _stop_gathering(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._join_write in self._leader.sequencer.on_next_write:
            self._leader.sequencer.on_next_write.remove(self._join_write)

    def _join_write(self) -> None:
        self._loop.call_soon(self._write_gathered)

    def write(self) -> None:
        """Write all that has happened, unless a write is in flight."""
        if self._is_busy:
            return
        if (record := self._take()) is not None:
            self._unwritten.extend(in_parts(record))
        if not self._unwritten and not self._waiting:
            return
        answers, self._waiting, self._is_busy = self._waiting, [], True
        self._write_step([], answers)

    def flush(self) -> None:
        """Do the same as ``write`` without pauses, because the leader is about to stop."""
        self.write()
        while self._paused is not None:
            self._resume()

    def _resume(self) -> None:
        if (paused := self._paused) is not None:
            self._paused = None
            self._write_step(*paused)

    def _write_step(self, written: list[QueueProgress], answers: list[Answer]) -> None:
        refusal = None
        try:
            while self._unwritten:
                self._leader.write_record(self._unwritten[0])
                written.append(self._unwritten.popleft())
                if self._unwritten and _is_full(written[-1]):
                    self._paused = written, answers
                    self._loop.call_soon(self._resume)
                    return
        except Refused as error:
            refusal = error.refusal
        self._leader.sequencer.after_all(partial(self._settled, written, answers, refusal))

    def _settled(
        self, written: list[QueueProgress], answers: list[Answer], unwritten: Refusal | None,
        failure: Refusal | None,
    ) -> None:  # fmt: skip
        for answer in answers:
            answer(failure or unwritten)
        if failure is not None or self._leader.refusal is not None:
            return
        if unwritten is None:
            self._is_busy = False
        else:
            self._tasks.background(self._pause(), f"a queue waits for space in {self._leader.name}")
        self._on_written(written)

    async def _pause(self) -> None:
        await self._leader.runtime.sleep_ms(RETRY_MS)
        self._is_busy = False
        self._on_written([])

    def close(self, refusal: Refusal) -> None:
        """Refuse those who wait for the next write, after the answers of the one in flight."""
        waiting, self._waiting, self._is_closed = self._waiting, [], True
        if self._paused is not None:
            waiting, self._paused = self._paused[1] + waiting, None
        self._unwritten.clear()
        self._stop_gathering()

        def refuse(_: Refusal | None) -> None:
            for answer in waiting:
                answer(refusal)

        if waiting:
            self._leader.sequencer.after_all(refuse)


def _is_full(record: QueueProgress) -> bool:
    ranges = len(record.finished) + len(record.returned) + len(record.dead)
    return ranges >= RANGES_PER_RECORD or len(record.rejected) >= REJECTIONS_PER_RECORD
