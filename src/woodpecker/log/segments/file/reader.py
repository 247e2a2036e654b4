"""Reads a local ``file`` segment: an OPEN one as far as it is published, a CLOSED one to its end E."""

import asyncio
import os
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from itertools import islice
from pathlib import Path

from woodpecker.base.runtime.pace import Pace
from woodpecker.base.runtime.threads import Lane
from woodpecker.errors import Closed, NotFound, Unavailable
from woodpecker.log.disk.direct_file import DataFile
from woodpecker.log.formats.block import Block, BlockHeader
from woodpecker.log.rules.file_rules import Position, padded
from woodpecker.log.rules.ids import State
from woodpecker.log.segments.base import SegmentRef
from woodpecker.log.segments.file.directory import BufferDirectory
from woodpecker.log.segments.file.index import Index
from woodpecker.log.segments.file.recovery import (
    end_after_reboot,
    first_position,
    identity_of,
    owner_of,
)
from woodpecker.log.segments.file.side import SideFile, SideFileOwner
from woodpecker.log.segments.file.wake import Wakes
from woodpecker.log.segments.file.walk import Bound, Walk

# Checking blocks holds the interpreter lock, so a step over many small ones would delay appends.
_BLOCKS_A_STEP = 32


class FileSource:
    """The ``BlockSource`` for a file.

    Files are opened on first use and stay open until ``close``.
    """

    def __init__(
        self, ref: SegmentRef, directory: BufferDirectory, index: Index, lane: Lane,
        wakes: Wakes, *, read_only: bool, timeout_s: float | None = None,
    ) -> None:  # fmt: skip
        self._ref = ref
        self._directory = directory
        self._index = index
        self._lane = lane
        self._wakes = wakes
        self._read_only = read_only
        self._timeout_s = timeout_s
        self._first = first_position(ref.segment)
        self._identity = identity_of(ref.log_id, ref.segment)
        self._file: DataFile | None = None
        self._side: SideFile | None = None
        # Found by a scan, if the file was written during another boot.
        self._end: Position | None = None
        self._resume: Position | None = None  # where the last iteration ended
        self._is_closed = False

    @property
    def _data_path(self) -> Path:
        return self._directory.data_path(self._ref.log_id, self._ref.segment)

    async def blocks(self, seq: int) -> AsyncIterator[Block]:
        position = await self._start(lambda: self._find(seq))
        expect_bytes = 0
        reading = self._read(position, expect_bytes)
        try:
            while True:
                found, position = await reading
                if not found:
                    self._resume = position
                    return
                expect_bytes = found[-1].header.size_bytes
                reading = self._read(
                    position, expect_bytes
                )  # prefetch while the caller handles these
                for block in found:
                    yield block
        finally:
            if not reading.cancel() and not reading.cancelled():
                reading.exception()  # keep asyncio from logging the error of an unused prefetch

    def _read(
        self, position: Position, expect_bytes: int
    ) -> asyncio.Future[tuple[list[Block], Position]]:
        return self._start(lambda: self._walk().read(position, self._bound(), expect_bytes))

    async def visible_end(self) -> int:
        if self._ref.segment.end is not None:
            return self._ref.segment.end.seq
        await self._opened()
        if self._end is not None:
            return self._end.seq
        return (
            self._first.seq
            if self._side is None
            else max(self._first.seq, self._side.published_seq)
        )

    async def wait_visible(self, seq: int, timeout_ms: int) -> None:
        """Return when ``visible_end()`` may be above ``seq``, or after ``timeout_ms``.

        It may return early. Raises: as ``blocks``.
        """
        await self._opened()
        if await self.visible_end() > seq:
            return
        side = self._side
        if side is None or self._end is not None or self._ref.segment.end is not None:
            await self._wakes.poll(lambda: self._is_closed, timeout_ms)  # nothing will ever come
            return

        def is_due() -> bool:
            return self._is_closed or side.published_seq > seq

        if side.is_writable:
            side.ask_to_be_woken()
            await self._wakes.wait(side.path, is_due, timeout_ms)
        else:
            await self._wakes.poll(is_due, timeout_ms)

    async def seq_at(self, timestamp_us: int) -> int:
        # An end taken after the search could lie beyond entries that the search has not seen.
        end = await self.visible_end()
        found = await self._start(lambda: self._find_time(timestamp_us))
        return end if found is None else found

    async def check_rest(self) -> None:
        blocks = await self._start(lambda: self._walk().whole(self._first, self._bound()))
        # Each step has its own time limit, so a large file does not count as a hang.
        while await self._start(lambda: sum(1 for _ in islice(blocks, _BLOCKS_A_STEP))):
            pass

    async def scan_file(self, take: Callable[[Block, memoryview], None], pace: Pace) -> None:
        """See ``ScansFile``."""
        size_bytes = pace.step_bytes
        blocks = await self._start(
            lambda: self._walk().whole(self._first, self._bound(), size_bytes)
        )

        def step() -> int:
            done_bytes = 0
            for block, stored in islice(blocks, _BLOCKS_A_STEP):
                take(block, stored)
                done_bytes += len(stored)
                if done_bytes >= size_bytes:
                    break
            return done_bytes

        while await self._start(step):
            await pace.did(size_bytes)

    async def close(self) -> None:
        if not self._is_closed:
            self._is_closed = True
            with suppress(Unavailable):
                await self._limited(self._lane.start(self._release))

    def _release(self) -> None:
        """Close the files. This runs on the lane, after all reads."""
        if self._file is not None:
            self._file.close()
        if self._side is not None:
            self._side.close()

    def _bound(self) -> Bound:
        end = self._ref.segment.end
        if end is not None:
            return Bound(block=end.block + 1)
        if self._end is not None:
            return Bound(offset=self._end.offset)
        if self._side is None:
            return Bound(offset=0)
        return Bound(offset=self._side.published_bytes)

    def _walk(self) -> Walk:
        assert self._file is not None
        return Walk(self._file, self._identity, self._index)

    def _find(self, seq: int) -> Position:
        """Find the first block that ends after ``seq``, or that is empty and starts at it."""
        if self._resume is not None and self._resume.seq == seq:
            return self._resume
        near = self._index.before_seq(seq) or self._hinted(seq) or self._first
        position = near
        for position, header in self._walk().headers(near, self._bound()):
            if header.end_seq > seq or (header.count == 0 and header.base_seq >= seq):
                return position
            position = position.after(header)  # noqa: PLW2901  what is left when the headers end
        return position

    def _hinted(self, seq: int) -> Position | None:
        """Return the position in the writer's hint if it is below ``seq``, to shorten the search."""
        hint = self._side.hint() if self._side is not None else None
        if hint is None or hint.position.seq >= seq or not self._bound().allows(hint.position):
            return None
        return hint.position

    def _find_time(self, timestamp_us: int) -> int | None:
        walk, bound = self._walk(), self._bound()
        before: tuple[Position, BlockHeader] | None = None
        next_seq: int | None = None
        near = self._index.before_time(timestamp_us) or self._first
        for position, header in walk.headers(near, bound):
            if not header.count:
                continue
            if header.base_timestamp_us >= timestamp_us:
                next_seq = header.base_seq
                break
            before = (position, header)
        if before is None:
            return next_seq
        position, header = before
        block = walk.read(position, bound, padded(header.size_bytes))[0][0]
        inside = block.index_at(timestamp_us)
        return header.base_seq + inside if inside < block.count else next_seq

    async def _opened(self) -> None:
        """Make sure that the files are open. Raises: as ``blocks``."""
        if self._file is None or self._is_closed:
            await self._start(lambda: None)

    def _start[T](self, work: Callable[[], T]) -> asyncio.Future[T]:
        """Have a thread do ``work`` on the open files."""
        if self._is_closed:
            raise Closed(f"this reader of {self._data_path} is closed")
        return self._limited(self._lane.start(lambda: self._on_lane(work)))

    def _limited[T](self, result: asyncio.Future[T]) -> asyncio.Future[T]:
        """Fail ``result`` at the time limit. Its work still runs when the mount returns."""
        if self._timeout_s is not None:
            timer = result.get_loop().call_later(self._timeout_s, self._give_up, result)
            result.add_done_callback(lambda _: timer.cancel())
        return result

    def _give_up[T](self, result: asyncio.Future[T]) -> None:
        if not result.done():
            text = f"{self._data_path} has not answered in time; check the disk or mount"
            result.set_exception(Unavailable(text))

    def _on_lane[T](self, work: Callable[[], T]) -> T:
        try:
            if self._file is None:
                self._open()
            return work()
        except FileNotFoundError as error:
            raise NotFound(
                f"{error.filename} is gone: sealed, trimmed or deleted; read the manifest"
            ) from error
        except OSError as error:
            raise Unavailable(f"{self._data_path} cannot be read: {error.strerror}") from error

    def _open(self) -> None:
        """Raises: OSError, NotFound, Unavailable."""
        log_id, segment = self._ref.log_id, self._ref.segment
        assert segment.place is not None, f"{self._data_path} has no place"
        file = DataFile.open(self._directory.find(log_id, segment), os.O_RDONLY)
        try:
            lives = segment.state is State.OPEN and (
                segment.place.boot == self._directory.location().boot
            )
            side_path = self._directory.side_path(log_id, segment)
            owner = owner_of(log_id, segment, segment.place.boot)
            self._side = self._open_side(side_path, owner, is_needed=lives)
            if segment.state is State.OPEN and not lives:
                self._end = end_after_reboot(log_id, segment, file, self._side)
        except BaseException:
            file.close()
            raise
        self._file = file

    def _open_side(self, path: Path, owner: SideFileOwner, *, is_needed: bool) -> SideFile | None:
        """Open the side file.

        It is required while its writer may be alive, and later only provides a hint.
        """
        try:
            side = SideFile.open(path, owner, read_only=self._read_only)
        except PermissionError:
            side = SideFile.open(path, owner, read_only=True)
        except FileNotFoundError:
            if is_needed:
                raise
            return None
        if side is None and is_needed:
            raise Unavailable(
                f"{path} is not the side file made with its segment: nothing is known to be "
                "readable before a take-over; open a writer to recover the log"
            )
        return side
