"""Moves a reader through a log while its segments are rolled, sealed or trimmed.

``log/rules/reading.py`` decides which blocks continue the chain.
"""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator

from woodpecker.base.runtime.prefetch import closing
from woodpecker.errors import Corrupt, NotFound, Unavailable, WoodpeckerError
from woodpecker.log.environment import Environment
from woodpecker.log.formats.block import Block
from woodpecker.log.read.batch import Batch
from woodpecker.log.read.reader_start import Range, resolve_range
from woodpecker.log.read.reader_wait import TailWait
from woodpecker.log.read.retry_budget import PATIENCE_MS, Patience, RetryBudget, Stall, Waiting
from woodpecker.log.rules.ids import Kind, State
from woodpecker.log.rules.manifest import Manifest, Segment
from woodpecker.log.rules.reading import (
    EndSpot,
    Fit,
    ReaderPosition,
    Spot,
    check_position,
    enter,
    fit,
    is_finished,
    is_read_through,
)
from woodpecker.log.rules.staleness import is_damage
from woodpecker.log.segments.base import BlockSource
from woodpecker.log.segments.read_ahead import ReadAhead, ReadsAhead
from woodpecker.log.stores import written_ahead
from woodpecker.log.upkeep.kept import current_manifest
from woodpecker.observability.base import SILENT
from woodpecker.observability.names import Counter, Event, Gauge

# How many times in a row the blocks named by an unchanged manifest may be missing.
MAX_LOST = 5
UNSEEN = "the journals or stores that respond do not show those entries"


class Walk:
    """Reads a range of a log, segment by segment. Only one task may use it at a time.

    It holds a position in the chain and a copy of the manifest. It reads the segments in that copy
    until a source is exhausted or has lost its blocks. It then reloads the manifest and continues
    from its position.

    Attributes:
        asked: unless it is None, the tail is polled only while this event is set.
    """

    def __init__(
        self,
        env: Environment,
        name: str,
        log_id: str,
        start: Spot,
        end: EndSpot | None,
        *,
        follow: bool,
        max_pause_ms: int,
        patience: Patience | None = None,
    ) -> None:
        self.asked: asyncio.Event | None = None
        self._env = env
        self._name = name
        self._log_id = log_id
        self._start = start
        self._end = end
        self._follow = follow
        bound_ms = None if follow else PATIENCE_MS
        self._retries = RetryBudget(env.runtime, f"log {name!r}", bound_ms)
        self._waiting = Waiting(env.runtime, f"log {name!r}", bound_ms)
        self._stall = Stall(env.runtime, f"log {name!r}", patience)
        self._wait = TailWait(env, name, log_id, max_pause_ms)
        self._range = Range(start=0, end_seq=None, end_us=None)
        self._start_us = 0  # entries before this time are skipped
        self._position = ReaderPosition(seq=0)
        self._is_done = False
        self._opened: tuple[Segment, BlockSource] | None = None
        self._reading: Segment | None = None  # in this pass over the manifest
        self._ahead = ReadAhead(env.runtime)
        self._version: str | None = None
        self._lost = 0

    async def batches(self) -> AsyncGenerator[Batch]:
        """Yield all batches of the range, in order."""
        readers, share = self._env.levels.of(Gauge.OPEN_READERS), lambda: 1
        readers.add(share)
        try:
            await self._begin()
            while not self._is_done:
                manifest = await self._look()
                if manifest is None:
                    continue
                try:
                    async with closing(self._through(manifest)) as batches:
                        async for batch in batches:
                            yield batch
                except NotFound as error:
                    await self._handle_missing_blocks(manifest, error)
                except Unavailable as error:
                    if self._stall.has_given_up:
                        raise
                    await self._back_off(error)
        except Corrupt as error:
            if is_damage(error):
                self._env.observer.event(Event.CORRUPT, log=self._name, where=error.where)
            raise
        finally:
            readers.remove(share)
            await self._wait.close()
            await self._close_source()

    async def _begin(self) -> None:
        self._range = await resolve_range(
            self._env, self._name, self._log_id,
            start=self._start, end=self._end, follow=self._follow,
        )  # fmt: skip
        self._position = ReaderPosition(seq=self._range.start)
        self._start_us = self._range.start_us
        end_seq = self._range.end_seq
        self._is_done = end_seq is not None and self._range.start >= end_seq
        self._waiting.progress()

    async def _look(self) -> Manifest | None:
        """Read the manifest and validate the position. Return None if the store is unreachable."""
        self._reading = None
        self._wait.before_look()
        try:
            manifest, version = await self._env.catalog.look(self._name, log_id=self._log_id)
        except Unavailable as error:
            await self._back_off(error)
            return None
        if version != self._version:
            self._lost = 0
        self._version = version
        await self._wait.looked(version)
        check_position(self._position, manifest)
        return manifest

    async def _back_off(self, error: Unavailable) -> None:
        """Pause after a failure, or give up. The reason depends on where the reader was."""
        segment, seq = self._reading, self._position.seq
        if segment is None or segment.sealed is not None or segment.kind is Kind.OBJECT:
            self._stall.failed(seq, f"its store fails: {error}", is_outage=True)
        elif segment.kind is Kind.QUORUM:
            self._stall.failed(seq, f"its journals do not respond: {error}", is_outage=False)
        else:
            self._stall.failed(seq, f"its buffer is out of reach: {error}", is_outage=False)
        await self._retries.back_off(error)

    async def _through(self, manifest: Manifest) -> AsyncIterator[Batch]:
        """Yield batches from the current position until the manifest must be read again."""
        segments = self._env.segments(manifest, from_seq=self._position.seq)
        async with closing(segments):
            async for segment in segments:
                position = enter(self._position, segment, manifest)
                if position is None:
                    continue
                self._position, self._reading = position, segment
                async with closing(self._segment(manifest, segment)) as batches:
                    async for batch in batches:
                        yield batch
                self._reading = None
                if self._is_done or segment.end is None:
                    return
        self._is_done = is_finished(self._position, manifest)
        if not self._is_done:
            await self._wait_for(None)

    async def _segment(self, manifest: Manifest, segment: Segment) -> AsyncIterator[Batch]:
        """Yield the batches of one segment. An open one is followed until a reload is needed."""
        source = await self._source(manifest, segment)
        while True:
            if not self._wait.has_nothing_new(source):
                async with closing(self._blocks(source, segment)) as blocks:
                    async for block in blocks:
                        batch = self._take(block, segment)
                        if batch is not None:
                            yield batch
                        if self._is_done:
                            return
            if segment.end is None:
                if await self._wait_for(source):
                    return
            elif is_read_through(self._position, segment):
                return
            else:
                raise NotFound(
                    f"log {self._name!r}: segment {segment.id} is shorter than the manifest says"
                )

    async def _blocks(self, source: BlockSource, segment: Segment) -> AsyncIterator[Block]:
        """Yield the blocks that continue the chain from the current position."""
        for back in (0, 1):
            # If the chain breaks, retry from one seq earlier. A known block must be there, and the
            # wanted one follows it.
            seq = max(segment.base_seq, self._position.seq - back)
            fits = Fit.SKIP
            async with closing(source.blocks(seq)) as blocks:
                async for block in blocks:
                    header = block.header
                    fits = fit(
                        self._position,
                        base_seq=header.base_seq,
                        count=header.count,
                        prev_digest=header.prev_digest,
                        digest=header.digest,
                    )
                    if fits is Fit.TAKE:
                        yield block
                    elif fits is Fit.BREAK:
                        break
            if fits is not Fit.BREAK:
                return
        raise self._broken(segment)

    def _take(self, block: Block, segment: Segment) -> Batch | None:
        """Advance past ``block`` and return the part of it that is in the range, if any."""
        header, position = block.header, self._position
        if header.number == 0 and header.prev_digest.hex() != segment.prev_digest:
            raise self._broken(segment)
        begin, end = position.seq - header.base_seq, block.count
        if self._start_us:
            begin = max(begin, block.index_at(self._start_us))
            # Timestamps never decrease, so the filter can be dropped after the first match.
            self._start_us = 0 if begin < block.count else self._start_us
        end_seq, end_us = self._range.end_seq, self._range.end_us
        if end_seq is not None and header.end_seq >= end_seq:
            end = end_seq - header.base_seq
            self._is_done = True
        if end_us is not None and block.count and block.last_timestamp_us >= end_us:
            end = min(end, block.index_at(end_us))
            self._is_done = True
        self._position = ReaderPosition(
            seq=header.end_seq, digest=header.digest, segment_id=segment.id
        )
        self._retries.success()
        self._waiting.progress()
        self._stall.progress()
        self._lost = 0
        if end <= begin:
            return None
        batch = Batch(block, begin, end)
        if self._env.observer is not SILENT:
            self._env.observer.count(Counter.READ_ENTRIES, len(batch))
            self._env.observer.count(Counter.READ_BYTES, batch.payload_bytes)
        return batch

    async def _wait_for(self, source: BlockSource | None) -> bool:
        """Wait at the tail. Returns: whether the manifest must be read again."""
        self._waiting.check(self._position.seq)
        self._stall.failed(self._position.seq, UNSEEN, is_outage=False)
        self._retries.success()
        if self.asked is not None and self._follow:
            await self.asked.wait()
        return await self._wait.wait(source, self._position.seq)

    async def _handle_missing_blocks(self, manifest: Manifest, error: NotFound) -> None:
        """Handle missing blocks, which usually mean that the manifest has changed or soon will.

        Raises:
            Corrupt: the manifest stays unchanged, and the blocks belong to a closed segment.
        """
        await self._close_source()
        self._lost += 1
        if self._lost == 1:
            return  # probably sealed or trimmed meanwhile, so reload the manifest at once
        is_open = manifest.open_segment is not None
        if is_open and manifest.segments[-1].id == self._position.segment_id:
            await self._wait_for(None)  # a take-over is in progress or was interrupted
        elif self._lost > MAX_LOST:
            await current_manifest(self._env, manifest)  # raises if the metadata is old
            raise Corrupt(f"{error}; the metadata still names it", where=self._name) from error
        else:
            await self._retries.back_off(error)

    async def _source(self, manifest: Manifest, segment: Segment) -> BlockSource:
        if self._opened is not None and self._opened[0] == segment:
            return self._opened[1]
        await self._close_source()
        shown = segment
        if self._lost and segment.state is State.CLOSED:
            shown = await written_ahead(self._env, manifest, segment) or segment
        source = self._env.source(manifest, shown)
        if isinstance(source, ReadsAhead):
            source.ahead = self._ahead
        self._opened = segment, source
        return source

    async def _close_source(self) -> None:
        opened, self._opened = self._opened, None
        if opened is not None:
            await opened[1].close()

    def _broken(self, segment: Segment) -> WoodpeckerError:
        return Corrupt(
            f"log {self._name!r}: segment {segment.id} does not continue what was read up to seq "
            f"{self._position.seq}",
            where=f"{self._name} segment {segment.id}",
        )
