"""Reads the slices of a pchannel's archive for consumers, and reads ahead for those that keep going.

Callers keep no state here. They name a channel and what they want, and get the block that holds it.
Each call leaves a stream behind, which the call for the next block finds again by its position. That
way Kafka's Fetch requests, which know only an offset, get the same read-ahead as native consumers.

[C56] Every call looks its slice up in the fold again, because merging, compaction and retention
replace slices at any time. A missing object is corrupt only if the fold still lists the slice after a
proof of ownership. A replaced leader would otherwise report what its successor has merged as lost.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import field
from functools import partial
from weakref import WeakValueDictionary

from msgspec import Struct, structs

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scheduler import Kind, Scheduler
from woodpecker.base.runtime.scope import Scope
from woodpecker.base.runtime.shared import TaskStopped, result_of
from woodpecker.base.runtime.tasks import mark_error_seen
from woodpecker.base.runtime.work_budget import WorkBudget
from woodpecker.errors import Corrupt, NotFound, Unavailable, WoodpeckerError
from woodpecker.log.formats.compression import Buffer
from woodpecker.log.rules.staleness import StaleMetadata, is_damage
from woodpecker.streaming.codec.slices import BlockInfo, Entry, decode_index, decoding_block
from woodpecker.streaming.core.archive.records import Slice
from woodpecker.streaming.core.archive.search import Wanted
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.message_columns import StoredPayloads
from woodpecker.streaming.node.archive.resolving import Scattered, joined
from woodpecker.streaming.node.archive.store import ArchiveStore
from woodpecker.streaming.node.read.indexes import ROW_BYTES, IndexCache, Rows, rows_for
from woodpecker.streaming.node.read.sharing import LARGE_BYTES, SharedLists
from woodpecker.streaming.node.read.tail import TailBudget

CHUNK_BYTES = 512 << 10
USUAL_BLOCK_BYTES = 2 << 20  # a reader needs memory of its own for a larger block
# A request costs as much CPU time as moving a megabyte. So a stream that keeps going asks for several
# chunks at once, if its share of the memory holds a few such requests.
WIDTHS, REQUESTS_IN_A_SHARE = (8, 4, 2, 1), 4
# A wide request takes longer, so a stream needs more of them to keep the server busy by itself.
LONE_WIDTH = 4
FIRST_WINDOW, WIDEST_WINDOW = 2, 32  # in requests of the stream's width
AHEAD_CHUNKS = 64  # the most that a stream reads ahead
REQUESTS = 96  # the most requests that one leader's readers have in flight
# A request outlives an evicted stream, so a small budget allows fewer.
BUDGET_PER_REQUEST_BYTES, FEWEST_REQUESTS = 8 << 20, 4
BUDGET_SHARE = 4  # one leader's streams may use a quarter of the node's budget
INDEX_SHARE = 4  # and its cached indexes a quarter of that
IDLE_MS = 5_000.0  # a stream that was not used for this long makes room for a new one
FORGET_MS = 30_000.0  # after this long it is dropped in any case
MOST_STREAMS = 256  # of one channel
MESSAGE_OVERHEAD_BYTES = 100  # the approximate cost of a decoded payload beyond its own bytes
# A consumer of thousands of quiet topics needs a tiny slice of each, and those lie side by side. So
# while many channels are being read, such slices are fetched in pages that their readers share.
MANY_CHANNELS = 64
TINY_SLICE_BYTES, PAGE_BYTES = 4 << 10, 32 << 10
_BLANK = Slice(0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0)

# A range of bytes: the slice or page, and the start and length within it.
_Range = tuple[Slice, int, int]


class Block(Struct, frozen=True):
    """The entries of one stored block, from the first wanted one on.

    Attributes:
        entries: empty if the archive has nothing that is wanted.
        offset_before: the end of the last entry that was passed over, or 0 if there is none.
    """

    entries: Sequence[Entry]
    offset_before: int


@dataclass(slots=True)
class _Load:
    """One request, which all streams that need its range share."""

    task: asyncio.Task[Scattered]
    users: int = 0
    is_missed: bool = False  # somebody needed it before it had arrived
    is_reported: bool = False  # somebody got its error, so the next reader tries again


@dataclass(slots=True, eq=False, kw_only=True)
class _Stream:
    """What one reader has read last, and what is being read ahead for it."""

    vcid: int
    wanted: Wanted
    used_ms: float = 0.0
    is_busy: bool = False
    admit: Callable[[int], bool] | None = None
    until: Wanted | None = None
    stored_max_bytes: int = 0
    window: int = 0  # the number of requests to read ahead, if they have the full width
    planned_window: int = 0  # what it was when ``ranges`` were chosen
    read_bytes: int = 0
    ranges: list[_Range] = field(default_factory=list)
    rows: Rows | None = None
    block: BlockInfo | None = None  # the block that ``entries`` belong to
    entries: Sequence[Entry] = ()
    decoded_bytes: int = 0

    def leads_to(self, wanted: Wanted) -> bool:
        """Return whether this stream's block holds ``wanted``, or ends right before it."""
        if wanted == self.wanted or self.block is None:
            return wanted == self.wanted
        first = self.entries[0]
        return (
            first.offset <= wanted.offset <= self.block.end_offset
            or first.seq <= wanted.seq <= self.block.end_seq
        )

    def end_in(self, slices: Sequence[Slice]) -> tuple[int, int]:
        """Return the number of the slice, and the byte in it, at which reading ahead ends."""
        if self.until is None or (number := self.until.first_in(slices)) == len(slices):
            return len(slices), 0
        if self.rows is None or self.rows.of != slices[number]:
            # Only its index can tell how much more of it is needed.
            return number, slices[number].index_bytes
        return number, self.rows.needed_bytes(self.until)

    def stays_in_range(self, of: Slice, start: int, end: int) -> bool:
        """Return whether these bytes of a slice need no change to its ranges."""
        if not self.ranges or self.window != self.planned_window:
            return False
        held, begin, length = self.ranges[0]
        return held is of and begin <= start and end <= begin + length


class _NotYet(Exception):
    """The bytes have not arrived, and the caller does not want to wait or has no memory."""


class Slices:
    """Serves the blocks of all channels of one leader, on one event loop. Close it after use.

    Args:
        prove: confirms that the leader still owns the log, or raises Refused.
        on_corrupt: is told of each damaged or missing slice that a reader meets.

    Attributes:
        size_bytes: the memory of all streams and indexes, which counts against the node's budget.
        read_bytes: by vcid, the size of the blocks that were read for its consumers.
    """

    def __init__(
        self,
        store: ArchiveStore,
        fold: Fold,
        runtime: Runtime,
        budget: TailBudget,
        prove: Callable[[], Awaitable[None]],
        on_corrupt: Callable[[Corrupt], None],
        scheduler: Scheduler,
    ) -> None:
        self.size_bytes = 0
        self.read_bytes: Counter[int] = Counter()
        self._store = store
        self._fold = fold
        self._runtime = runtime
        self._budget = budget
        self._scheduler = scheduler
        self._prove = prove
        self._on_corrupt = on_corrupt
        self._number = budget.join(self)
        self._streams: dict[_Stream, None] = {}  # least recently used first
        self._by_vcid: dict[int, list[_Stream]] = {}
        self._reading_ahead: set[_Stream] = set()  # these share the memory
        self._indexes = IndexCache(self._account_indexes)
        self._loads: dict[_Range, _Load] = {}
        self._scope = Scope(runtime)
        self._large_blocks, self._large_payloads = SharedLists[Entry](), SharedLists[bytes]()
        self._large_stored = WeakValueDictionary[tuple[Slice, int], StoredPayloads]()
        fitting = max(FEWEST_REQUESTS, budget.memory.limit_bytes // BUDGET_PER_REQUEST_BYTES)
        self._most_requests = min(REQUESTS, fitting)
        self._turns = asyncio.Semaphore(self._most_requests)
        self._is_closed = False

    async def block(self, vcid: int, wanted: Wanted) -> Block:
        """Return the first block of a channel's archive that holds something wanted.

        The result matches the fold as it is on return. The channel's start may have risen meanwhile,
        so the caller must check that before it takes a missing message for a gap [C32].

        Raises: Corrupt, Unavailable; Refused if the leader was replaced; InvalidRequest if the
            format is newer.
        """
        block = await self.try_block(vcid, wanted)
        assert block is not None
        return block

    async def close(self) -> None:
        """Cancel all requests and drop all streams."""
        self._is_closed = True
        for stream in list(self._streams):
            self._drop(stream)
        self._indexes.shrink_to(0)
        self._budget.closed(self._number)
        await self._scope.clear()

    def evict(self, excess_bytes: int) -> int:
        """Drop the least recently used streams, then indexes, and return the number of bytes freed."""
        before = self.size_bytes
        for stream in list(self._streams):
            if before - self.size_bytes >= excess_bytes:
                break
            if not stream.is_busy:
                self._drop(stream)
        excess_bytes -= before - self.size_bytes
        self._indexes.shrink_to(self._indexes.size_bytes - excess_bytes)
        return before - self.size_bytes

    # --- finding the block ---

    async def try_block(
        self, vcid: int, wanted: Wanted, *, waits: bool = True,
        admit: Callable[[int], bool] | None = None, until: Wanted | None = None,
        stored_max_bytes: int = 0,
    ) -> Block | None:  # fmt: skip
        """Do the same as ``block``, or return None if the caller cannot take the block now.

        Args:
            waits: whether to wait for the store. Otherwise the read is only started.
            admit: is asked with the size of a large block whether there is memory for it.
            until: the first block that reaches this is the last one that the caller will read.
            stored_max_bytes: see ``decoding_block``. Any caller may get such payloads.
        """
        self._check_open()
        stream = self._stream_for(vcid, wanted, waits=waits)
        if stream is None:
            return None
        stream.is_busy, stream.admit, stream.until = True, admit, until
        stream.stored_max_bytes = stored_max_bytes
        try:
            return await self._search(stream, waits=waits)
        except _NotYet:
            return None
        except BaseException as error:
            self._drop(stream)
            if is_damage(error):
                self._on_corrupt(error)
            raise
        finally:
            stream.is_busy, stream.admit = False, None
            if not self._is_closed:
                # The budget could not evict this stream while it was busy.
                self._budget.grew(0)

    async def _search(self, stream: _Stream, *, waits: bool) -> Block:
        missing: tuple[Slice, NotFound] | None = None
        while True:
            self._check_open()
            slices = self._fold.archives.of(stream.vcid).slices
            number = stream.wanted.first_in(slices)
            offset_before = slices[number - 1].end_offset if number else 0
            if number == len(slices):
                self._drop(stream)
                return Block((), offset_before)
            if missing is not None and missing[0] == slices[number]:
                where = self._store.where(slices[number])
                # A slice with links needs several objects, and only the store's error says which.
                cause = f" a file ({missing[1]})" if slices[number].links else ""
                text = f"{where} is missing{cause}: restore the object from a backup"
                raise Corrupt(text, where=where) from missing[1]
            try:
                block = await self._read(stream, slices, number, waits=waits)
            except NotFound as error:
                self._hold(stream, [])
                if slices[number] in self._fold.archives.of(stream.vcid).slices:
                    await self._prove()
                    missing = slices[number], error
                continue
            # If only other slices have changed, the next turn finds the block without waiting.
            if block is not None and self._fold.archives.of(stream.vcid).slices is slices:
                return Block(block.entries, max(offset_before, block.offset_before))

    async def _read(
        self, stream: _Stream, slices: Sequence[Slice], number: int, *, waits: bool
    ) -> Block | None:
        """Read the wanted block of a slice. If a search by time finds none, move on and return None."""
        of, wanted, rows = slices[number], stream.wanted, stream.rows
        if rows is None or rows.of != of or not rows.answer(wanted):
            rows = stream.rows = await self._rows(stream, slices, number, waits=waits)
        at = wanted.first_in(rows.blocks)
        if at == len(rows.blocks):
            stream.wanted = structs.replace(wanted, offset=of.end_offset)
            return None
        info, previous = rows.blocks[at], rows.blocks[at - 1] if at else rows.before
        if info.raw_bytes > USUAL_BLOCK_BYTES and stream.admit and not stream.admit(info.raw_bytes):
            raise _NotYet
        if stream.block is not info:
            if info.end_offset == slices[-1].end_offset:
                self._reading_ahead.discard(stream)
            elif stream.block is not None:
                self._reading_ahead.add(stream)
                stream.window = max(stream.window, FIRST_WINDOW)
            decode = partial(self._decode, stream, slices, number, info, waits=waits)
            is_shared = waits and info.raw_bytes >= LARGE_BYTES
            try:
                entries = await (
                    self._large_blocks.get((of, info.at), decode) if is_shared else decode()
                )
            except StaleMetadata:
                raise
            except Corrupt as error:
                lost = of.first_offset if previous is None else previous.end_offset
                text = f"{error}, so offsets {lost} to {info.end_offset - 1} cannot be read"
                raise Corrupt(text, where=error.where) from error
            self._check_open()
            self.read_bytes[stream.vcid] += info.raw_bytes
            stream.read_bytes += info.size_bytes
            size_bytes = info.raw_bytes + ROW_BYTES * len(rows.blocks)
            size_bytes += MESSAGE_OVERHEAD_BYTES * sum(
                2 + len(entry.payloads) + len(entry.properties) for entry in entries
            )
            stream.block, stream.entries = info, entries
            by_bytes, stream.decoded_bytes = size_bytes - stream.decoded_bytes, size_bytes
            self._account(by_bytes)
        first = wanted.first_in(stream.entries)
        if first == len(stream.entries):
            stream.wanted = structs.replace(wanted, offset=info.end_offset)
            return None
        before = stream.entries[first - 1] if first else previous
        return Block(stream.entries[first:], 0 if before is None else before.end_offset)

    async def _rows(
        self, stream: _Stream, slices: Sequence[Slice], number: int, *, waits: bool
    ) -> Rows:
        """Return the rows of a slice's index that the stream needs next."""
        of = slices[number]
        data: Buffer | None = self._indexes.get(of)
        if data is None:
            # The index shares a request with the first block, if that is the one that is wanted.
            if stream.wanted.is_at_start_of(of) or of.size_bytes <= CHUNK_BYTES:
                data = await self._bytes(stream, slices, number, 0, of.index_bytes, waits=waits)
            else:
                needed = of, 0, of.index_bytes
                ahead = stream.ranges if stream.rows and stream.rows.of == of else []
                self._hold(stream, [needed, *(span for span in ahead if span != needed)])
                data = joined((await self._arrived(stream, needed, waits=waits)).parts)
        index = decode_index(data, of, where=self._store.where(of))
        rows = rows_for(stream.wanted, of, index, stream.until)
        if len(rows.blocks) < len(index):
            self._indexes.put(of, bytes(data), self._limit_bytes // INDEX_SHARE)
        return rows

    async def _decode(
        self, stream: _Stream, slices: Sequence[Slice], number: int, info: BlockInfo, *, waits: bool
    ) -> list[Entry]:
        of = slices[number]
        start = of.index_bytes + info.at
        data = await self._bytes(stream, slices, number, start, info.size_bytes, waits=waits)
        steps = decoding_block(data, info, self._store.where(of), stream.stored_max_bytes)
        entries = await WorkBudget(self._scheduler, Kind.CATCH_UP).run(steps)
        if info.raw_bytes >= LARGE_BYTES:
            # A large entry ends its block. Slow readers hold its payloads longer than the block.
            last, key = entries[-1], (of, info.at)
            if isinstance(last.payloads, StoredPayloads):
                last.payloads = self._large_stored.setdefault(key, last.payloads)
            else:
                last.payloads = self._large_payloads.adopt(key, last.payloads)
        return entries

    # --- requests ---

    async def _bytes(
        self,
        stream: _Stream,
        slices: Sequence[Slice],
        number: int,
        start: int,
        length: int,
        *,
        waits: bool,
    ) -> Buffer:
        """Return bytes of a slice, and request the chunks that follow them."""
        of, end, needed, parts = slices[number], start + length, 1, list[Buffer]()
        if not stream.stays_in_range(of, start, end):
            needed = self._plan(stream, slices, number, start, end)
        for span in stream.ranges[:needed]:
            data = await self._arrived(stream, span, waits=waits)
            # A page may begin before the slice.
            begin = span[0].at + span[1] - of.at
            parts += data.cut(start - begin, end - begin)
            start = begin + len(data)
        return parts[0] if len(parts) == 1 else b"".join(parts)

    def _plan(
        self, stream: _Stream, slices: Sequence[Slice], number: int, start: int, end: int
    ) -> int:
        """Hold the ranges with these bytes of a slice, and return how many. Also hold the window."""
        share = self._limit_bytes // CHUNK_BYTES // max(1, len(self._reading_ahead))
        widest = WIDTHS[0] if len(self._reading_ahead) > 1 else LONE_WIDTH
        widest = max(1, min(widest, share // REQUESTS_IN_A_SHARE))
        # The block that is being read may lie in two ranges.
        spare_chunks: float = min(AHEAD_CHUNKS, share - 2 * widest)
        spare_window: float = stream.window
        most = max(WIDEST_WINDOW, self._most_requests // max(1, len(self._reading_ahead)))
        width = max(1, min(widest, stream.read_bytes // CHUNK_BYTES))
        ranges, needed = list[_Range](), 0
        limit = max(stream.end_in(slices), (number, end))
        for span in self._ranges_from(slices, number, start, width, limit):
            if start < end:
                needed, start = needed + 1, span[1] + span[2]
            else:
                # A slice of at least half a chunk may never be joined. Several such slices then take
                # the position of one wide request, so that as many bytes are in flight.
                is_unjoined = CHUNK_BYTES // 2 <= span[0].size_bytes < width * CHUNK_BYTES
                chunks = span[2] / CHUNK_BYTES if is_unjoined else max(1, span[2] // CHUNK_BYTES)
                spare_chunks -= chunks
                if spare_chunks < 0 or spare_window <= 0 or len(ranges) - needed == most:
                    break
                spare_window -= chunks / width if is_unjoined else 1
            ranges.append(self._page_or_chunk(span))
        self._hold(stream, ranges, needed)
        stream.planned_window = stream.window
        return needed

    def _ranges_from(
        self, slices: Sequence[Slice], number: int, start: int, width: int, limit: tuple[int, int]
    ) -> Iterator[_Range]:
        """Yield ranges from this byte of a slice up to the limit's slice and byte. They may overlap."""
        for at in range(number, len(slices)):
            while start < slices[at].size_bytes:
                if (at, start) >= limit:
                    return
                yield (span := self._range_with(slices[at], start, width))
                start = span[1] + span[2]
            start = 0

    def _range_with(self, of: Slice, at: int, width: int) -> _Range:
        """Return a requested range with this byte, or else a new one of up to ``width`` chunks."""
        new = []
        for chunks in WIDTHS:
            if (span := _aligned_range(of, at, chunks)) in self._loads:
                return span
            if chunks <= width and at - span[1] < CHUNK_BYTES:
                new.append(span)
        return new[0]

    def _page_or_chunk(self, chunk: _Range) -> _Range:
        """Return the page that holds a tiny slice if that is likely to save requests."""
        of, _, length = chunk
        stored = self._fold.archive_objects.get(of.token)
        is_tiny = length == of.size_bytes <= TINY_SLICE_BYTES and of.links is None
        if not is_tiny or stored is None or chunk in self._loads:
            return chunk
        # Pages overlap, so that each holds the whole of every tiny slice that begins in it.
        at = of.at - of.at % PAGE_BYTES
        size_bytes = min(PAGE_BYTES + TINY_SLICE_BYTES, stored.size_bytes - at)
        page = structs.replace(_BLANK, token=of.token, at=at, size_bytes=size_bytes), 0, size_bytes
        is_useful = len(self._by_vcid) > MANY_CHANNELS and 2 * self.size_bytes < self._limit_bytes
        return page if is_useful or page in self._loads else chunk

    async def _arrived(self, stream: _Stream, wanted: _Range, *, waits: bool) -> Scattered:
        """Return a range that the stream holds. Having to wait for it doubles the window."""
        load = self._loads[wanted]
        if load.is_reported:
            load.task, load.is_reported = self._request(wanted), False
        task = load.task
        if not task.done():
            if not load.is_missed:
                load.is_missed = True
                stream.window = min(2 * stream.window, WIDEST_WINDOW)
            if not waits:
                raise _NotYet
            with suppress(TaskStopped, WoodpeckerError):
                await result_of(task)
        self._check_open()
        load.is_reported = load.task is task and task.exception() is not None
        return task.result()

    def _hold(self, stream: _Stream, ranges: list[_Range], needed: int = 1) -> None:
        """Make a stream hold these ranges. Those after the first ``needed`` only if there is room."""
        if ranges == stream.ranges:
            return
        by_bytes, held = 0, list[_Range]()
        for span in ranges:
            load = self._loads.get(span)
            if load is None:
                if len(held) >= needed and not self._has_room(by_bytes):
                    break
                load = self._loads[span] = _Load(self._request(span))
                by_bytes += span[2]
            load.users += 1
            held.append(span)
        for span in stream.ranges:
            load = self._loads[span]
            load.users -= 1
            if not load.users:
                # The request is not cancelled, because that would close its connection.
                del self._loads[span]
                by_bytes -= span[2]
        stream.ranges = held
        self._account(by_bytes)

    def _request(self, wanted: _Range) -> asyncio.Task[Scattered]:
        async def read() -> Scattered:
            async with self._turns:
                return Scattered(await self._store.read_parts(*wanted))

        task = self._scope.task(read(), "read a slice")
        task.add_done_callback(mark_error_seen)  # nobody may ever need a range that was read ahead
        return task

    # --- streams and their memory ---

    def _stream_for(self, vcid: int, wanted: Wanted, *, waits: bool) -> _Stream | None:
        """Find or begin a stream. Return None if there is no room and the caller need not read."""
        now_ms = self._runtime.monotonic_ms()
        own = self._by_vcid.get(vcid, ())
        stream = next(
            (other for other in own if not other.is_busy and other.leads_to(wanted)), None
        )
        if stream is not None:
            del self._streams[stream]
        self._drop_unused_since(now_ms - FORGET_MS)
        if stream is None:
            if self.size_bytes >= self._limit_bytes:
                self._drop_unused_since(now_ms - IDLE_MS)
            if not waits and not self._has_room(0):
                return None
            if len(own) >= MOST_STREAMS and (idle := [other for other in own if not other.is_busy]):
                self._drop(min(idle, key=lambda other: other.used_ms))
            stream = _Stream(vcid=vcid, wanted=wanted)
            self._by_vcid.setdefault(vcid, []).append(stream)
        self._streams[stream] = None
        stream.wanted, stream.used_ms = wanted, now_ms
        return stream

    def _drop_unused_since(self, since_ms: float) -> None:
        while self._streams:
            oldest = next(iter(self._streams))
            if oldest.is_busy or oldest.used_ms > since_ms:
                return
            self._drop(oldest)

    def _drop(self, stream: _Stream) -> None:
        if stream not in self._streams:
            return
        del self._streams[stream]
        self._reading_ahead.discard(stream)
        own = self._by_vcid[stream.vcid]
        own.remove(stream)
        if not own:
            del self._by_vcid[stream.vcid]
        by_bytes, stream.decoded_bytes = -stream.decoded_bytes, 0
        self._account(by_bytes)
        self._hold(stream, [])

    @property
    def _limit_bytes(self) -> int:
        return self._budget.room_bytes // BUDGET_SHARE

    def _has_room(self, more_bytes: int) -> bool:
        return (
            self.size_bytes + more_bytes < self._limit_bytes
            and len(self._scope) < self._most_requests
        )

    def _account(self, by_bytes: int) -> None:
        self.size_bytes += by_bytes
        if by_bytes > 0:
            self._budget.grew(by_bytes)
        elif by_bytes:
            self._budget.freed(-by_bytes, is_evicted=False)

    def _account_indexes(self, by_bytes: int) -> None:
        self._budget.show_indexes(by_bytes)
        self._account(by_bytes)

    def _check_open(self) -> None:
        if self._is_closed:
            raise Unavailable("this leader has stopped reading its archive")


def _aligned_range(of: Slice, at: int, chunks: int) -> _Range:
    """Return the range with this byte, if the slice is cut into ranges of so many chunks."""
    length = chunks * CHUNK_BYTES
    # A rest of less than a chunk is not worth a request of its own after a wide one.
    last = max(0, of.size_bytes - (CHUNK_BYTES if chunks > 1 else 1)) // length * length
    return (of, last, of.size_bytes - last) if at >= last else (of, at - at % length, length)
