"""The fast path for a lone append. ``core/lone_append.py`` decides when it is taken."""

from __future__ import annotations

import asyncio
from typing import Any

from woodpecker.client.group_committer import GroupCommitter
from woodpecker.client.in_flight import InFlight
from woodpecker.codec.block import PackedBlock
from woodpecker.core.lone_append import MAX_BYTES
from woodpecker.errors import InvalidRequest


class LoneAppender:
    """Sends a plain entry as a block of its own, without a draft and without waiting for the loop.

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
        queue.skip_seq()
        try:
            written = committer.submit(block, now_ms)
        except BaseException as error:
            committer.fail_on_bug(self._track(payload, block, now_ms)[0], error)
            raise
        if not written.done() or written.cancelled() or written.exception() is not None:
            sent, future = self._track(payload, block, now_ms)
            committer.follow(sent, written)
            committer.look_ahead(now_ms)
            return future
        committer.made_durable(block.header, size, self._now_ms() - now_ms)
        committer.look_ahead(now_ms)
        if self._streak.hold(task, now_ms):
            committer.loop.call_soon(self._streak.release)
        return seq

    def _track(
        self, payload: bytes, block: PackedBlock, now_ms: float
    ) -> tuple[InFlight, asyncio.Future[Any]]:
        """Make the block an ordinary one in flight, and return it with the caller's future."""
        committer = self._committer
        future = committer.loop.create_future()
        draft = committer.queue.draft_of_skipped(payload, future, now_ms)
        return committer.track(draft, block, now_ms), future
