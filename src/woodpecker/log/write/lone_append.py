"""The fast path for a lone append. ``log/rules/lone_append.py`` decides when a plain entry takes it."""

import asyncio
from collections.abc import Sequence
from itertools import count, repeat
from typing import Any

from woodpecker.errors import InvalidRequest
from woodpecker.log.formats.block import PackedBlock
from woodpecker.log.rules.batcher import BatchMark
from woodpecker.log.rules.lone_append import MAX_BYTES
from woodpecker.log.write.group_committer import GroupCommitter
from woodpecker.log.write.in_flight import InFlight
from woodpecker.log.write.queue import Pending

_ONES = repeat(1)


class LoneAppender:
    """Sends a small append as a block of its own, without waiting for the loop.

    It skips only the queue. Admission, the block's bytes and its submission are those of every
    other entry. Unless the block is durable when its submission returns, it becomes an ordinary
    block in flight, so all failures and all recovery are handled by the ``GroupCommitter``.
    """

    def __init__(self, committer: GroupCommitter) -> None:
        self._committer = committer
        self._streak = committer.streak
        self._readers = committer.env.hub.readers
        self._log_id = committer.chain.owner.log_id
        self._now_ms = committer.env.runtime.monotonic_ms

    def append(self, payload: bytes) -> int | asyncio.Future[int] | None:
        """Return the seq if the entry is durable, a future if it is in flight, or else None.

        None means that nothing was done, and that the entry must go through the queue.

        Raises: NotWritten, Overloaded: the segment's store has no space for it.
        """
        committer, size = self._committer, len(payload)
        queue = committer.queue
        # A reader of this client needs several iterations of the event loop to deliver an entry.
        if self._log_id in self._readers:
            return None
        if size > MAX_BYTES or committer.chain.options.compression != "none":
            return None
        if not (committer.is_idle() and queue.admits_plain(size)):
            return None
        task, now_ms = asyncio.current_task(committer.loop), self._now_ms()
        if not self._streak.allows(task, now_ms):
            return None
        committer.reserve(size)
        seq = committer.visible
        try:
            block = committer.chain.pack_one(payload, seq, committer.block_time_us())
        except InvalidRequest:
            return None  # the queue's path meets the same error and reports it
        queue.skip_seqs(1)
        draft = Pending(seq, [payload], size, first_ms=now_ms, before_us=queue.last_timestamp_us)
        is_durable, outcome = self._send(draft, block)
        if not is_durable:
            return outcome
        if self._streak.hold(task, now_ms):
            committer.loop.call_soon(self._streak.release)
        return seq

    def append_batches(
        self, payloads: Sequence[bytes], timestamps_us: range, columns: Sequence[bytes]
    ) -> asyncio.Future[Any] | None:
        """Send batches of one entry each, which are all that the caller has in this iteration.

        The caller must have reserved their space. None means the same as for ``append``.
        """
        committer, size = self._committer, sum(map(len, payloads))
        queue, now_ms = committer.queue, self._now_ms()
        if size > MAX_BYTES or queue.drafts or not committer.is_idle():
            return None
        if not queue.takes_unchanged(timestamps_us):
            return None
        seq, marks = committer.visible, [*map(BatchMark, count(), _ONES, columns)]
        draft = Pending(
            seq, [*payloads], size, None, [*timestamps_us], marks, first_ms=now_ms,
            before_us=queue.last_timestamp_us,
        )  # fmt: skip
        try:
            block = committer.chain.pack(draft, base_timestamp_us=0, lac=seq - 1)
        except InvalidRequest:
            return None  # the queue's path meets the same error and reports it
        queue.skip_seqs(len(marks))
        queue.last_timestamp_us = block.last_timestamp_us
        _, outcome = self._send(draft, block)
        return outcome

    def _send(self, draft: Pending, block: PackedBlock) -> tuple[bool, asyncio.Future[Any]]:
        """Submit a block. Return whether it is already durable, and the future of its outcome."""
        committer, now_ms = self._committer, draft.first_ms
        try:
            written = committer.submit(block, now_ms)
        except BaseException as error:
            committer.fail_on_bug(self._track(draft, block), error)
            draft.futures[0].exception()  # the caller gets the bug itself
            raise
        is_durable = written.done() and not written.cancelled() and written.exception() is None
        if is_durable:
            committer.made_durable(block.header, draft.payload_bytes, self._now_ms() - now_ms)
        else:
            committer.follow(self._track(draft, block), written)
        committer.look_ahead(now_ms)
        return is_durable, written if is_durable else draft.futures[0]

    def _track(self, draft: Pending, block: PackedBlock) -> InFlight:
        """Make the block an ordinary one in flight, with a future for the caller."""
        committer = self._committer
        committer.queue.adopt(draft, committer.loop.create_future())
        return committer.track(draft, block, draft.first_ms)
