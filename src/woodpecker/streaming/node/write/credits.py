"""Widens the credits of a leader's Produce streams, by the rules of ``core/write/credit.py``."""

from collections.abc import Hashable

from woodpecker.log.write.group_committer import QueueGrowth
from woodpecker.streaming.core.write.credit import credit_of, is_busy, proven_rate, shared_bytes
from woodpecker.streaming.node.memory import MemoryBudget
from woodpecker.streaming.node.sequencer import Sequencer

MEASURED_US = 500_000  # the shortest time over which the log's rate is measured


class Credits:
    """Knows the busy streams of one leader, and what each has beyond the usual credit."""

    def __init__(
        self, sequencer: Sequencer, growth: QueueGrowth, memory: MemoryBudget, queue_bytes: int
    ) -> None:
        self._sequencer = sequencer
        self._growth = growth
        self._memory = memory
        self._queue_bytes = queue_bytes
        self._extra: dict[Hashable, int] = {}
        self._since_us, self._since_bytes, self._bytes_s = sequencer.settled_us, 0, 0.0
        self._proven_bytes_s = 0.0

    @property
    def extra_bytes(self) -> int:
        """The credit that all streams together have beyond the usual one."""
        return sum(self._extra.values())

    def review(
        self, stream: Hashable, unanswered_bytes: int, usual_bytes: int, *, written_bytes: int,
        is_slowed: bool,
    ) -> int | None:  # fmt: skip
        """Return the credit of a stream that is getting a response, or None if it is not busy.

        Args:
            written_bytes: all that the leader has written.
            is_slowed: whether it limits the rate of its producers.
        """
        was_busy, memory = stream in self._extra, self._memory
        if not (self._growth.is_on and is_busy(unanswered_bytes, usual_bytes, was_busy=was_busy)):
            self.forget(stream)
            return None
        self._measure(written_bytes, usual_bytes)
        self._extra[stream] = 0
        if not (is_slowed or memory.requests.is_short or memory.large_frames.waiting):
            shared = shared_bytes(
                queue_bytes=self._queue_bytes,
                borrowed_bytes=self._growth.extra_bytes,
                written_bytes_s=self._proven_bytes_s,
            )
            others_bytes = max(0, self._sequencer.queued_bytes - unanswered_bytes)
            credit = credit_of(
                usual_bytes, shared, streams=len(self._extra), others_bytes=others_bytes
            )
            self._extra[stream] = credit - usual_bytes
        return usual_bytes + self._extra[stream]

    def forget(self, stream: Hashable) -> None:
        """Give a stream's share to the others."""
        self._extra.pop(stream, None)

    def _measure(self, written_bytes: int, usual_bytes: int) -> None:
        now_us = self._sequencer.settled_us
        if (passed_us := now_us - self._since_us) >= MEASURED_US:
            bytes_s = (written_bytes - self._since_bytes) * 1e6 / passed_us
            self._proven_bytes_s = proven_rate(
                bytes_s, before_bytes_s=self._bytes_s, burst_bytes_s=usual_bytes * 1e6 / passed_us
            )
            self._since_us, self._since_bytes, self._bytes_s = now_us, written_bytes, bytes_s
