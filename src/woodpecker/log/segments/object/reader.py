"""Reads an OPEN or CLOSED ``object`` segment, of which only the contiguous prefix is valid.

An end mark or a missing block proves nothing by itself. Reading stops there, and the caller checks
the manifest. In the writer's own process, the newest blocks come from memory (``tail.py``).
"""

import asyncio
import math
from collections.abc import AsyncIterator, Callable
from functools import partial

from woodpecker.base.runtime.prefetch import PrefetchLoad, closing, in_order
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scope import Scope
from woodpecker.errors import Corrupt, NotFound
from woodpecker.log.formats import endmark, keys
from woodpecker.log.formats.block import HEADER_BYTES, Block, BlockHeader, parse_header
from woodpecker.log.segments.base import Next, SegmentRef
from woodpecker.log.segments.object.gaps import check_gap
from woodpecker.log.segments.object.tail import ObjectTail
from woodpecker.log.segments.read_ahead import ReadsAhead
from woodpecker.log.storage.base import ObjectStore

USUAL_BLOCK_BYTES = 4 << 20  # the cut size; a listing would tell the true one
# A slow log has thousands of small blocks until its segment is sealed. So many of them take no more
# memory than the usual window of full blocks.
SMALL_BLOCK_BYTES, SMALL_BLOCKS_AT_ONCE = 512 << 10, 64
POLL_MS = 20.0
MAX_PROBES_AT_ONCE = 32
MAX_PROBES_BEFORE_LISTING = 62


class ObjectSource(ReadsAhead):
    """BlockSource over numbered block objects."""

    def __init__(
        self,
        objects: ObjectStore,
        runtime: Runtime,
        ref: SegmentRef,
        find_tail: Callable[[], ObjectTail | None],
    ) -> None:
        super().__init__(runtime)
        self._objects = objects
        self._runtime = runtime
        self._ref = ref
        self._find_tail = find_tail
        self._last_tail: ObjectTail | None = None
        self._end = ref.segment.end
        self._next = 0  # the block number at which the last read stopped
        self._next_seq = ref.segment.base_seq
        self._seen = 0  # blocks that ``visible_end`` has counted already

    @property
    def _tail(self) -> ObjectTail | None:
        """The tail, while a writer of this process writes the segment."""
        if self._last_tail is None:  # perhaps our writer has opened the segment only just now
            self._last_tail = self._find_tail()
        tail = self._last_tail
        return tail if tail is not None and not tail.is_closed else None

    async def blocks(self, seq: int) -> AsyncIterator[Block]:
        """Yield the visible blocks from the one that holds ``seq``."""
        first = await self._locate(seq)
        count = await self._count(first)
        if self._end is not None and self._ref.segment.bytes < count * SMALL_BLOCK_BYTES // 2:
            async with closing(self._small_blocks(first, count)) as small:
                async for block in small:
                    # The usual way takes over at a block that is large, and reports one that is gone.
                    if block is None:
                        break
                    self._next, self._next_seq = block.header.number + 1, block.header.end_seq
                    first += 1
                    yield block
        loads = (
            PrefetchLoad(size_bytes=USUAL_BLOCK_BYTES, start=partial(self._fetch, number))
            for number in range(first, count)
        )
        fetched = self.ahead.in_order(loads, _raw_bytes)
        async with closing(fetched):
            async for block in fetched:
                if block is None:
                    if self._end is not None:
                        raise NotFound(f"{self._where()}: a block of the closed segment is gone")
                    return
                self._next, self._next_seq = block.header.number + 1, block.header.end_seq
                yield block

    def _small_blocks(self, first: int, count: int) -> AsyncIterator[Block | None]:
        """Fetch many blocks at once, each only if it is small."""
        loads = (
            PrefetchLoad(size_bytes=0, start=partial(self._fetch, number, SMALL_BLOCK_BYTES))
            for number in range(first, count)
        )
        return in_order(self._runtime, loads, max_loads=SMALL_BLOCKS_AT_ONCE, max_bytes=0)

    async def check_rest(self) -> None:
        """Check that the end E is followed by a mark or, after a salvage, by any other object.

        In an open segment, check that reading has not stopped at a block that was lost.
        """
        if self._end is None:
            await self._check_gap()
            return
        key = self._key(self._end.block + 1)
        where = f"{self._objects.url}/{key}"
        try:
            data, info = await self._objects.get(key)
        except NotFound as error:
            raise Corrupt(
                f"{where}: the end mark is missing: a paused writer could resume and write here",
                where=where,
            ) from error
        if endmark.is_mark_size(info.size):
            mark = endmark.parse(data, where=where)
            if (mark.log_id, mark.segment_id) != (self._ref.log_id, self._ref.segment.id):
                raise Corrupt(f"{where}: the end mark of another segment is here", where=where)

    async def _check_gap(self) -> None:
        prefix, last = keys.segment_prefix(self._ref.log_id, self._ref.segment.id), -1
        async for page in self._objects.list(prefix, start_after=self._key(self._next)):
            for info in page:
                if not endmark.is_mark_size(info.size):
                    last = keys.parse_block(info.key)[2]
        await check_gap(
            self._objects, self._ref, count=self._next, end_seq=self._next_seq, last_listed=last
        )

    async def visible_end(self) -> int:
        """Return the seq after the last visible entry."""
        if self._end is not None:
            return self._end.seq
        tail = self._tail
        if tail is not None:
            return tail.end_seq
        count = self._seen = await self._count(max(self._next, self._seen))
        if count == 0:
            return self._ref.segment.base_seq
        header = await self._header(count - 1)
        return header.end_seq if header is not None else self._next_seq

    @property
    def must_be_polled(self) -> bool:
        """Whether the segment's writer is in another process, or gone."""
        return self._tail is None

    async def poll(self) -> Next:
        """Ask the bucket for the next key."""
        info = await self._objects.head(self._key(max(self._next, self._seen)))
        if info is None:
            return Next.NOTHING
        return Next.END_MARK if endmark.is_mark_size(info.size) else Next.BLOCK

    async def wait_visible(self, seq: int, timeout_ms: int) -> None:
        """Wait for a writer in this process, or else poll once. Followers call ``poll`` instead."""
        tail = self._tail
        if tail is not None:
            await self._wait_tail(tail, seq, timeout_ms)
        elif await self.poll() is not Next.BLOCK:
            await self._runtime.sleep_ms(min(POLL_MS, timeout_ms))

    async def _wait_tail(self, tail: ObjectTail, seq: int, timeout_ms: float) -> None:
        if tail.count and tail.end_seq > seq:
            return
        try:
            async with asyncio.timeout(timeout_ms / 1000):
                await tail.moved()
        except TimeoutError:
            return

    async def seq_at(self, timestamp_us: int) -> int:
        """Find a timestamp by bisecting the blocks, and then searching inside the block."""
        # An end taken after the search could lie beyond entries that the search has not seen.
        end = await self.visible_end()
        low, high = 0, await self._count(0)
        while low < high:
            middle = (low + high) // 2
            block = await self._fetch(middle)
            if block is None:
                high = middle
            elif block.last_timestamp_us < timestamp_us:
                low = middle + 1
            else:
                high = middle
        block = await self._fetch(low)
        if block is None:
            return end
        for index in range(block.count):
            if block.timestamp_of(index) >= timestamp_us:
                return block.header.base_seq + index
        return block.header.end_seq

    async def close(self) -> None:
        """Nothing is held open."""

    # --- finding blocks ---

    async def _locate(self, seq: int) -> int:
        """Return the number of the block that holds ``seq``.

        A search skips empty blocks before it.
        """
        if seq == self._next_seq:
            return self._next
        if seq <= self._ref.segment.base_seq:
            return 0
        low, high = 0, await self._count(0)  # the last block whose base_seq is <= seq
        while high - low > 1:
            middle = (low + high) // 2
            header = await self._header(middle)
            if header is None or header.base_seq > seq:
                high = middle
            else:
                low = middle
        return low

    async def _count(self, known: int) -> int:
        """Count the blocks of the contiguous prefix, given that [0, known) exist."""
        if self._end is not None:
            return self._end.block + 1
        tail = self._tail
        if tail is not None:
            return tail.count
        # A follower asks by name, because some stores can only list a segment from its first key.
        if known:
            count = await self._count_by_name(known, known + MAX_PROBES_BEFORE_LISTING)
            if count < known + MAX_PROBES_BEFORE_LISTING:
                return count
            known = count
        # Some stores list new objects late, so the blocks may go on where the listing ends.
        return await self._count_by_name(await self._count_listed(known), math.inf)

    async def _count_by_name(self, count: int, limit: float) -> int:
        """Ask for the blocks from ``count`` on, in growing rounds, until one is missing or ``limit`` exist."""
        at_once = 2
        while count < limit:
            async with Scope(self._runtime) as scope:
                probes = [
                    scope.task(self._objects.head(self._key(number)), "probe")
                    for number in range(count, count + at_once)
                ]
                found = await asyncio.gather(*probes)
            for info in found:
                if info is None or endmark.is_mark_size(info.size):
                    return count
                count += 1
            at_once = min(2 * at_once, MAX_PROBES_AT_ONCE)
        return count

    async def _count_listed(self, count: int) -> int:
        prefix = keys.segment_prefix(self._ref.log_id, self._ref.segment.id)
        start_after = self._key(count - 1) if count else ""
        async for page in self._objects.list(prefix, start_after=start_after):
            for info in page:
                is_next = keys.parse_block(info.key)[2] == count
                if not is_next or endmark.is_mark_size(info.size):
                    return count
                count += 1
        return count

    async def _header(self, number: int) -> BlockHeader | None:
        try:
            data, info = await self._objects.get(self._key(number), start=0, length=HEADER_BYTES)
        except NotFound:
            return None
        if endmark.is_mark_size(info.size):
            return None
        return parse_header(data, where=f"{self._objects.url}/{self._key(number)}")

    async def _fetch(self, number: int, most_bytes: int | None = None) -> Block | None:
        """Return the verified block, or None for a mark, a hole or a block above ``most_bytes``."""
        tail = self._tail
        recent = None if tail is None else tail.recent(number)
        where = f"{self._objects.url}/{self._key(number)}"
        if recent is not None:
            return Block.parse(recent, where=where)
        try:
            data, info = await self._objects.get(self._key(number), length=most_bytes)
        except NotFound:
            return None
        if endmark.is_mark_size(info.size) or (most_bytes is not None and info.size > most_bytes):
            return None
        block = Block.parse(data, where=where)
        header, segment = block.header, self._ref.segment
        if (header.log_id, header.segment_id, header.epoch, header.number) != (
            self._ref.log_id,
            segment.id,
            segment.epoch,
            number,
        ):
            raise Corrupt(
                f"{where}: this block belongs to a different log, segment or position", where=where
            )
        return block

    def _key(self, number: int) -> str:
        return keys.block(self._ref.log_id, self._ref.segment.id, number)

    def _where(self) -> str:
        return f"{self._objects.url}: log {self._ref.log_id}, segment {self._ref.segment.id}"


def _raw_bytes(block: Block | None) -> int:
    return 0 if block is None else block.header.raw_body_bytes
