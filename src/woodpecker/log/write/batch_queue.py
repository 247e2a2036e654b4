"""Queues many small batches for a writer, so that those of one block share an item and a future."""

import asyncio
from collections.abc import Sequence
from copy import copy
from typing import Any

from woodpecker.log.rules.batcher import EntryHeaders
from woodpecker.log.write.lone_append import LoneAppender
from woodpecker.log.write.queue import ENTRY_OVERHEAD_BYTES, cost_of
from woodpecker.log.write.writer import LogWriter


class BatchQueue:
    """Gives a writer many batches in one call, for a caller that counts seqs by itself.

    The first call for a block reserves disk space for the rest of that block. Later batches join it
    for as long as the block is neither full nor sent. The log's bytes are the same as if each batch
    had been given to ``LogWriter.submit_many``.

    Attributes:
        send_at_once: see ``LoneAppender.append_batches``. Call ``reserve`` first.
        may_hurry: see ``GroupCommitter.may_hurry``.
    """

    def __init__(self, writer: LogWriter) -> None:
        self._committer = writer._committer  # noqa: SLF001  this class is a part of the writer
        self._queue = self._committer.queue
        self._committer.submissions.dismiss()  # the caller passes each failure on to its clients
        self._pacer = self._committer.pacer
        self._pacer.serves_clients = True
        self.send_at_once = LoneAppender(self._committer).append_batches
        self.may_hurry = self._committer.may_hurry
        self._newest: asyncio.Future[Any] = self._committer.loop.create_future()
        self._joins = False  # whether the reserved batches fit into the newest item
        # Whether the space of the newest block was reserved without using the disk's headroom.
        self._leaves_headroom = False

    def reserve(
        self, size_bytes: int, count: int, headers: Sequence[EntryHeaders] | None = None,
        *, leave_headroom: bool = False,
    ) -> None:  # fmt: skip
        """Make sure that ``submit`` accepts up to ``count`` entries with payloads of this size.

        With ``leave_headroom``, they are also refused if a local disk is nearly full.

        Raises: as ``LogWriter.reserve``; InvalidRequest: a block cannot hold them.
        """
        committer, queue = self._committer, self._queue
        if committer.shut is not None:
            raise copy(committer.shut)
        self._joins, cost = False, cost_of(size_bytes, count, headers)
        # An empty queue takes anything, unless appends are about to enter it.
        if queue.taken_bytes or queue.has_waiters:
            if queue.can_join(self._newest, cost):
                self._joins = True
                if self._leaves_headroom or not leave_headroom:
                    return
            # Headers may overdraw the queue, or the largest would have to wait until it is empty.
            elif not committer.room.is_open(size_bytes + ENTRY_OVERHEAD_BYTES * count):
                raise queue.overloaded(cost)
        committer.reserve(cost - ENTRY_OVERHEAD_BYTES * count, leave_headroom=leave_headroom)
        self._leaves_headroom = leave_headroom

    def hurry(self) -> None:
        """Send the queued batches beside the block in flight. Ask ``may_hurry`` first."""
        self._pacer.hurried()
        self._committer.flush_soon()

    @property
    def next_seq(self) -> int:
        """The seq that the next entry will get."""
        return self._queue.next_seq

    def submit(
        self, payloads: Sequence[bytes], headers: Sequence[EntryHeaders] | None, timestamps_us: range,
        counts: Sequence[int], columns: Sequence[bytes],
    ) -> asyncio.Future[Any]:  # fmt: skip
        """Queue what was just reserved, and return the future that completes when it is durable.

        This may be the future of the previous call, and its result has no meaning. Nobody may
        cancel it.

        Args:
            counts, columns: the number of entries and the column of each batch.

        Raises: InvalidRequest: the log rejects their timestamps.
        """
        if self._pacer.is_delaying:
            self._pacer.arrived(len(counts))
        if self._joins:
            self._queue.put_batches(None, payloads, headers, timestamps_us, counts, columns)
            return self._newest
        future = self._committer.loop.create_future()
        self._queue.put_batches(future, payloads, headers, timestamps_us, counts, columns)
        self._newest = future
        self._committer.kick()
        return future
