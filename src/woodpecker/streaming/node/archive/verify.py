"""Checks the archives of a pchannel from the store alone, whether or not a leader is serving it."""

from __future__ import annotations

from woodpecker.errors import Corrupt, NotFound
from woodpecker.lazy_dataclasses import dataclass
from woodpecker.runtime.runtime import Runtime
from woodpecker.streaming.codec.slices import BlockInfo, Entry, decode_block, stored_blocks
from woodpecker.streaming.core.archive.records import Slice
from woodpecker.streaming.core.archive.rules import name_of
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.node.read.lineage import Lineage
from woodpecker.streaming.node.upkeep.checkpoints import Progress, fold_rest, load_checkpoint

FOLD_TRIES = 3


@dataclass(slots=True, kw_only=True)
class Verified:
    """How much of an archive was read and found sound. ``bytes`` is its stored size."""

    slices: int = 0
    messages: int = 0
    bytes: int = 0


class ArchiveVerifier:
    """Reads every listed slice of a channel, and checks its digests, its order and its bounds."""

    def __init__(self, lineage: Lineage, records: StreamRecords, runtime: Runtime) -> None:
        self._lineage = lineage
        self._log = lineage.log
        self._records = records
        self._runtime = runtime
        self._fold: Fold | None = None

    async def verify(self, vcid: int, into: Verified) -> None:
        """Check one channel, and add what was checked to ``into``.

        Raises: Corrupt, which names the first damage; Unavailable.
        """
        fold = await self.fold()
        # The slices that rounds add from now on are left out, so that this ends.
        offset, end_offset = 0, fold.archives.of(vcid).end_offset
        self._check_list(fold, vcid)
        while True:
            archive = fold.archives.of(vcid)
            number = archive.at_offset(offset)
            if number == len(archive.slices) or archive.slices[number].first_offset >= end_offset:
                return
            one = archive.slices[number]
            try:
                await self._check_slice(fold, one)
            except NotFound as error:
                # A leader may have merged or dropped the slice since the fold was loaded.
                fold = await self._load()
                if fold.archives.of(vcid).find((one.place,)) is not None:
                    raise Corrupt(f"{self._where(one)}: {error}", where=self._where(one)) from error
                continue
            offset = one.end_offset
            into.slices += 1
            into.messages += one.messages
            into.bytes += one.size_bytes

    async def fold(self) -> Fold:
        """Return the fold by which the archives are checked. Raises: Corrupt, Unavailable."""
        return self._fold or await self._load()

    async def _load(self) -> Fold:
        tries = FOLD_TRIES
        while True:
            fold = await load_checkpoint(self._records, self._log, self._runtime)
            try:
                await fold_rest(
                    self._log, fold, max(await self._log.tail(), fold.next_seq), Progress()
                )
            except Corrupt:
                # A leader may have trimmed the log past the checkpoint that was loaded.
                tries -= 1
                if not tries or await self._log.earliest() <= fold.next_seq:
                    raise
            else:
                self._fold = fold
                return fold

    def _check_list(self, fold: Fold, vcid: int) -> None:
        archive, offset, seq = fold.archives.of(vcid), 0, 0
        for one in archive.slices:
            is_within = one.end_offset <= archive.end_offset and one.end_seq <= archive.end_seq
            if one.first_offset < offset or one.first_seq < seq or not is_within:
                raise self._corrupt(
                    one, "it overlaps the slice before it or the end of the archive"
                )
            offset, seq = one.end_offset, one.end_seq

    async def _check_slice(self, fold: Fold, one: Slice) -> None:
        stored, where = fold.archive_objects[one.token], self._where(one)
        data = await self._lineage.objects_of(stored).read(
            name_of(stored), start=one.at, length=one.size_bytes, storage=stored.storage
        )
        first: Entry | None = None
        end, messages = (0, 0, -1), 0
        for block, block_data in stored_blocks(memoryview(data), one, where=where):
            for entry in decode_block(block_data, block, where=where):
                if entry.offset < end[0] or entry.seq < end[1] or entry.tick <= end[2]:
                    raise self._corrupt(one, f"offset {entry.offset} is out of order")
                first, end, messages = first or entry, _end_of(entry), messages + entry.messages
            if end != _end_of(block):
                raise self._corrupt(one, f"its index is wrong at offset {block.end_offset}")
        begin = None if first is None else (first.offset, first.seq, first.tick)
        listed = (one.first_offset, one.first_seq, one.first_tick), _end_of(one), one.messages
        if (begin, end, messages) != listed:
            raise self._corrupt(one, "it does not hold the messages that the log lists for it")

    def _where(self, one: Slice) -> str:
        return (
            f"log {self._log.name!r}, slice of offsets {one.first_offset} to {one.end_offset - 1} "
            f"in archive object {one.token:016x}"
        )

    def _corrupt(self, one: Slice, text: str) -> Corrupt:
        return Corrupt(f"{self._where(one)}: {text}", where=self._where(one))


def _end_of(part: Entry | BlockInfo | Slice) -> tuple[int, int, int]:
    return part.end_offset, part.end_seq, part.last_tick
