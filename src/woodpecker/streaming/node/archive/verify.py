"""Checks the archives of a pchannel from the store alone, whether or not a leader is serving it."""

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.errors import Corrupt, NotFound
from woodpecker.log.rules.staleness import StaleMetadata
from woodpecker.streaming.codec.slices import BlockInfo, Entry, decode_block
from woodpecker.streaming.core.archive.records import Slice
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.node.archive.checked_blocks import (
    MOST_NAMED,
    DamagedOffsets,
    Kept,
    kept_in,
    read_blocks,
)
from woodpecker.streaming.node.archive.resolving import SliceBytes, objects_text
from woodpecker.streaming.node.read.lineage import Lineage
from woodpecker.streaming.node.upkeep.checkpoints import ReplayProgress, fold_rest, load_checkpoint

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

        Raises: Corrupt, which names the damaged offsets [C576]; Unavailable.
        """
        fold = await self.fold()
        # The slices that rounds add from now on are left out, so that this ends.
        offset, end_offset = 0, fold.archives.of(vcid).end_offset
        self._check_list(fold, vcid)
        damage: list[Corrupt] = []
        while len(damage) < MOST_NAMED:
            archive = fold.archives.of(vcid)
            number = archive.at_offset(offset)
            if number == len(archive.slices) or archive.slices[number].first_offset >= end_offset:
                break
            slice_ = archive.slices[number]
            try:
                await self._check_slice(fold, slice_, kept_in(fold, vcid), offset, into)
            except NotFound as error:
                # A leader may have merged or dropped the slice since the fold was loaded.
                fold = await self._load()
                if fold.archives.of(vcid).find((slice_.location,)) is None:
                    continue
                damage.append(self._corrupt(slice_, str(error)))
            except StaleMetadata:
                raise
            except Corrupt as error:
                # The original's traceback would keep the data in memory.
                damage.append(Corrupt(str(error), where=error.where))
            offset = slice_.end_offset
        if damage:
            rest = f"; nothing from offset {offset} on was checked"
            text = "; ".join(map(str, damage)) + (rest if len(damage) == MOST_NAMED else "")
            raise Corrupt(text, where=damage[0].where)

    async def fold(self) -> Fold:
        """Return the fold by which the archives are checked. Raises: Corrupt, Unavailable."""
        return self._fold or await self._load()

    async def _load(self) -> Fold:
        tries = FOLD_TRIES
        while True:
            fold = await load_checkpoint(self._records, self._log, self._runtime)
            try:
                await fold_rest(
                    self._log, fold, max(await self._log.tail(), fold.next_seq), ReplayProgress()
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
        for slice_ in archive.slices:
            is_within = (
                slice_.end_offset <= archive.end_offset and slice_.end_seq <= archive.end_seq
            )
            if slice_.first_offset < offset or slice_.first_seq < seq or not is_within:
                raise self._corrupt(
                    slice_, "it overlaps the slice before it or the end of the archive"
                )
            offset, seq = slice_.end_offset, slice_.end_seq

    async def _check_slice(
        self, fold: Fold, slice_: Slice, kept: Kept, counted: int, into: Verified
    ) -> None:
        """Check a slice. It may have been joined with those below the offset ``counted``."""
        where = self._where(slice_)
        read = SliceBytes(slice_, fold.archive_objects, self._lineage.objects_of, where).read
        damaged = DamagedOffsets(f"log {self._log.name!r}, {objects_text(slice_)}")
        begin: tuple[int, int, int] | None = None
        end, messages, repeated, is_whole = (0, 0, -1), 0, 0, True
        async for block, data in read_blocks(read, slice_, where):
            try:
                entries = decode_block(data, block)
            except Corrupt:
                if kept.needs(block):
                    damaged.add(max(end[0], slice_.first_offset), block.end_offset)
                end, is_whole = _end_of(block), False
                continue
            for entry in entries:
                if entry.offset < end[0] or entry.seq < end[1] or entry.tick <= end[2]:
                    raise self._corrupt(slice_, f"offset {entry.offset} is out of order")
                begin, end = begin or (entry.offset, entry.seq, entry.tick), _end_of(entry)
                messages += entry.messages
                repeated += entry.messages if entry.offset < counted else 0
            if end != _end_of(block):
                raise self._corrupt(slice_, f"its index is wrong at offset {block.end_offset}")
        damaged.check()
        listed = (
            (slice_.first_offset, slice_.first_seq, slice_.first_tick),
            _end_of(slice_),
            slice_.messages,
        )
        if is_whole and (begin, end, messages) != listed:
            raise self._corrupt(slice_, "it does not hold the messages that the log lists for it")
        into.slices += 1
        into.messages += messages - repeated
        into.bytes += slice_.size_bytes

    def _where(self, slice_: Slice) -> str:
        return (
            f"log {self._log.name!r}, slice of offsets {slice_.first_offset} to "
            f"{slice_.end_offset - 1} in {objects_text(slice_)}"
        )

    def _corrupt(self, slice_: Slice, text: str) -> Corrupt:
        return Corrupt(f"{self._where(slice_)}: {text}", where=self._where(slice_))


def _end_of(part: Entry | BlockInfo | Slice) -> tuple[int, int, int]:
    return part.end_offset, part.end_seq, part.last_tick
