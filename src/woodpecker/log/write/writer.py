"""The public writer of a log.

``append`` puts an entry in the ``AppendQueue``, which assigns its seq. The ``GroupCommitter`` packs
a draft into a block, ``SegmentWriter.submit`` makes it durable, and the future gets the seq. The
rules are in ``log/rules``: batcher, rolling, segment_life, producers, timestamps and outcomes.
"""

import asyncio
from collections.abc import Callable, Iterable, Sequence
from copy import copy
from functools import partial
from itertools import islice
from typing import Any

from woodpecker.base.runtime.forks import refuse_after_fork
from woodpecker.base.text import counted
from woodpecker.errors import Conflict, InvalidRequest
from woodpecker.log.entry import Entry, HeaderInput, as_headers
from woodpecker.log.environment import Environment
from woodpecker.log.formats.columns import MAX_CALLER_COLUMN_BYTES, Headers
from woodpecker.log.rules.batcher import BatchMark
from woodpecker.log.write.group_committer import GroupCommitter, QueueGrowth
from woodpecker.log.write.heartbeats import HeartbeatSender
from woodpecker.log.write.lone_append import LoneAppender
from woodpecker.log.write.pacer import Pacer
from woodpecker.log.write.queue import (
    ENTRY_OVERHEAD_BYTES,
    Result,
    as_payload,
    columns_of,
    cost_of,
)
from woodpecker.log.write.takeover import TakenOver
from woodpecker.log.write.writer_control import WriterControl

Payload = bytes | bytearray | memoryview


class LogWriter(WriterControl):
    """The only writer of a log until another one is opened, as returned by ``Log.open_writer``.

    Any number of tasks of one event loop may share it, and entries get their seqs in the order of
    the calls. It is not thread-safe.

    If an entry fails while it is being written, the writer ends and you need a new one. The writer
    stays usable if it refuses an entry before writing it. It refuses an entry if the entry is too
    large, ``expect_seq`` does not match, or the disk is full. If the writer's queue of pending
    entries is full, ``submit`` refuses the entry, whereas ``append`` waits for room.

    Attributes:
        name: The name of the log.
    """

    def __init__(
        self,
        env: Environment,
        name: str,
        taken: TakenOver,
        *,
        producer: str | None = None,
        beats: HeartbeatSender | None = None,
    ) -> None:
        beats = beats or HeartbeatSender(env.standby_calls, name, was_standby=False)
        super().__init__(name, GroupCommitter(env, name, taken), producer, beats)
        self._put_plain = self._queue.put_plain
        self._streak = self._committer.streak
        self._append_alone = LoneAppender(self._committer).append
        self._new_future: Callable[[], asyncio.Future[Any]]
        # ``partial`` creates the future without the cost of a Python frame.
        self._new_future = partial(asyncio.Future, loop=self._committer.loop)
        refuse_after_fork(self)

    async def append(
        self,
        payload: Payload,
        *,
        headers: HeaderInput | None = None,
        timestamp_us: int | None = None,
        expect_seq: int | None = None,
    ) -> int:
        """Append one entry, and return its seq once it is durable.

        If the queue is full, the call waits for room. If the call is cancelled, the entry may still
        become durable, and the writer stays usable.

        Args:
            payload: Up to 64 MiB of bytes.
            headers: A mapping or a list of pairs. Strings are encoded as UTF-8.
            timestamp_us: Microseconds since 1970. By default it is stored unchanged, or refused if
                it is below the previous entry's or over an hour ahead. The log's ``timestamps``
                option can change that.
            expect_seq: Write the entry only if it gets exactly this seq.
        Raises:
            InvalidRequest: The entry is invalid. The writer stays usable.
            Conflict: The next seq is not ``expect_seq``. The writer stays usable.
            NotWritten: The entry was not written, for example because the disk is full.
                Check ``LogWriter.ended_by`` to see whether the writer has ended.
            LogEnded, Closed: The log has ended or the writer is closed. Nothing was written.
            OutcomeUnknown: The entry may have been written, and the writer has ended. ``resolve``
                finds out what happened.
            Fenced: Another writer took over, and this one has ended. The error's attribute
                ``outcome`` is ``"not_written"`` if the entry was not written, or ``"unknown"`` if
                it may have been.
        """
        if headers is None and timestamp_us is None and expect_seq is None:
            if self._streak.is_established and type(payload) is bytes:
                outcome = self._append_alone(payload)
                if outcome is not None:
                    return outcome if isinstance(outcome, int) else await outcome
            future = self._new_future()
            if self._submit_plain(future, payload):
                quick: int = await future
                return quick
        data = as_payload(payload)
        pairs = None if headers is None else as_headers(headers)
        size = cost_of(len(data), 1, None if pairs is None else [pairs])
        if not self._committer.room.is_open(size):
            await self._wait_for_room(size)
        future = self._new_future()
        self._put(future, data, pairs, timestamp_us, expect_seq)
        seq: int = await future
        return seq

    def submit(
        self,
        payload: Payload,
        *,
        headers: HeaderInput | None = None,
        timestamp_us: int | None = None,
        expect_seq: int | None = None,
    ) -> asyncio.Future[Any]:
        """Queue one entry, and return a future that gives its seq once it is durable.

        The arguments and errors are those of ``append``. An error that occurs after the entry was
        queued is set on the future. Unless you retrieve it there, the next ``flush`` or ``close``
        raises it. If you cancel the future, the entry may still become durable.

        Raises:
            Overloaded: The queue is full. Await ``ready()`` and submit the entry again.
        """
        future = self._new_future()
        if headers is None and timestamp_us is None and expect_seq is None:  # noqa: SIM102  as in ``append``
            if self._submit_plain(future, payload):
                return future
        data = as_payload(payload)
        pairs = None if headers is None else as_headers(headers)
        self._submit(future, data, pairs, timestamp_us, expect_seq)
        return future

    def _submit(
        self, future: asyncio.Future[Any], data: bytes, headers: Headers | None,
        timestamp_us: int | None, expect_seq: int | None,
    ) -> None:  # fmt: skip
        """Queue an entry whose outcome is set on ``future``. The blocking API brings its own."""
        self._admit(cost_of(len(data), 1, None if headers is None else [headers]))
        self._put(future, data, headers, timestamp_us, expect_seq)

    def _admit(self, cost_bytes: int) -> None:
        """Raise Overloaded if a submitted item does not fit, or would overtake a waiting append."""
        committer = self._committer
        if committer.room.is_open(cost_bytes) or committer.shut is not None:
            return
        if committer.submissions.is_blocking:
            committer.submissions.must_wait = True
            committer.stop_lingering()
        elif not committer.room.keeps_promise:
            raise self._queue.overloaded(cost_bytes)

    def _submit_plain(self, future: asyncio.Future[Any], payload: Payload) -> bool:
        """Queue one entry on the fast path, or return False if it needs the full checks."""
        if type(payload) is not bytes:
            return False
        if not (self._put_plain(payload, future) or self._committer.put_first(payload, future)):
            return False
        if not self._committer.is_kicked:
            self._committer.kick()
        return True

    def _put(
        self,
        future: asyncio.Future[Any],
        data: bytes,
        headers: Headers | None,
        timestamp_us: int | None,
        expect_seq: int | None,
    ) -> None:
        if self._committer.shut is not None:
            raise copy(self._committer.shut)
        self._check_expected(expect_seq)
        self._committer.reserve(len(data))
        if timestamp_us is not None:
            self._committer.fix_times()
        self._queue.put(
            [data],
            future,
            payload_bytes=len(data),
            result=self._queue.next_seq,
            headers=None if headers is None else [headers],
            timestamps=None if timestamp_us is None else [timestamp_us],
        )
        self._committer.kick()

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
        """Append entries atomically, and return their consecutive seqs once they are durable.

        Errors and cancellation work as in ``append``.

        Args:
            entries: Payloads or ``Entry`` values, up to 128 MiB in total. There must be at least
                one if ``sequence`` or ``column`` is given.
            expect_seq: Write the entries only if the first one gets exactly this seq.
            sequence: The number of this batch in the producer session, which is the series of
                batches written under one producer id. If you repeat one of the last 16 numbers, the
                call writes nothing and returns the same result as the original call with that
                number.
            producer, producer_epoch: An id that you passed to ``grant_producer``, and the epoch
                that it returned. The batch then belongs to that producer instead of the one named
                in ``Log.open_writer``.
            column: Up to 64 KiB of your own data to store with the batch. Readers find it in
                ``Batch.columns``.
        Raises:
            Conflict: ``sequence`` leaves a gap, the producer's epoch is outdated, or the producer
                is unknown.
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
        """Queue entries atomically, and return a future that gives their seqs once durable.

        The first entry's seq is the value that ``next_seq`` had before the call. Errors and
        cancellation work as in ``submit``.

        Args:
            entries, column: The same as in ``append_many``.
            headers, timestamps_us: One value for each entry. ``entries`` must then be plain
                payloads. A ``range`` of timestamps is the fastest form.
        """
        payloads, size, own_headers, own_stamps = columns_of(entries)
        pairs = own_headers if headers is None else list(islice(headers, len(payloads) + 1))
        stamps = own_stamps if timestamps_us is None else timestamps_us
        for given in (pairs, stamps):
            if given is not None and len(given) != len(payloads):
                raise InvalidRequest(
                    f"too {'few' if len(given) < len(payloads) else 'many'} headers or timestamps "
                    f"for {counted(len(payloads), 'entry')}: give one for each"
                )
        mark = self._mark(len(payloads), None, None, None, column)
        cost = cost_of(size, len(payloads), pairs)
        if payloads:
            self._admit(cost)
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
        if stamps is not None:
            self._committer.fix_times()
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

    async def ready(self) -> None:
        """Wait until the queue has room. If the writer has ended, raise the reason.

        A ``submit`` or ``submit_many`` directly after it never finds the queue full, whatever its
        size.
        """
        if self._queue.promise_plain():
            return
        refused, self._queue.refused_bytes = self._queue.refused_bytes, ENTRY_OVERHEAD_BYTES
        if self._committer.shut is None:
            await self._committer.room.ready(refused)
        if self._committer.shut is not None:
            raise copy(self._committer.shut)

    async def flush(self) -> None:
        """Write all submitted entries now, ignoring ``linger_ms``, and wait until they are durable.

        It raises an error if the writer has ended, if entries fail during the call, or if a
        submitted entry has failed since the last ``flush`` and nobody has retrieved that from its
        future. Cancelling the call does not affect the entries.
        """
        await self._submissions.report_after(self._committer.flush())

    def reserve(self, size_bytes: int) -> int:
        """Check that ``submit`` would accept an entry of ``size_bytes`` now. Return ``next_seq``.

        If ``submit`` would refuse the entry, this raises ``Overloaded``, ``NotWritten``, ``Closed``
        or the error that ended the writer.
        """
        if self._committer.shut is not None:
            raise copy(self._committer.shut)
        cost = cost_of(size_bytes, 1)
        if not (self._committer.room.is_open(cost) or self._committer.room.keeps_promise):
            raise self._queue.overloaded(cost)
        self._committer.reserve(size_bytes)
        return self._queue.next_seq

    async def _wait_for_room(self, size_bytes: int) -> None:
        if self._committer.shut is None:
            await self._committer.room.enter(size_bytes)
        if self._committer.shut is not None:
            raise copy(self._committer.shut)


def growth_of(writer: LogWriter) -> QueueGrowth:
    """Return the growth of a writer's queue, which is not part of the writer's public interface."""
    return writer._committer.growth  # noqa: SLF001  this is the class's own module


def pacer_of(writer: LogWriter) -> Pacer:
    """Return a writer's pacer, which is not part of the writer's public interface."""
    return writer._committer.pacer  # noqa: SLF001  this is the class's own module
