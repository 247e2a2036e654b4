"""The journal of a node: one sequence of records for all its copies, with group commit."""

import asyncio
from collections import deque
from collections.abc import Callable
from functools import partial

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.errors import Unavailable
from woodpecker.log.formats.compression import Buffer
from woodpecker.log.formats.journal import (
    NO_LOG,
    RECORD_BYTES,
    UNIT_BYTES,
    FileHeader,
    Kind,
    encode_file_header,
    item_digest,
    padded,
    put_record,
    seed_of,
)
from woodpecker.log.journal.block_index import RecordAddress
from woodpecker.log.journal.buffers import Buffers
from woodpecker.log.journal.disk import Disk, JournalFile
from woodpecker.log.journal.group import Done, Stage, WriteGroup
from woodpecker.log.rules.ids import NO_BLOCK
from woodpecker.log.rules.node_disk import Closing, DiskState

GROUP_BYTES = 8 << 20  # a group stops growing at this size
FULL_BYTES = 1 << 20  # from this size a group may queue behind the one being written
GROUPS_AT_DISK = 2
LARGE_BYTES = 64 << 10  # blocks from this size on get their own buffer
_LATENCIES = 1024


class Journal:
    """Writes records to the journal files and syncs them in groups. Use it on one event loop.

    Records that arrive while a group is being written form the next group. Each group is synced
    before the next is written, so a sync covers all earlier records, and callbacks run in record
    order. A second group is handed to the disk early if it is full, so that the disk need not wait
    for the event loop.

    A failed write or sync is final: nothing more is written, and every waiter gets the error.

    One file is written while the next already exists (see ``prepare``). A file that was started is
    either finished or abandoned, and acknowledged data is never overwritten.

    Args:
        files: the existing files, open for reading.
        next_file, next_record: numbers that have never been used.
        on_rotate: called when a new file is started. The owner must then call ``prepare`` soon.
        on_failure: called once, with the error that ended the journal.
    """

    def __init__(
        self,
        disk: Disk,
        runtime: Runtime,
        buffers: Buffers,
        state: DiskState,
        *,
        file_bytes: int,
        files: dict[int, JournalFile],
        next_file: int,
        next_record: int,
        on_rotate: Callable[[], None],
        on_failure: Callable[[OSError], None],
    ) -> None:
        self.files = files
        self.current = next_file  # the file that records are put into
        self.failure: Unavailable | None = None
        self.queued_bytes = 0  # payload bytes that are not synced yet
        self.queued_records = 0
        self.syncs = 0
        self.synced_record = next_record  # all records before this one are on the disk
        self.latencies_ms: deque[float] = deque(maxlen=_LATENCIES)
        self._disk = disk
        self._runtime = runtime
        self._buffers = buffers
        self._state = state
        self._file_bytes = file_bytes
        self._next_record = next_record
        self._end = 0  # offset after all finished groups in the current file; 0 if not started
        self._seed = seed_of(state.incarnations[0], next_file)
        self._stage = Stage(buffers)
        self._open: WriteGroup | None = None
        self._waiting: deque[WriteGroup] = deque()  # the open group is the last of these
        self._at_disk: deque[WriteGroup] = deque()
        self._running_callbacks: list[Done] | None = (
            None  # a group's callbacks, while they are being called
        )
        self._is_scheduled = False
        self._is_settling = False
        self._on_rotate = on_rotate
        self._on_failure = on_failure
        self._loop = asyncio.get_running_loop()

    # --- putting records ---

    def put(
        self, kind: Kind, payload: Buffer = b"", done: Done | None = None, *, era: int = 0,
        log_id: str = "", segment_id: int = 0, epoch: int = 0, block: int = NO_BLOCK,
    ) -> None:  # fmt: skip
        """Append a record that carries no block. Raises: Unavailable: the journal has failed."""
        group = self._group(len(payload), in_place=False)
        view, at, _ = group.small(payload)
        put_record(
            view, at, self._seed, kind, self._take_number(), len(payload), era=era,
            log_id=bytes.fromhex(log_id) if log_id else NO_LOG, segment_id=segment_id,
            epoch=epoch, block=block, digest=item_digest(payload),
        )  # fmt: skip
        self._added(group, len(payload), done)

    def put_block(
        self, kind: Kind, payload: memoryview, done: Done, *, is_placed: bool, era: int,
        log_id: str, segment_id: int, epoch: int, block: int,
    ) -> RecordAddress:  # fmt: skip
        """Append a block and return the location of its record.

        ``is_placed`` means that the payload is a view from ``Buffers.for_block`` that nobody will
        modify. It is then not copied, and the bytes around it are overwritten.

        Raises: Unavailable: the journal has failed.
        """
        size = len(payload)
        in_place = size >= LARGE_BYTES
        if in_place and not is_placed:
            buffer = self._buffers.for_block(size)
            buffer[:] = payload
            payload = buffer
        group = self._group(size, in_place=in_place)
        if in_place:
            view, at, offset = group.in_place(payload.obj, size)  # type: ignore[arg-type]
        else:
            view, at, offset = group.small(payload)
        put_record(
            view, at, self._seed, kind, self._take_number(), size, era=era,
            log_id=bytes.fromhex(log_id), segment_id=segment_id, epoch=epoch, block=block,
        )  # fmt: skip
        self._added(group, size, done)
        return group.file, offset

    def cork(self) -> None:
        """Schedule no write for the records that follow. The caller must then call ``uncork``."""
        self._is_scheduled = True

    def uncork(self) -> None:
        """Start writing now. This may call the callbacks of the records before it returns."""
        self._is_scheduled = False
        self._start_writing()

    def when_synced(self, done: Done) -> None:
        """Call ``done`` once all records so far are synced and their callbacks have run.

        If that is already the case, it is called at once.
        """
        if self.failure is not None:
            done(self.failure)
        elif self._waiting:
            self._waiting[-1].done.append(done)
        elif self._at_disk:
            self._at_disk[-1].done.append(done)
        elif self._running_callbacks is not None:
            self._running_callbacks.append(done)  # runs after the group's remaining callbacks
        else:
            done(None)

    async def synced(self) -> None:
        """Wait until all records so far are synced. Raises: Unavailable: the journal has failed."""
        future = self._loop.create_future()
        self.when_synced(partial(_resolve, future))
        await future

    # --- space ---

    @property
    def room_bytes(self) -> int:
        """The bytes that still fit in the current file."""
        return self._file_bytes - (self._end + self._open_bytes)

    @property
    def has_next(self) -> bool:
        """Whether both the current file and the next one exist."""
        return self.current in self.files and self.current + 1 in self.files

    @property
    def end(self) -> Closing:
        """Where the journal will end once everything is synced."""
        return self.current, self._end + self._open_bytes, self._next_record

    async def prepare(self, *, ahead: bool) -> None:
        """Create the current file, and the next one if ``ahead``. Raises: OSError: no space."""
        for number in (self.current, self.current + 1)[: 2 if ahead else 1]:
            if number not in self.files:
                self.files[number] = await self._disk.create(number, self._file_bytes)
                self._start_writing()

    def leave_file(self) -> None:
        """Go on to the next file, which must exist. Put a record before awaiting anything."""
        self._finish_open()
        self._begin_next_file()

    # --- internals ---

    @property
    def _open_bytes(self) -> int:
        return 0 if self._open is None else self._open.total_bytes

    def _take_number(self) -> int:
        number = self._next_record
        self._next_record = number + 1
        return number

    def _group(self, payload_bytes: int, *, in_place: bool) -> WriteGroup:
        """Return the group for the next record, starting a new group or file if necessary."""
        if self.failure is not None:
            raise self.failure
        group = self._open
        if group is not None:
            size = group.grown_by(payload_bytes, in_place=in_place)
            if size <= GROUP_BYTES and self._end + size <= self._file_bytes:
                return group
            self._finish_open()
        if self._end + padded(RECORD_BYTES + payload_bytes) + UNIT_BYTES > self._file_bytes:
            self._begin_next_file()
        group = self._open = WriteGroup(self.current, self._end, self._stage)
        if not self._end:
            group.put_header(self._file_header())
            self._end = UNIT_BYTES
        self._waiting.append(group)
        return group

    def _finish_open(self) -> None:
        group, self._open = self._open, None
        if group is not None:
            group.finish(self._seed)
            self._end = group.records_at + group.size_bytes

    def _begin_next_file(self) -> None:
        self.current += 1
        self._end = 0
        self._seed = seed_of(self._state.incarnations[0], self.current)
        self._on_rotate()

    def _file_header(self) -> bytes:
        incarnations = self._state.incarnations
        return encode_file_header(
            FileHeader(
                node=self._state.node,
                home=incarnations[0],
                incarnation=incarnations[-1],
                era=len(incarnations) - 1,
                number=self.current,
                size_bytes=self._file_bytes,
                first_record=self._next_record,
            )
        )

    def _added(self, group: WriteGroup, payload_bytes: int, done: Done | None) -> None:
        group.payload_bytes += payload_bytes
        group.records += 1
        self.queued_bytes += payload_bytes
        self.queued_records += 1
        if done is not None:
            group.done.append(done)
        if not self._is_scheduled and (not self._at_disk or group.total_bytes >= FULL_BYTES):
            # Write at the end of the loop's iteration, so that its records share one group.
            self._is_scheduled = True
            self._loop.call_soon(self.uncork)

    def _start_writing(self) -> None:
        while self._waiting and len(self._at_disk) < GROUPS_AT_DISK and self.failure is None:
            group = self._waiting[0]
            file = self.files.get(group.file)
            if file is None or (self._at_disk and group.total_bytes < FULL_BYTES):
                return
            if group is self._open:
                self._finish_open()
            self._waiting.popleft()
            self._at_disk.append(group)
            began_ms = self._runtime.monotonic_ms()
            future = file.write(group.parts, group.offset)
            group.parts = []
            if future.done() and len(self._at_disk) == 1 and not self._is_settling:
                self._written(group, began_ms, future)  # a small write to a fast disk
            else:
                future.add_done_callback(partial(self._written, group, began_ms))

    def _written(self, group: WriteGroup, began_ms: float, future: asyncio.Future[None]) -> None:
        error = None if future.cancelled() else future.exception()
        if self.failure is not None:
            return
        if future.cancelled() or error is not None:
            self._fail(error if isinstance(error, OSError) else OSError(f"write ended: {error!r}"))
            return
        self.latencies_ms.append(self._runtime.monotonic_ms() - began_ms)
        self.syncs += 1
        self.synced_record += group.records
        self._at_disk.popleft()
        self.queued_bytes -= group.payload_bytes
        self.queued_records -= group.records
        if self._waiting:
            # Keep the next group's callbacks after this group's, however fast its write is.
            self._is_settling = True
            # Start the next write before sending responses, so that the disk works meanwhile.
            self._start_writing()
            self._is_settling = False
        self._run_callbacks(group, None)

    def _fail(self, error: OSError) -> None:
        self.failure = Unavailable(
            f"node {self._state.node} stops: its journal could not be written ({error}); its disk is checked when it "
            "restarts"
        )
        groups = [*self._at_disk, *self._waiting]
        self._at_disk.clear()
        self._waiting.clear()
        self._open = None
        for group in groups:
            self._run_callbacks(group, self.failure)
        self._on_failure(error)

    def _run_callbacks(self, group: WriteGroup, error: Exception | None) -> None:
        """Call a group's callbacks. One that raises does not stop the others."""
        self._running_callbacks = group.done
        for done in group.done:  # callbacks may append to this list
            try:
                done(error)
            except Exception as bug:  # noqa: BLE001
                self._loop.call_exception_handler(
                    {
                        "message": "a callback for a journal write raised an exception",
                        "exception": bug,
                    }
                )
        self._running_callbacks = None


def _resolve(future: asyncio.Future[None], error: Exception | None) -> None:
    if not future.done():
        if error is None:
            future.set_result(None)
        else:
            future.set_exception(error)
