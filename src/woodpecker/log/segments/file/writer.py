"""The event loop's side of writing a ``file`` segment. ``append.py`` does the blocking I/O."""

import asyncio
import errno
from collections import OrderedDict, deque
from collections.abc import Callable
from functools import partial
from mmap import mmap

from msgspec import Struct

from woodpecker.base.host.machine import open_files_limit
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scope import Scope
from woodpecker.base.runtime.threads import Lane, post
from woodpecker.errors import (
    Closed,
    Fenced,
    NotWritten,
    OutcomeUnknown,
    Unavailable,
    WoodpeckerError,
)
from woodpecker.log.formats.block import PackedBlock
from woodpecker.log.rules import spares
from woodpecker.log.rules.file_rules import INLINE_MAX_BYTES, Pace, Step, padded
from woodpecker.log.rules.manifest import End, Segment
from woodpecker.log.segments.base import TAKEN_OVER
from woodpecker.log.segments.file.aligned import BUFFER_BYTES, SMALL_BYTES, Buffers
from woodpecker.log.segments.file.append import Appender, ignore_size
from woodpecker.log.segments.file.recovery import first_position

_MARGIN_BYTES = 1 << 16  # allowance for headers and padding in a reservation
# This much headroom lies inside the file, where other programs cannot take it.
_OWN_HEADROOM_BYTES = 2 << 20
MOST_OPEN_WRITERS = 1000
_TRIES = 4  # writers considered for parking when another one opens its files
_DESCRIPTOR_POLL_MS = 5.0  # polling interval of a writer that waits for descriptors
_TRIM_S = 0.05  # interval between attempts to park writers after a burst
_NO_DESCRIPTORS = (errno.EMFILE, errno.ENFILE)
_ALONE_MS = 1000.0  # a writer that was idle for this long no longer counts as active


class Disk:
    """The state shared by the writers of one buffer directory. Use it only on the event loop.

    It limits how many writers have open files by parking idle ones, which closes their files.

    Attributes:
        newest: the most recently used writer, if known. Its files are open.
    """

    def __init__(self, runtime: Runtime, *, open_writers: int) -> None:
        self.runtime = runtime
        self.pace = Pace()
        self._open_writers = open_writers
        self._open: OrderedDict[FileWriter, None] = OrderedDict()  # least recently used first
        self.newest: FileWriter | None = None
        self._trimming: asyncio.TimerHandle | None = None
        self._last: object = None
        self._last_ms = -_ALONE_MS
        self._shared_ms = -_ALONE_MS

    def is_alone(self, writer: object, now_ms: float) -> bool:
        """Record a write by ``writer``, and return whether no other writer was active recently."""
        if writer is not self._last:
            if now_ms - self._last_ms < _ALONE_MS:
                self._shared_ms = now_ms
            self._last = writer
        self._last_ms = now_ms
        return now_ms - self._shared_ms >= _ALONE_MS

    def used(self, writer: FileWriter) -> None:
        """Mark ``writer`` as most recently used, and park others if too many have open files."""
        self.newest = writer
        self._open[writer] = None
        self._open.move_to_end(writer)
        self._park_down_to(self._open_writers)
        if len(self._open) > self._open_writers and self._trimming is None:
            loop = asyncio.get_running_loop()
            self._trimming = loop.call_later(_TRIM_S, self._trim, loop)

    def has_room(self) -> bool:
        """Park idle writers if necessary, and return whether one more may open its files."""
        self._park_down_to(self._open_writers - 1)
        return len(self._open) < self._open_writers

    def _park_down_to(self, limit: int) -> None:
        for _ in range(_TRIES):
            if len(self._open) <= limit:
                return
            oldest = next(iter(self._open))
            self.newest = None
            if oldest.park():
                del self._open[oldest]
            else:
                self._open.move_to_end(oldest)  # it is busy, so try again later

    def _trim(self, loop: asyncio.AbstractEventLoop) -> None:
        """Park writers after a burst, until the number with open files is within the limit."""
        self._trimming = None
        for _ in range(len(self._open) // _TRIES):
            self._park_down_to(self._open_writers)
        if len(self._open) > self._open_writers:
            self._trimming = loop.call_later(_TRIM_S, self._trim, loop)

    def released(self, writer: FileWriter) -> None:
        """Stop counting ``writer``, whose files are closed or about to be closed."""
        self._open.pop(writer, None)
        self.newest = None


def open_writers_limit() -> int:
    """Return how many writers may keep their files open. Each uses three descriptors."""
    return max(8, min(MOST_OPEN_WRITERS, open_files_limit() // 12))


class _Job(Struct, eq=False):
    block: PackedBlock
    future: asyncio.Future[None]
    deadline_ms: float


class FileWriter:
    """The ``SegmentWriter`` for ``file`` segments.

    Blocks are written on the segment's lane, which is a thread. A small block is written directly
    from the event loop if the disk is fast, the lane is idle and no other log is being written.
    That saves the thread switch, which is a third of the latency.

    The size given to ``reserve`` must cover everything that is not submitted yet.
    """

    cut_bytes = BUFFER_BYTES
    slots = 2  # one block is being synced while the next is packed or waits
    partial_slots = 1
    can_be_stranded = False
    wants_roll = False
    on_roll: Callable[[], None] | None = None

    def __init__(
        self, appender: Appender, lane: Lane, disk: Disk, buffers: Buffers, *, timeout_ms: int
    ) -> None:
        self._appender = appender
        self._lane = lane
        self._disk = disk
        self._buffers = buffers
        self._timeout_ms = timeout_ms
        self._loop = asyncio.get_running_loop()
        self._written: asyncio.Future[None] = self._loop.create_future()  # for inline writes
        self._written.set_result(None)
        self._jobs: deque[_Job] = deque()
        # The jobs that are not on the lane yet, because they wait for file descriptors.
        self._held: deque[_Job] = deque()
        self._descriptor_wait: asyncio.Task[None] | None = None
        self._submitted_bytes = appender.position.offset
        self._failure: Callable[[], WoodpeckerError] | None = None
        self._scope = Scope(disk.runtime)
        self._watch: asyncio.Task[None] | None = None
        self._spare_timer: asyncio.TimerHandle | None = None
        self._has_begun = False
        self._is_released = False
        appender.room.on_short = self._fit
        disk.used(self)

    def _fit(self, segment_bytes: int) -> None:
        """Ask for a roll after the next block if the segment is large for its disk."""
        if self._submitted_bytes >= segment_bytes:
            self.wants_roll = True

    def begin(self, segment: Segment) -> None:
        self._has_begun = True
        self._appender.begin(first_position(segment))
        # Only a reused spare file begins with this much space.
        if self._appender.room.end >= spares.LEAST_BYTES:
            self._watch_spare()

    def _watch_spare(self) -> None:
        self._spare_timer = self._loop.call_later(
            spares.KEEP_MS / 1000, self._check_spare, self._submitted_bytes
        )

    def _check_spare(self, earlier_bytes: int) -> None:
        """Give back the rest of a spare file once the log is nearly idle."""
        if spares.is_wasted(self._submitted_bytes - earlier_bytes):
            self._lane.put(self._appender.shrink)
        elif self._submitted_bytes < self._appender.room.end:
            self._watch_spare()

    # --- parking, so that ten thousand idle logs do not need thirty thousand descriptors ---

    def park(self) -> bool:
        """Release the lock and descriptors until the next append. False means not possible now."""
        if self._jobs or not self._has_begun or self._is_released or not self._lane.is_idle:
            return False
        try:
            return self._appender.park()
        except OSError:
            return False

    def _unpark(self) -> None:
        """Reopen and lock the files, or fail if the log was taken over. Raises: OSError."""
        if self._appender.is_parked and not self._appender.unpark():
            path = self._appender.file.path
            self._fail(lambda: Fenced(f"{path}: {TAKEN_OVER}", outcome="not_written"))
            self._disk.released(self)

    def allocate(self, size_bytes: int) -> memoryview | None:
        if size_bytes <= SMALL_BYTES:
            return None  # copying a small block is cheaper than giving each a large buffer
        return memoryview(self._buffers.take(size_bytes))[:size_bytes]

    def reserve(self, size_bytes: int, *, leave_headroom: bool = False) -> None:
        end = self._submitted_bytes + size_bytes + _MARGIN_BYTES
        if leave_headroom:
            end += _OWN_HEADROOM_BYTES
        if end <= self._appender.room.end and self._disk.newest is self:
            return
        try:
            if self._disk.newest is not self:
                self._make_usable()
            if self._failure is None:
                self._appender.room.ensure(end, leave_headroom=leave_headroom)
        except OSError as error:
            raise NotWritten(
                f"no room for {size_bytes} bytes in {self._appender.file.path}: {error.strerror}; "
                "free space on that disk and append again"
            ) from error

    def submit(self, block: PackedBlock) -> asyncio.Future[None]:
        disk, size = self._disk, len(block.buffer)
        is_usable = (disk.newest is self and not self._held) or self._try_to_use()
        if self._failure is not None:
            return self._refusal()
        now_ms = disk.runtime.monotonic_ms()
        self._submitted_bytes += padded(size)
        if (
            is_usable
            and disk.is_alone(self, now_ms)
            and size <= INLINE_MAX_BYTES
            # The lane can be idle while the result of its last block is still on its way here.
            and not self._jobs
            and self._lane.is_idle
            and disk.pace.allows_inline(now_ms, size)
        ):
            return self._append_inline(block, now_ms)
        job = _Job(block, self._loop.create_future(), now_ms + self._timeout_ms)
        self._jobs.append(job)
        if is_usable:
            self._lane.put(partial(self._append, job))
            self._start_deadline_watch()
        else:
            self._hold_back(job)
        return job.future

    def _refusal(self) -> asyncio.Future[None]:
        """Return a future with the error that ended this writer."""
        assert self._failure is not None
        future: asyncio.Future[None] = self._loop.create_future()
        future.set_exception(self._failure())
        return future

    def _try_to_use(self) -> bool:
        """Open the files for a block. False means no free descriptors, or a failed writer."""
        if self._held or (self._appender.is_parked and not self._disk.has_room()):
            return False
        try:
            self._make_usable()
        except OSError as error:
            if error.errno not in _NO_DESCRIPTORS:
                self._appender.error = f"{self._appender.file.path}: {error.strerror}"
                self._fail(self._why(Step.FAILED))
            return False
        return self._failure is None

    def _hold_back(self, job: _Job) -> None:
        """Hold a block back until this writer may open its files."""
        self._held.append(job)
        self._start_deadline_watch()
        if self._descriptor_wait is None or self._descriptor_wait.done():
            self._descriptor_wait = self._scope.background(
                self._wait_for_descriptors(), "file-descriptors"
            )

    async def _wait_for_descriptors(self) -> None:
        while self._held and self._failure is None:
            await self._disk.runtime.sleep_ms(_DESCRIPTOR_POLL_MS)
            held, self._held = self._held, deque()
            if not self._try_to_use():
                self._held = held
                continue
            for job in held:
                self._lane.put(partial(self._append, job))

    def _make_usable(self) -> None:
        """Open the files and mark this writer as most recently used. Raises: OSError."""
        if self._failure is None and self._appender.is_parked:
            self._unpark()
        if self._failure is None:
            self._disk.used(self)

    def _append_inline(self, block: PackedBlock, began_ms: float) -> asyncio.Future[None]:
        """Write, sync and acknowledge a block directly, blocking the event loop meanwhile."""
        appender = self._appender
        step = appender.append(block)
        if step is not Step.ACKNOWLEDGED:
            self._fail(self._why(step))
            return self._refusal()
        end_ms = self._disk.runtime.monotonic_ms()
        self._disk.pace.took(end_ms - began_ms, end_ms)
        if appender.afterwards():
            self._lane.put(appender.write_hint)
        return self._written

    def _append(self, job: _Job) -> None:
        """Write one block and post the result to the event loop. Runs on the lane."""
        if self._appender.is_stopped:
            return
        begin_ms = self._disk.runtime.monotonic_ms()
        step = self._appender.append(job.block)
        end_ms = self._disk.runtime.monotonic_ms()
        if step is not Step.ACKNOWLEDGED:
            self._appender.is_stopped = True
        post(self._loop, self._settle, job, step, begin_ms, end_ms)
        if step is Step.ACKNOWLEDGED and self._appender.afterwards():
            self._appender.write_hint()

    def _settle(self, job: _Job, step: Step, begin_ms: float, end_ms: float) -> None:
        """Complete ``job``, which is the oldest one. A failure fails all pending jobs."""
        if self._failure is not None:
            return  # this job has already failed with the others
        if step is not Step.ACKNOWLEDGED:
            self._fail(self._why(step))
            return
        self._jobs.popleft()
        if not job.future.done():
            job.future.set_result(None)
        if len(job.block.buffer) <= INLINE_MAX_BYTES:
            self._disk.pace.took(end_ms - begin_ms, end_ms)
        else:
            self._take_back(job.block)

    def _take_back(self, block: PackedBlock) -> None:
        """Recycle a written block's buffer. Failed blocks keep theirs, to be packed again."""
        own = block.buffer.obj
        if type(own) is mmap:
            self._buffers.give(own)

    def _why(self, step: Step) -> Callable[[], WoodpeckerError]:
        path, error = self._appender.file.path, self._appender.error
        if step is Step.FENCED:
            return lambda: Fenced(f"{path}: {TAKEN_OVER}", outcome="unknown")
        return lambda: OutcomeUnknown(
            f"the disk failed, and this writer ends: {error}; check the disk, open a new writer, then call "
            "writer.resolve()"
        )

    def _fail(self, why: Callable[[], WoodpeckerError]) -> None:
        self._failure = why
        if self._spare_timer is not None:
            self._spare_timer.cancel()
        self._appender.is_stopped = True
        self._held.clear()
        while self._jobs:
            future = self._jobs.popleft().future
            if not future.done():
                future.set_exception(why())

    def _start_deadline_watch(self) -> None:
        if self._watch is None or self._watch.done():
            self._watch = self._scope.loop(self._watch_deadlines, "file-deadlines")

    async def _watch_deadlines(self) -> None:
        """Fail the writer if a hanging disk holds a block too long. Ends when none is pending."""
        while self._jobs:
            await self._disk.runtime.sleep_ms(min(1000.0, self._timeout_ms / 4))
            now_ms = self._disk.runtime.monotonic_ms()
            if self._jobs and now_ms >= self._jobs[0].deadline_ms:
                self._fail(self._too_late)

    def _too_late(self) -> WoodpeckerError:
        return OutcomeUnknown(
            f"{self._appender.file.path}: a write was not durable within {self._timeout_ms} ms, and this writer ends; "
            "check the disk, open a new writer, then call writer.resolve()"
        )

    def restart_timeout(self) -> None:
        """See ``SegmentWriter``."""
        for job in self._jobs:
            job.deadline_ms = self._disk.runtime.monotonic_ms() + self._timeout_ms

    async def finish(self, end: End) -> None:
        assert not self._jobs, "finish() comes after the last acknowledgement"
        if self._failure is not None:
            raise self._failure()
        if self._is_released:
            raise Closed(f"{self._appender.file.path} was finished or abandoned before")
        self._unpark_or_raise()
        self._fail(lambda: Closed(f"{self._appender.file.path} is closed at seq {end.seq}"))
        await self._release(lambda: self._finish(end))

    def _unpark_or_raise(self) -> None:
        """Unpark the writer so that it can finish the segment. Raises: Fenced, Unavailable."""
        try:
            self._unpark()
        except OSError as error:
            raise Unavailable(
                f"{self._appender.file.path}: {error.strerror}; this writer has ended: open a new one"
            ) from error
        if self._failure is not None:
            raise self._failure()

    def _finish(self, end: End) -> None:
        """Check that the file ends at E and close it, so that nothing follows. Runs on the lane."""
        here = self._appender.position
        is_fenced = self._appender.side.is_fenced
        assert (here.block - 1, here.seq, here.digest.hex()) == (end.block, end.seq, end.digest)
        self._appender.write_hint()
        self._appender.close(trim=not is_fenced)
        if is_fenced:
            raise Fenced(f"{self._appender.file.path}: {TAKEN_OVER}")

    async def abandon(self) -> None:
        if self._is_released:
            return
        path = self._appender.file.path
        if self._failure is None:
            self._fail(lambda: OutcomeUnknown(f"{path}: the writer was abandoned while writing"))
        # Truncate a file without blocks, because it may be a reused spare full of old blocks.
        await self._release(lambda: self._appender.close(trim=not self._submitted_bytes))

    async def _release(self, work: Callable[[], None]) -> None:
        self._is_released = True
        self._appender.room.on_short = ignore_size
        self._disk.released(self)
        self._scope.cancel()
        path = self._appender.file.path
        try:
            async with asyncio.timeout(self._timeout_ms / 1000):
                await self._lane.start(work)
        except TimeoutError:
            # The lane finishes the work when the disk responds, and holds the lock until then.
            raise Unavailable(
                f"{path}: the disk did not answer within {self._timeout_ms} ms"
            ) from None
        except OSError as error:
            raise Unavailable(
                f"{path}: {error.strerror}; this writer has ended: open a new one"
            ) from error
