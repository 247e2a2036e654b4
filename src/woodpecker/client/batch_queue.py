"""Queues many small batches for a writer, so that those of one block share an item and a future."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Any

from woodpecker.client.queue import ENTRY_OVERHEAD_BYTES, cost_of
from woodpecker.client.writer import LogWriter
from woodpecker.codec.columns import Headers


class BatchQueue:
    """Offers ``reserve`` and ``submit_many`` of a writer to a caller that counts seqs by itself.

    The first batch of a block is submitted as usual, which also reserves disk space for the rest of
    that block. Later batches join it for as long as the block is neither full nor sent. The log's
    bytes are the same as if each batch had been submitted alone.
    """

    def __init__(self, writer: LogWriter) -> None:
        self._writer = writer
        self._committer = writer._committer  # noqa: SLF001  this class is a part of the writer
        self._queue = self._committer.queue
        self._newest: asyncio.Future[Any] | None = None
        # Whether the space of the newest block was reserved without using the disk's headroom.
        self._leaves_headroom = False

    def reserve(self, size_bytes: int, *, leave_headroom: bool = False) -> None:
        """Check that a batch would be accepted now. Raises: as ``LogWriter.reserve``.

        With ``leave_headroom``, it is also refused if a local disk is nearly full.
        """
        joins = self._can_join(size_bytes + ENTRY_OVERHEAD_BYTES)
        if not joins:
            self._leaves_headroom = False
        if leave_headroom and not self._leaves_headroom and self._committer.shut is None:
            self._committer.reserve(size_bytes, leave_headroom=True)
            self._leaves_headroom = True
        if not joins:
            self._writer.reserve(size_bytes)

    @property
    def next_seq(self) -> int:
        """The seq that the next entry will get."""
        return self._queue.next_seq

    def submit(
        self,
        payloads: Sequence[bytes],
        headers: Sequence[Headers] | None,
        timestamps_us: range,
        column: bytes,
    ) -> asyncio.Future[Any]:
        """Queue a batch with its column, and return the future that completes when it is durable.

        This may be the future of the previous batch, and its result has no meaning. Nobody may
        cancel it or change the payloads. Raises: as ``LogWriter.submit_many``.
        """
        size = sum(map(len, payloads))
        cost = cost_of(size, len(payloads), headers)
        if self._newest is not None and self._can_join(cost):
            self._queue.join(payloads, size, cost, headers, timestamps_us, column)
        else:
            self._newest = self._writer.submit_many(
                payloads, headers=headers, timestamps_us=timestamps_us, column=column
            )
        return self._newest

    def _can_join(self, cost_bytes: int) -> bool:
        return self._queue.can_join(self._newest, cost_bytes) and self._committer.shut is None
