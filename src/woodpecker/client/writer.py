"""The public writer of a log.

``append`` puts an entry in the ``Queue``, which assigns its seq. The ``GroupCommitter`` packs a
draft into a block, ``SegmentWriter.submit`` makes it durable, and the future gets the seq. The
rules are in ``core``: batcher, rolling, segment_life, producers, timestamps and outcomes.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Sequence
from copy import copy
from functools import partial
from typing import Any, Self

from woodpecker.client.entry import Entry, HeaderInput, as_headers
from woodpecker.client.environment import Environment
from woodpecker.client.group_committer import GroupCommitter
from woodpecker.client.lone_append import LoneAppender
from woodpecker.client.queue import ENTRY_OVERHEAD_BYTES, Result, as_payload, columns_of, cost_of
from woodpecker.client.takeover import TakenOver
from woodpecker.codec.columns import MAX_CALLER_COLUMN_BYTES, Headers
from woodpecker.core.batcher import BatchMark
from woodpecker.core.outcomes import Known, judge
from woodpecker.core.register import Control, DropProducer, EndLog
from woodpecker.errors import (
    Closed,
    Conflict,
    InvalidRequest,
    LogEnded,
    NotWritten,
    OutcomeUnknown,
    WoodpeckerError,
)
from woodpecker.runtime.forks import refuse_after_fork

Payload = bytes | bytearray | memoryview


class LogWriter:
    """The only writer of a log, until another one is opened.

    Concurrency: any number of tasks of one event loop; not thread-safe. Entries get their seqs in
    call order. The first failure after a seq was assigned ends the writer. A refusal before that
    (size, ``expect_seq``, a full queue or disk) does not.
    """

    def __init__(
        self, env: Environment, name: str, taken: TakenOver, *, producer: str | None = None
    ) -> None:
        self.name = name
        self._committer = GroupCommitter(env, name, taken)
        self._queue = self._committer.queue
        self._put_plain = self._queue.put_plain
        self._streak = self._committer.streak
        self._append_alone = LoneAppender(self._committer).append
        self._new_future: Callable[[], asyncio.Future[Any]]
        # ``partial`` creates the future without the cost of a Python frame.
        self._new_future = partial(asyncio.Future, loop=self._committer.loop)
        self._sessions = self._committer.sessions
        self._producer = producer
        self._producer_epoch = 0
        self._closed: asyncio.Future[None] | None = None
        self._foreign: Closed | None = None  # set in a forked child
        refuse_after_fork(self)

    async def append(
        self,
        payload: Payload,
        *,
        headers: HeaderInput | None = None,
        timestamp_us: int | None = None,
        expect_seq: int | None = None,
    ) -> int:
        """Append one entry and wait until it is durable.

        Args:
            payload: 0 to 64 MiB.
            headers: mapping or list of pairs; str is taken as UTF-8.
            timestamp_us: microseconds since 1970, see the log's option ``timestamps``.
            expect_seq: refuse unless the entry gets exactly this seq.
        Returns:
            Its seq.
        Raises:
            InvalidRequest, Conflict(actual=), LogEnded, Closed: refused; the writer stays usable.
            NotWritten: no room (disk full). OutcomeUnknown, Fenced(outcome=): the writer has ended.
        Cancellation: the entry may still become durable; the writer stays usable.
        """
        if headers is None and timestamp_us is None and expect_seq is None:
            if self._streak.is_established and type(payload) is bytes:
                outcome = self._append_alone(payload)
                if outcome is not None:
                    return outcome if isinstance(outcome, int) else await outcome
            future = self._submit_plain(payload)
            if future is not None:
                quick: int = await future
                return quick
        data = as_payload(payload)
        if headers is not None:
            headers = as_headers(headers)
        size = cost_of(len(data), 1, None if headers is None else [headers])
        if not self._committer.room.is_open(size):
            await self._wait_for_room(size)
        seq: int = await self._submit(data, headers, timestamp_us, expect_seq)
        return seq

    def submit(
        self,
        payload: Payload,
        *,
        headers: HeaderInput | None = None,
        timestamp_us: int | None = None,
        expect_seq: int | None = None,
    ) -> asyncio.Future[Any]:
        """Queue one entry, in FIFO order. The future returns its seq once it is durable.

        Raises:
            Overloaded: the queue is full; await ``ready()``. Others as in ``append``; errors after
                the seq was assigned are set on the future.
        Cancellation of the future: the entry may still become durable.
        """
        if headers is None and timestamp_us is None and expect_seq is None:
            future = self._submit_plain(payload)
            if future is not None:
                return future
        data = as_payload(payload)
        # Do not overtake appends that are waiting for queue space.
        if self._committer.room.is_crowded and self._committer.shut is None:
            pairs = None if headers is None else [as_headers(headers)]
            raise self._queue.overloaded(cost_of(len(data), 1, pairs))
        return self._submit(data, headers, timestamp_us, expect_seq)

    def _submit_plain(self, payload: Payload) -> asyncio.Future[Any] | None:
        """Queue one entry on the fast path, or return None if it needs the full checks."""
        if type(payload) is not bytes:
            return None
        future = self._new_future()
        if not (self._put_plain(payload, future) or self._committer.put_first(payload, future)):
            return None
        if not self._committer.is_kicked:
            self._committer.kick()
        return future

    def _submit(
        self,
        data: bytes,
        headers: HeaderInput | None,
        timestamp_us: int | None,
        expect_seq: int | None,
    ) -> asyncio.Future[Any]:
        if self._committer.shut is not None:
            raise copy(self._committer.shut)
        future = self._new_future()
        self._check_expected(expect_seq)
        self._committer.reserve(len(data))
        self._queue.put(
            [data],
            future,
            payload_bytes=len(data),
            result=self._queue.next_seq,
            headers=None if headers is None else [as_headers(headers)],
            timestamps=None if timestamp_us is None else [timestamp_us],
        )
        self._committer.kick()
        return future

    async def append_many(
        self,
        entries: Iterable[Payload | Entry],
        *,
        expect_seq: int | None = None,
        sequence: int | None = None,
        producer: str | None = None,
        producer_epoch: int | None = None,
        column: bytes = b"",
    ) -> range:
        """Append entries atomically, with contiguous seqs and in one block.

        Args:
            entries: payloads or ``Entry`` values; at most 128 MiB together; may be empty if it has
                neither ``sequence`` nor ``column``.
            sequence: the batch's number in the producer session; a repeat returns the first result.
            producer, producer_epoch: select another session, granted by ``grant_producer``.
            column: opaque bytes kept with the batch, at most 64 KiB.
        Returns:
            Their seqs.
        Raises, Cancellation: as ``append``; also Conflict for a gap, old epoch or unknown producer.
        """
        payloads, size, headers, stamps = columns_of(entries)
        mark = self._mark(len(payloads), sequence, producer, producer_epoch, column)
        cost = cost_of(size, len(payloads), headers)
        if not self._committer.room.is_open(cost):
            await self._wait_for_room(cost)
        future = self._submit_many(payloads, size, headers, stamps, expect_seq, mark)
        del entries, payloads  # Once they are packed, only the block should hold the bytes.
        result = await future
        assert isinstance(result, range)
        return result

    def submit_many(
        self,
        entries: Iterable[Payload | Entry],
        *,
        headers: Sequence[Headers] | None = None,
        timestamps_us: Sequence[int] | None = None,
        column: bytes = b"",
    ) -> asyncio.Future[Any]:
        """Queue entries like ``append_many``. The future returns their seqs once they are durable.

        The first entry gets the value that ``next_seq`` had before the call.

        Args:
            headers, timestamps_us: one per entry; ``entries`` must then be plain payloads. A
                ``range`` of timestamps costs almost nothing.
            column: as for ``append_many``.
        Raises: Overloaded: the queue is full; await ``ready()``. Others as ``append_many``.
        Cancellation of the future: the entries may still become durable.
        """
        payloads, size, own_headers, own_stamps = columns_of(entries)
        pairs = own_headers if headers is None else list(headers)
        stamps = own_stamps if timestamps_us is None else timestamps_us
        for given in (pairs, stamps):
            if given is not None and len(given) != len(payloads):
                raise InvalidRequest(
                    f"{len(given)} headers or timestamps for {len(payloads)} entries: one for each"
                )
        mark = self._mark(len(payloads), None, None, None, column)
        # Do not overtake appends that are waiting for queue space.
        if self._committer.room.is_crowded and self._committer.shut is None:
            raise self._queue.overloaded(cost_of(size, len(payloads), pairs))
        return self._submit_many(payloads, size, pairs, stamps, None, mark)

    def _submit_many(
        self,
        payloads: Sequence[bytes],
        size: int,
        headers: list[Headers] | None,
        stamps: Sequence[int | None] | None,
        expect_seq: int | None,
        mark: BatchMark | None,
    ) -> asyncio.Future[Result]:
        if self._committer.shut is not None:
            raise copy(self._committer.shut)
        future: asyncio.Future[Result] = self._committer.loop.create_future()
        base = self._queue.next_seq
        is_produced = mark is not None and mark.producer != ""
        if mark is not None and is_produced:
            first = self._sessions.repeat_of(mark)
            if isinstance(first, asyncio.Future):
                return first
            if first is not None:
                future.set_result(first)
                return future
        self._check_expected(expect_seq)
        if not payloads:
            future.set_result(range(base, base))
            return future
        self._committer.reserve(size)
        self._queue.put(
            payloads,
            future,
            payload_bytes=size,
            result=range(base, base + len(payloads)),
            headers=headers,
            timestamps=stamps,
            mark=mark,
        )
        self._committer.kick()
        if mark is None or not is_produced:
            return future
        return self._sessions.accept(mark, base, future)

    def _mark(
        self,
        count: int,
        sequence: int | None,
        producer: str | None,
        producer_epoch: int | None,
        column: bytes,
    ) -> BatchMark | None:
        if not count and (sequence is not None or column):
            raise InvalidRequest("a batch with sequence= or column= needs at least one entry")
        if len(column) > MAX_CALLER_COLUMN_BYTES:
            raise InvalidRequest(
                f"column= of {len(column)} bytes: at most {MAX_CALLER_COLUMN_BYTES} (64 KiB)"
            )
        if sequence is None:
            if producer is not None or producer_epoch is not None:
                raise InvalidRequest("a producer's batch needs sequence=")
            return BatchMark(first=0, count=count, column=column) if column else None
        who = producer if producer is not None else self._producer
        if not who:
            raise InvalidRequest("sequence= needs a session: open_writer(producer='id')")
        epoch = producer_epoch if producer_epoch is not None else self._producer_epoch
        if not isinstance(sequence, int) or not 0 <= sequence < 1 << 63:
            raise InvalidRequest(f"sequence={sequence!r}: batches are numbered 0, 1, 2, ...")
        return BatchMark(
            first=0,
            count=count,
            producer=who,
            producer_epoch=epoch,
            sequence=sequence,
            column=column,
        )

    def _check_expected(self, expect_seq: int | None) -> None:
        actual = self._queue.next_seq
        if expect_seq is not None and expect_seq != actual:
            raise Conflict(
                f"log {self.name!r}: expected seq {expect_seq}, the next one is {actual}; "
                "nothing was written",
                actual=actual,
            )

    async def grant_producer(self, producer: str) -> int:
        """Open a producer session on this writer and return its epoch once that is durable.

        Sequences continue after the producer's newest batch. Older epochs are refused from now on.
        """
        controls, epoch = self._sessions.grant(producer)
        await self._append_controls(controls)
        return epoch

    async def drop_producer(self, producer: str) -> None:
        """Forget a producer session, so that its batches are refused from now on."""
        await self._append_controls([DropProducer(id=producer)])

    async def open_session(self) -> None:
        """Grant the session that was named in ``open_writer(producer=)``, if any."""
        if self._producer is not None:
            self._producer_epoch = await self.grant_producer(self._producer)

    async def _append_controls(self, controls: Sequence[Control]) -> None:
        for future in self._put_controls(controls):
            await future

    def _put_controls(self, controls: Sequence[Control]) -> list[asyncio.Future[Result]]:
        if self._committer.shut is not None:
            raise copy(self._committer.shut)
        self._committer.reserve(0)
        futures: list[asyncio.Future[Result]] = []
        for control in controls:
            futures.append(self._committer.loop.create_future())
            self._queue.put_control(control, futures[-1])
            self._sessions.sent(control)
        self._committer.flush_soon()
        return futures

    async def ready(self) -> None:
        """Wait until the last refused ``submit`` would fit. Raises: the writer's fatal error."""
        refused, self._queue.refused_bytes = self._queue.refused_bytes, ENTRY_OVERHEAD_BYTES
        await self._wait_for_room(refused)

    async def flush(self) -> None:
        """Wait until everything submitted so far is durable, without lingering.

        Raises: the error that ended the writer. Cancellation: nothing changes.
        """
        await self._committer.flush()

    def reserve(self, size_bytes: int) -> int:
        """Check that a ``submit`` of ``size_bytes`` would be admitted now, and return its seq.

        Raises: Overloaded, NotWritten, Closed, or the error that ended the writer.
        """
        if self._committer.shut is not None:
            raise copy(self._committer.shut)
        cost = cost_of(size_bytes, 1)
        if self._committer.room.is_crowded:
            raise self._queue.overloaded(cost)
        self._queue.check_room(cost)
        self._committer.reserve(size_bytes)
        return self._queue.next_seq

    async def _wait_for_room(self, size_bytes: int) -> None:
        if self._committer.shut is None:
            await self._committer.room.enter(size_bytes)
        if self._committer.shut is not None:
            raise copy(self._committer.shut)

    @property
    def visible(self) -> int:
        """The seq after the last entry that every reader is guaranteed to see."""
        return self._committer.visible

    @property
    def next_seq(self) -> int:
        """The seq that the next submitted entry will get."""
        return self._queue.next_seq

    @property
    def next_sequence(self) -> int:
        """The sequence that the next batch of this writer's own producer session must have.

        Raises: InvalidRequest: the writer was opened without ``producer=``.
        """
        if self._producer is None:
            raise InvalidRequest("no producer session: open_writer(producer='id')")
        return self._sessions.next_sequence_of(self._producer)

    @property
    def epoch(self) -> int:
        """This writer's epoch."""
        return self._committer.epoch

    @property
    def ended_by(self) -> WoodpeckerError | None:
        """The error that ended this writer, or None if it accepts appends until it is closed."""
        return self._committer.error

    async def still_owner(self) -> bool:
        """Check, with a fresh read, that this writer still owns the log. Raises: Unavailable."""
        self._check_process()
        return await self._committer.chain.still_owner()

    def roll(self) -> None:
        """Start a new segment soon, with the log's latest options. Appends continue meanwhile."""
        self._check_process()
        self._committer.roll()

    async def resolve(self) -> dict[int, int | NotWritten | OutcomeUnknown]:
        """Find out what happened to entries with an unknown outcome, without fencing any writer.

        Returns:
            For each assigned seq: the seq if the entry is in the log, ``NotWritten`` if it never
                will be, or ``OutcomeUnknown`` until a writer closes the segment (ask again later).
                An entry whose future was cancelled may have been refused silently; the result then
                describes the entry that reused its seq.
        Raises: Unavailable, NotFound: the outcome cannot be determined now.
        """
        self._check_process()
        answers: dict[int, int | NotWritten | OutcomeUnknown] = {}
        for doubt in self._committer.doubts:
            segment = await self._committer.chain.find(doubt.segment_id, doubt.segment_seq)
            for seq in range(doubt.first_seq, doubt.first_seq + doubt.count):
                match judge(segment, token=self._committer.chain.owner.token, seq=seq):
                    case Known.WRITTEN:
                        answers[seq] = seq
                    case Known.NOT_WRITTEN:
                        answers[seq] = NotWritten(f"seq {seq} of this writer is not in the log")
                    case Known.UNKNOWN:
                        answers[seq] = OutcomeUnknown(
                            f"seq {seq}: its segment is not closed yet, or gone from the manifest"
                        )
        return answers

    async def end_log(self) -> int:
        """Write the end block and close: nothing can be appended to the log ever again.

        Returns: the log's final next seq.
        """
        end = self._put_controls([EndLog()])
        self._committer.shut = LogEnded(
            f"log {self.name!r} is being ended, and takes no more entries"
        )
        try:
            await end[0]
        finally:
            await self.close()
        # The end block is durable, but the manifest does not record the end yet.
        if self._committer.error is not None:
            raise copy(self._committer.error)
        return self._committer.visible

    async def close(self) -> None:
        """Flush, close the segment and clean up. Idempotent; a failed writer only cleans up.

        A segment that cannot be closed now is left to the next opener; its entries are durable.

        Raises: the error that made entries submitted so far fail, if any.
        Cancellation: nothing acknowledged is lost; the next opener recovers the segment.
        """
        if self._foreign is not None:
            return  # the tasks, sockets and segment belong to the parent process
        if self._closed is not None:
            await asyncio.shield(self._closed)
            return
        self._closed = self._committer.loop.create_future()
        closed = Closed(f"log {self.name!r}: this writer is closed; open a new one")
        self._committer.shut = self._committer.shut or closed
        try:
            await self._committer.close()
        finally:
            self._closed.set_result(None)

    def on_fork(self) -> None:
        """Disable this writer in a forked child: its segment and tasks belong to the parent."""
        self._foreign = Closed("this writer belongs to the process that opened it: open one here")
        self._committer.error = self._committer.shut = self._foreign

    def _check_process(self) -> None:
        if self._foreign is not None:
            raise copy(self._foreign)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exc: object) -> None:
        await self.close()
