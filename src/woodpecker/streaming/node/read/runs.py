"""Reads a pchannel's log for lagging consumers, in shared runs of a few MiB."""

import asyncio
from bisect import bisect_left, bisect_right
from collections import OrderedDict
from collections.abc import Coroutine, Sequence
from contextlib import suppress
from dataclasses import field
from typing import Any

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scope import Scope
from woodpecker.base.runtime.shared import TaskStopped, result_of, share_of
from woodpecker.errors import Corrupt, Unavailable
from woodpecker.streaming.core.batch_meta import Grant
from woodpecker.streaming.node.read.lineage import Batches, Lineage
from woodpecker.streaming.node.read.log_batch import LogBatch, memory_of_headers, pieces_of
from woodpecker.streaming.node.read.sharing import SharedLists
from woodpecker.streaming.node.read.tail import TailBudget

RUN_BYTES = 2 << 20
# A run that the caches cannot keep would be read again for each small fetch from it.
FEWEST_CACHED_RUNS = 4
# Each run can cost several round trips, so with smaller ones a reader is slower than a producer.
LEAST_RUN_BYTES = 256 << 10
CACHE_BYTES = 32 << 20  # the share of the node's budget that one log's runs may use
PIECE_OVERHEAD_BYTES = 1_000  # the measured cost of a log batch beyond its entries
BLOCK_OVERHEAD_BYTES = 1_500  # the same for a block, which in a slow log has a single batch
OPEN_READERS = 8
FETCHES = 8  # the most fetches that run at once
# Each holds a few blocks, so a log gets only one of both for this much of the node's budget.
BUDGET_PER_READER_BYTES = 96 << 20
# An open reader at most this many runs before a wanted seq reads on to it. It has already read
# ahead, and a new reader would fetch the same bytes again.
NEAR_RUNS = 4
ANY_SPAN = 1 << 62


@dataclass(frozen=True, slots=True, kw_only=True)
class Run:
    """The log batches that cover seqs ``first`` up to ``end``. The first may begin earlier."""

    first: int
    end: int
    pieces: Sequence[LogBatch]
    size_bytes: int  # the memory that it occupies
    content_bytes: int = 0
    # Both are filled by the first call of ``of``.
    by_vcid: dict[int, list[LogBatch]] = field(default_factory=dict)
    grants: list[LogBatch] = field(default_factory=list)

    @property
    def is_shareable(self) -> bool:
        """Whether it begins with a whole batch. Otherwise it is of no use to other consumers."""
        return bool(self.pieces) and self.pieces[0].meta.seq == self.first

    def of(self, vcid: int, seq: int) -> Sequence[LogBatch]:
        """Return the batches of one channel that begin at ``seq`` or above."""
        if not self.by_vcid:
            for piece in self.pieces:
                self.by_vcid.setdefault(piece.meta.column.vcid, []).append(piece)
                if isinstance(piece.meta.column.body, Grant):
                    self.grants.append(piece)
        return _since(self.by_vcid.get(vcid, []), seq)

    def with_grants(self, vcid: int, seq: int) -> Sequence[LogBatch]:
        """Return the same as ``of``, with the Grants of the pchannel in their positions."""
        own = self.of(vcid, seq)
        return sorted([*own, *_since(self.grants, seq)], key=_seq_of) if self.grants else own

    def holding(self, seq: int) -> LogBatch:
        """Return the batch that contains ``seq``.

        Raises: Corrupt: something other than the streaming service wrote into this log.
        """
        at = bisect_right(self.pieces, seq, key=_seq_of) - 1
        if at < 0 or seq >= self.pieces[at].meta.end:
            where = f"seq {seq}"
            raise Corrupt(f"{where} belongs to no batch of the streaming service", where=where)
        return self.pieces[at]


def _seq_of(batch: LogBatch) -> int:
    return batch.meta.seq


def _since(batches: list[LogBatch], seq: int) -> list[LogBatch]:
    at = bisect_left(batches, seq, key=_seq_of)
    return batches[at:] if at else batches


class Runs:
    """Fetches and caches the runs of one log for all consumers of a leader. Close it after use.

    A run is fetched once, however many consumers ask for it, and is kept while the node's budget
    allows. A run does not track its readers, so no consumer waits for a slower one.
    """

    def __init__(self, log: Lineage, runtime: Runtime, budget: TailBudget) -> None:
        self.size_bytes = 0  # the size of the cached runs
        # By vcid: the bytes read for the channel, and how many of them were its own.
        self.used_bytes: dict[int, tuple[int, int]] = {}
        # The payloads of large messages that readers hold, by the seq of their commit.
        self.joined = SharedLists[bytes]()
        self._log = log
        self._runtime = runtime
        self._budget = budget
        self._number = budget.join(self)
        self._kept: OrderedDict[int, Run] = OrderedDict()  # by first seq, least recently used first
        self._scope = Scope(runtime)
        self._fetching: dict[int, asyncio.Task[Run]] = {}
        self.span = ANY_SPAN  # the number of seqs in the most recently read run
        self._readers: OrderedDict[int, Batches] = OrderedDict()  # by the seq they read next
        fitting = max(1, budget.memory.limit_bytes // BUDGET_PER_READER_BYTES)
        self._most_readers = min(OPEN_READERS, fitting)
        self._turns = asyncio.Semaphore(min(FETCHES, fitting + 1))
        self._trimmed_to = 0
        self._is_closed = False

    async def at(self, seq: int, visible: int) -> Run:
        """Return a run that begins at ``seq`` or contains it.

        If the caller is cancelled, the fetch continues for other consumers.

        Args:
            visible: the seq below which the log can be read. It must be greater than ``seq``.

        Raises: OutOfRange if ``seq`` was trimmed; NotFound, Corrupt, Unavailable; InvalidRequest if
            the format is newer.
        """
        if self._is_closed:
            raise self._closed()
        assert seq < visible
        kept = self._find(seq)
        if kept is not None:
            return kept
        task = self._fetching.get(seq) or self._start(seq, self._fetch(seq, visible))
        try:
            return await result_of(task)
        except TaskStopped:
            raise self._closed() from None

    def _closed(self) -> Unavailable:
        return Unavailable(f"log {self._log.name!r} is not read here any more")

    def use(self, vcid: int, run: Run) -> None:
        """Record how many bytes of a finished run were read for a channel and how many it owned."""
        read, own = self.used_bytes.get(vcid, (0, 0))
        own += sum(piece.size_bytes for piece in run.of(vcid, run.first))
        self.used_bytes[vcid] = read + run.content_bytes, own

    async def close(self) -> None:
        """Cancel all fetches, drop the cache and close the log readers."""
        self._is_closed = True
        await self._scope.clear()
        self._kept.clear()
        self._let_go(self.size_bytes, is_evicted=False)
        self._budget.closed(self._number)
        while self._readers:
            await self._readers.popitem()[1].aclose()

    async def close_readers_up_to(self, seq: int) -> None:
        """Close the readers that a trim has reached. A deleted file takes space while it is open."""
        self._trimmed_to = seq
        while self._readers and (first := min(self._readers)) <= seq:
            await self._readers.pop(first).aclose()

    def evict(self, excess_bytes: int) -> int:
        """Drop the least recently used runs and return the number of bytes freed."""
        freed = 0
        while self._kept and freed < excess_bytes:
            freed += self._kept.popitem(last=False)[1].size_bytes
        self._let_go(freed, is_evicted=True)
        return freed

    def drop_below(self, seq: int) -> None:
        """Drop the runs that end at or below ``seq``."""
        for run in [run for run in self._kept.values() if run.end <= seq]:
            self._let_go(self._kept.pop(run.first).size_bytes, is_evicted=False)

    def _let_go(self, size_bytes: int, *, is_evicted: bool) -> None:
        self.size_bytes -= size_bytes
        self._budget.freed(size_bytes, is_evicted=is_evicted)

    def _find(self, seq: int) -> Run | None:
        run = self._kept.get(seq)
        if run is None:
            # Few runs are cached, so scanning them costs less than keeping them sorted.
            run = next((run for run in self._kept.values() if run.first < seq < run.end), None)
        if run is not None:
            self._kept.move_to_end(run.first)
        return run

    def _start(self, seq: int, work: Coroutine[Any, Any, Run]) -> asyncio.Task[Run]:
        task = self._fetching[seq] = self._scope.task(work, f"fetch {self._log.name} {seq}")
        task.add_done_callback(lambda done: self._fetched(seq, done))
        return task

    def _fetched(self, seq: int, task: asyncio.Task[Run]) -> None:
        del self._fetching[seq]
        if task.cancelled() or task.exception() is not None or self._is_closed:
            return
        run = task.result()
        if not run.is_shareable or run.first in self._kept:
            return
        self._kept[run.first] = run
        self.size_bytes += run.size_bytes
        self._budget.grew(run.size_bytes)
        if self.size_bytes > CACHE_BYTES:
            self.evict(self.size_bytes - CACHE_BYTES)

    async def _fetch(self, seq: int, visible: int) -> Run:
        """Read the run at ``seq``, unless reading on from a little before it covers it.

        Consumers of different channels want slightly different seqs, and the offset index lets a
        consumer skip a little. Without this, each would read and cache the same entries.
        """
        for _ in range(2 * NEAR_RUNS):
            if self._find(seq) is not None or seq in self._readers:
                break
            before = self._fetch_before(seq) or self._read_on(seq, visible)
            if before is None:
                break
            # An error at an earlier seq, such as a trim, need not concern this one.
            with suppress(Exception):
                run = await share_of(before)
                if run.is_shareable and run.first <= seq < run.end:
                    return run
        async with self._turns:
            return self._find(seq) or await self._read(seq, visible)

    def _is_near(self, first: int, seq: int) -> bool:
        return seq - NEAR_RUNS * self.span < first < seq

    def _fetch_before(self, seq: int) -> asyncio.Task[Run] | None:
        """Return a fetch in progress that will probably cover ``seq`` or come close to it."""
        near = [
            first
            for first, task in self._fetching.items()
            if self._is_near(first, seq) and not task.done()
        ]
        return self._fetching[max(near)] if near else None

    def _read_on(self, seq: int, visible: int) -> asyncio.Task[Run] | None:
        """Start to read the next run of the open reader that stands closest before ``seq``."""
        near = [at for at in self._readers if self._is_near(at, seq) and at not in self._fetching]
        return self._start(max(near), self._read_in_turn(max(near), visible)) if near else None

    async def _read_in_turn(self, seq: int, visible: int) -> Run:
        async with self._turns:
            return await self._read(seq, visible)

    async def _read(self, seq: int, visible: int) -> Run:
        reader = self._readers.pop(seq, None) or self._log.read_batches(seq)
        pieces: list[LogBatch] = []
        end, size = seq, 0
        fitting_bytes = self._budget.room_bytes // FEWEST_CACHED_RUNS
        most_bytes = min(RUN_BYTES, max(LEAST_RUN_BYTES, fitting_bytes))
        try:
            while end < visible and size < most_bytes:
                batch = await anext(reader)
                before = len(pieces)
                pieces.extend(pieces_of(batch, self._log.name))
                end = batch.end_seq
                size += batch.payload_bytes + 64 * len(batch) + memory_of_headers(batch)
                size += BLOCK_OVERHEAD_BYTES
                size += sum(PIECE_OVERHEAD_BYTES + piece.extra_bytes for piece in pieces[before:])
        except BaseException:
            await reader.aclose()
            raise
        self.span = end - seq
        await self._put_back(end, reader)
        content = sum(piece.size_bytes for piece in pieces)
        return Run(first=seq, end=end, pieces=pieces, size_bytes=size, content_bytes=content)

    async def _put_back(self, end: int, reader: Batches) -> None:
        if self._is_closed or end in self._readers or end <= self._trimmed_to:
            await reader.aclose()
            return
        self._readers[end] = reader
        if len(self._readers) > self._most_readers:
            await self._readers.popitem(last=False)[1].aclose()
