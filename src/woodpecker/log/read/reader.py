"""The async iterators that ``log.read`` and ``log.read_batches`` return."""

import asyncio
from collections.abc import Iterator
from datetime import datetime, timedelta
from typing import Protocol, Self

from woodpecker.base.runtime.closing import Closing
from woodpecker.errors import Closed, InvalidRequest
from woodpecker.log.entry import Entry
from woodpecker.log.environment import Environment
from woodpecker.log.read.batch import Batch
from woodpecker.log.read.reader_start import seq_at, tail
from woodpecker.log.read.reader_walk import Walk
from woodpecker.log.rules.reading import MAX_PAUSE_MS, absolute, check_pause, parse_end, parse_start

__all__ = ["BatchReader", "End", "EntryReader", "Start", "read", "read_batches", "seq_at", "tail"]


class HasPosition(Protocol):
    """Anything with a read position, such as a cursor."""

    @property
    def position(self) -> int:
        """The next seq to read. All earlier entries have been processed."""


Start = int | str | datetime | timedelta | HasPosition
End = int | str | datetime | timedelta


def read_batches(
    env: Environment,
    name: str,
    log_id: str,
    *,
    start: Start = "earliest",
    end: End | None = None,
    follow: bool = False,
    max_pause_ms: int = MAX_PAUSE_MS,
) -> BatchReader:
    """Return the batches from ``start`` to ``end``. Nothing is read until iteration begins.

    Args:
        start: a seq, -n for n entries before the tail, "earliest", "latest", a cursor, or a
            datetime with a time zone, which selects the first entry at or after it.
        end: a seq, a datetime or "tail", exclusive. Without ``follow``, the read never goes past
            the tail as of its start, which is also the default.
        follow: wait for new entries, until the log is ended or ``end`` is reached.
        max_pause_ms: the longest pause between two polls of a store that cannot notify.
    Raises: InvalidRequest: ``start`` or ``end`` is none of these.
    """
    return BatchReader(
        env, name, log_id, start=start, end=end, follow=follow, max_pause_ms=max_pause_ms
    )


def read(
    env: Environment,
    name: str,
    log_id: str,
    *,
    start: Start = "earliest",
    end: End | None = None,
    follow: bool = False,
) -> EntryReader:
    """As ``read_batches``, entry by entry."""
    return EntryReader(BatchReader(env, name, log_id, start=start, end=end, follow=follow))


class BatchReader(Closing):
    """An async iterator over the batches of a log, as returned by ``Log.read_batches``.

    Its resources are released when you drop it. ``aclose`` or ``async with`` releases them at once.
    Only one task at a time may iterate. After a cancellation, resume with a new reader at the
    ``end_seq`` of the last batch.

    Raises:
        OutOfRange: The next entry was trimmed, or the start is beyond the tail and ``follow`` is
            false.
        NotFound: The log was deleted.
        Corrupt: Stored data is damaged.
        Unavailable: The store was unreachable for a minute. With ``follow``, the reader keeps
            trying instead.
    """

    def __init__(
        self,
        env: Environment,
        name: str,
        log_id: str,
        *,
        start: Start,
        end: End | None,
        follow: bool,
        max_pause_ms: int = MAX_PAUSE_MS,
    ) -> None:
        check_pause(max_pause_ms)
        now_us = env.runtime.now_us()
        start, end = absolute(start, now_us), absolute(end, now_us)
        self._walk = Walk(
            env,
            name,
            log_id,
            parse_start(start),
            parse_end(end),
            follow=follow,
            max_pause_ms=max_pause_ms,
        )
        # The generator has no reference to this object, so dropping the reader ends it at once.
        self._batches = self._walk.batches()
        self._is_busy = False
        self._is_closed = False

    def _poll_only_while(self, asked: asyncio.Event) -> None:
        """Keep a task that reads ahead of the program from polling the store at the tail."""
        self._walk.asked = asked

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Batch:
        if self._is_busy:
            raise InvalidRequest(
                "another task is waiting in this reader: give each task a reader of its own"
            )
        if self._is_closed:
            raise Closed("this reader is closed: open a new one")
        self._is_busy = True
        try:
            return await anext(self._batches)
        finally:
            self._is_busy = False

    async def aclose(self) -> None:
        """Stop reading and release the reader's resources.

        Raises:
            InvalidRequest: Another task is waiting in this reader.
        """
        if self._is_busy:
            raise InvalidRequest("another task is waiting in this reader: cancel that task first")
        self._is_closed = True
        await self._batches.aclose()


class EntryReader(Closing):
    """An async iterator over the entries of a log, as returned by ``Log.read``.

    It behaves like ``BatchReader``, but yields one ``Entry`` at a time.
    """

    def __init__(self, batches: BatchReader) -> None:
        self._batches = batches
        self._entries: Iterator[Entry] = iter(())

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Entry:
        entry = next(self._entries, None)
        if entry is not None:
            return entry
        self._entries = iter(await anext(self._batches))
        return next(self._entries)  # a batch is never empty

    async def aclose(self) -> None:
        """Stop reading and release the reader's resources, like ``BatchReader.aclose``."""
        self._entries = iter(())
        await self._batches.aclose()
