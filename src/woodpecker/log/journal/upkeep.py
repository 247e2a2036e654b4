"""Housekeeping for a node's journal: creating, checkpointing, compacting and deleting files."""

import asyncio
import contextlib
import logging

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.errors import Corrupt, Unavailable
from woodpecker.log.formats.compression import Buffer
from woodpecker.log.formats.journal import Kind, encode_copy
from woodpecker.log.journal.block_index import RecordAddress
from woodpecker.log.journal.copies import Copies, Copy, HeldLog
from woodpecker.log.journal.disk import Disk
from woodpecker.log.journal.journal import Journal
from woodpecker.log.journal.reading import Reading
from woodpecker.log.journal.settings import NodeSettings
from woodpecker.log.rules.node_disk import DiskState

TICK_S = 2.0
CHUNK_RECORDS = 256  # checkpoint records written between two syncs
MOVE_BYTES, MOVE_BLOCKS = 4 << 20, 256  # moved at once: in one turn of the loop
OLD_FILES = 4  # live blocks are moved out of files that are at least this far back
LIVE_SHARE = 0.25  # but only if at most this fraction of the file is live
HURRIED_SHARE = 0.5  # the same above the soft watermark
WRITERS_RESERVE = 8  # writers may not use the last 1/n of the last file
REPAIRS_RESERVE = 32  # neither writers nor repairs may use the last 1/n
# Most live blocks of a full file that must be replaced are sealed within this time, and need no move.
REPLACING_PATIENCE_MS = 90_000.0

FINE, SOFT, HARD = 0, 1, 2

_log = logging.getLogger("woodpecker.logstore")


class JournalUpkeep:
    """Keeps the journal writable and small, one step at a time. Start ``run`` as a task.

    - It creates the next file before the current one is full. If there is no space for it, blocks
      are refused, and the rest of the current file is kept for fences, floors and repairs.
    - After each new file it writes a checkpoint, which repeats all state except the blocks. The
      checkpoint is written in chunks between other records and may span several files. Once it is
      complete, earlier files matter only for their live blocks.
    - It deletes a file without live blocks, once the records that made it obsolete are synced.
    - It rewrites the few live blocks of a mostly dead old file, so that the file can be deleted.
    - On request it does so with all files, and so leaves no dead block on the disk.

    Attributes:
        pressure: the disk pressure, as reported in ``Appended``.
        room_bytes, used_bytes: the journal's capacity and usage, as last measured.
    """

    def __init__(
        self,
        disk: Disk,
        journal: Journal,
        copies: Copies,
        reading: Reading,
        state: DiskState,
        settings: NodeSettings,
        runtime: Runtime,
    ) -> None:
        self.pressure = FINE
        self.room_bytes = self.used_bytes = 0
        self._disk = disk
        self._journal = journal
        self._copies = copies
        self._reading = reading
        self._settings = settings
        self._runtime = runtime
        self._eras = {name: era for era, name in enumerate(state.incarnations)}
        self._wake = asyncio.Event()
        self._checkpointed = 0  # file in which the last complete checkpoint began
        # The file in which it ended, so that a checkpoint that spans files does not trigger
        # another.
        self._checkpoint_end = 0
        self._is_short = False  # there was no room for the next file
        self._stuck: dict[int, None] = {}  # files with a block that can no longer be read
        self._replacing: asyncio.Event | None = None  # is set once the files are replaced
        self._replaced_below = 0  # the first file that may stay, or 0 until that is chosen
        self._replacing_ms = 0.0

    def wake(self) -> None:
        """Check for work, for example after a file was started or copies were dropped."""
        self._wake.set()

    async def begin(self) -> None:
        """Create this run's first files and write a checkpoint. Raises: OSError, Unavailable."""
        await self._journal.prepare(ahead=False)
        await self._write_checkpoint()
        # Every startup creates a file, so frequent restarts would otherwise fill the disk.
        await self._delete_dead()
        await self._make_files()
        self._measure()

    async def run(self) -> None:
        """Maintain the journal until the node stops or the journal fails."""
        while True:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(TICK_S):
                    await self._wake.wait()
            self._wake.clear()
            try:
                await self._work()
            except Unavailable:
                return  # the journal has failed: the node stops
            except OSError as error:
                _log.warning("journal upkeep failed and will be retried: %s", error)

    async def replace_files(self) -> None:
        """Return once no file has a block that is dead now. Only one call may run at a time."""
        self._replacing, self._replaced_below = asyncio.Event(), 0
        self.wake()
        await self._replacing.wait()

    def replacing_obstacle(self) -> str:
        """Say what ``replace_files`` waits for."""
        if self._is_short or not self._has_room_to_leave():
            return "has no room to replace its files: free space on its disk"
        if self._stuck:
            return "keeps a file with an unreadable block until that block's segment is sealed"
        return "is replacing its files"

    def admits(self, size_bytes: int) -> bool:
        """Whether there is room for a block of a writer."""
        share = WRITERS_RESERVE if self._is_short else REPAIRS_RESERVE
        return self.pressure < HARD and self._fits(size_bytes, share)

    def admits_repair(self, size_bytes: int) -> bool:
        """Whether there is room for a block that is repaired."""
        return self._fits(size_bytes, REPAIRS_RESERVE)

    def room_text(self) -> str:
        """Explain why there is no space, for an error message."""
        if self.pressure < HARD:
            return "the next file of its journal is not there yet"
        return (
            f"its disk is full up to the hard watermark ({self.used_bytes} of {self.room_bytes} bytes in use); it "
            "accepts blocks again when segments have been sealed"
        )

    def _fits(self, size_bytes: int, reserve: int) -> bool:
        journal = self._journal
        return (
            journal.has_next
            or journal.room_bytes >= size_bytes + self._settings.file_bytes // reserve
        )

    # --- steps ---

    async def _work(self) -> None:
        self._measure()
        while await self._step():
            self._measure()

    async def _step(self) -> bool:
        """Do the most urgent step, and return False if nothing is due."""
        if not self._journal.has_next and await self._make_files():
            return True
        if await self._delete_dead():
            return True
        if self._checkpoint_end < self._journal.current:
            await self._write_checkpoint()
            return True
        return await self._step_of_replacing() or await self._move_live_blocks()

    async def _step_of_replacing(self) -> bool:
        journal = self._journal
        if self._replacing is None:
            return False
        if not self._replaced_below:
            # The next file may be a reused one, with old blocks behind its mark.
            below = journal.current + 2
            await self._disk.forgo_spares(below)
            self._replaced_below, self._replacing_ms = below, self._runtime.monotonic_ms()
            return True
        if min(journal.files) >= self._replaced_below:
            # A deletion may have failed after its file was closed.
            for number in await self._disk.files():
                if number < self._replaced_below:
                    await self._disk.delete(number)
            self._replacing.set()
            self._replacing = None
        elif journal.current < self._replaced_below and self._has_room_to_leave():
            journal.leave_file()
            await self._write_checkpoint()
            return True
        return False

    def _has_room_to_leave(self) -> bool:
        """Whether writers would not notice if the rest of the current file were lost."""
        used_bytes = self.used_bytes + self._journal.room_bytes
        return self._journal.has_next and used_bytes < self._settings.soft_full * self.room_bytes

    async def _make_files(self) -> bool:
        """Try to create the current and the next file, and return whether both exist."""
        size = self._settings.file_bytes
        limit = self._settings.journal_max_bytes
        on_disk = sum(file.size_bytes for file in self._journal.files.values())
        free = self._disk.free_bytes()[0]
        fits = limit is None or on_disk + size <= limit
        ahead = fits and free - self._settings.spared_bytes >= size
        with contextlib.suppress(OSError):
            await self._journal.prepare(ahead=ahead)
        self._is_short = not self._journal.has_next
        return not self._is_short

    def _measure(self) -> None:
        """Set ``pressure`` from the journal's usage and capacity."""
        settings, journal = self._settings, self._journal
        on_disk = sum(file.size_bytes for file in journal.files.values())
        unused = journal.room_bytes if journal.current in journal.files else 0
        unused += settings.file_bytes if journal.has_next else 0
        self.used_bytes = on_disk - unused
        room = on_disk + max(0, self._disk.free_bytes()[0] - settings.spared_bytes)
        if settings.journal_max_bytes is not None:
            room = min(room, settings.journal_max_bytes)
        self.room_bytes = max(0, room - settings.file_bytes)  # one file is always kept ahead
        full = self.used_bytes / self.room_bytes if self.room_bytes else 1.0
        self.pressure = (
            HARD if full >= settings.hard_full else SOFT if full >= settings.soft_full else FINE
        )

    async def _write_checkpoint(self) -> None:
        begun = self._journal.current
        records = 0
        for log in list(self._copies.logs.values()):
            records += self._checkpoint_log(log)
            if records >= CHUNK_RECORDS:
                records = 0
                await self._synced()
                if not self._journal.has_next:
                    await self._make_files()
        self._journal.put(Kind.CHECKPOINT, segment_id=begun)
        ended = self._journal.current
        await self._synced()
        self._checkpointed, self._checkpoint_end = begun, ended

    def _checkpoint_log(self, log: HeldLog) -> int:
        """Write one log's current state to the journal, and return about how many records that took."""
        put, log_id = self._journal.put, log.log_id
        if log.name:
            put(Kind.NAME, log.name.encode(), log_id=log_id)
        if log.floor:
            put(Kind.FLOOR, log_id=log_id, segment_id=log.floor)
        for copy in log.copies.values():
            state = copy.state
            put(
                Kind.COPY, encode_copy(state), era=self._eras[state.incarnation], log_id=log_id,
                segment_id=copy.segment_id, epoch=state.epoch, block=state.last,
            )  # fmt: skip
        return 2 + len(log.copies)

    async def _delete_dead(self) -> bool:
        numbers = self._dead()
        if not numbers:
            return False
        # First sync the floors and moves that made these files obsolete. Files that become obsolete
        # meanwhile wait for the next round.
        await self._synced()
        for number in numbers:
            file = self._journal.files.pop(number)
            self._copies.uses.pop(number, None)
            self._stuck.pop(number, None)
            await file.close()
            await self._disk.delete(number)
        return True

    def _dead(self) -> list[int]:
        return [number for number in self._finished() if not self._live_bytes(number)]

    def _finished(self) -> list[int]:
        """Files that matter only for the blocks in them."""
        before = min(self._checkpointed, self._journal.current)
        return sorted(number for number in self._journal.files if number < before)

    def _live_bytes(self, number: int) -> int:
        use = self._copies.uses.get(number)
        return 0 if use is None else use.live_bytes

    async def _move_live_blocks(self) -> bool:
        """Write some blocks of a mostly dead file again; False: no file is worth it."""
        if self.pressure >= HARD:
            return False
        number = next(filter(self._is_worth_moving, self._finished()), None)
        if number is None:
            return False
        found = await self._pick(number)
        if not found:
            self._stuck[number] = None
            return True
        # Put them in one iteration of the loop, so that they are packed and take less space.
        put = [
            (copy, block, self._put_moved(copy, block, data))
            for copy, block, data in found
            if not copy.is_dropped
        ]
        await self._synced()
        for copy, block, address in put:  # reads now use the new locations
            if not copy.is_dropped and copy.index.file(block) == number:
                self._copies.moved(copy, block, address)
        return True

    def _is_worth_moving(self, number: int) -> bool:
        hurried = self.pressure >= SOFT
        must_go = number < self._replaced_below
        is_old = number <= self._journal.current - OLD_FILES
        if number in self._stuck or not (is_old or hurried or must_go):
            return False
        if must_go and self._runtime.monotonic_ms() >= self._replacing_ms + REPLACING_PATIENCE_MS:
            return True
        share = HURRIED_SHARE if hurried else LIVE_SHARE
        return self._live_bytes(number) <= share * self._settings.file_bytes

    async def _pick(self, file: int) -> list[tuple[Copy, int, Buffer]]:
        """Load a batch of a file's live blocks, from any copies, skipping unreadable ones."""
        found: list[tuple[Copy, int, Buffer]] = []
        size = 0
        for copy in list(self._copies.use(file).copies):
            index = copy.index
            for number in [n for n in range(len(index)) if index.file(n) == file]:
                try:
                    (data,) = await self._reading.load(copy, [number])
                except (Corrupt, OSError) as error:
                    # The block stays in this file, which therefore cannot be deleted yet.
                    _log.warning("block %d of %s is not moved: %s", number, copy.name, error)
                    continue
                except Unavailable:
                    break  # dropped meanwhile
                found.append((copy, number, data))
                size += len(data)
                if size >= MOVE_BYTES or len(found) == MOVE_BLOCKS:
                    return found
        return found

    def _put_moved(self, copy: Copy, number: int, block: Buffer) -> RecordAddress:
        state = copy.state
        return self._journal.put_block(
            Kind.MOVED, memoryview(block), _ignore, is_placed=False,
            era=self._eras[state.incarnation], log_id=copy.log.log_id,
            segment_id=copy.segment_id, epoch=state.epoch, block=number,
        )  # fmt: skip

    async def _synced(self) -> None:
        """Wait until all records are synced, first creating their file if it is missing."""
        while self._journal.current not in self._journal.files:
            if not await self._make_files():
                await self._runtime.sleep_ms(TICK_S * 1000)
        await self._journal.synced()


def _ignore(_error: Exception | None) -> None:
    """Upkeep waits for the sync, not for single records."""
