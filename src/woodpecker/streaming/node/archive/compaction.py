"""The two passes that compact one channel. ``core/archive/compaction.py`` has the rules."""

from collections.abc import AsyncGenerator, Mapping
from contextlib import aclosing, closing

from msgspec import structs

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.errors import Corrupt, NotFound
from woodpecker.log.rules.staleness import StaleMetadata
from woodpecker.streaming.codec.slices import PLAIN, Entry, SliceWriter, decode_block, stored_blocks
from woodpecker.streaming.core.archive.compaction import (
    MARKS_A_KEY,
    Due,
    has_expired,
    is_superseded,
    may_drop_tombstone,
    piece_weight,
    to_map,
    weight_of,
)
from woodpecker.streaming.core.archive.key_map import KeyMap
from woodpecker.streaming.core.archive.marks import Marks
from woodpecker.streaming.core.archive.merging import slice_bytes_of
from woodpecker.streaming.core.archive.moved_keys import is_stray, kept_from
from woodpecker.streaming.core.archive.records import Policy, Slice
from woodpecker.streaming.core.removal import NOT_HELD, Limit, Removal
from woodpecker.streaming.node.archive.keyed_entries import KafkaEntry, NativeEntry, open_entry
from woodpecker.streaming.node.archive.pace import ArchivePace
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.read.message_holds import limit_for

RECORDS_A_TURN = 75  # less than a millisecond
ENTRY_RECORDS = 4  # opening an entry costs about as much as this many records


class Damaged(Exception):
    """Reports a slice that is listed and cannot be read."""

    def __init__(self, of: Slice, error: Exception) -> None:
        super().__init__(str(error))
        self.location = of.location


@dataclass(slots=True)
class Cleaned:
    """What the second pass made of one slice, or of one piece of a large slice.

    Attributes:
        writer: the remaining messages, or None if the slice stays as it is.
        is_last: no further piece of the slice follows.
        has_new_tombstones: this compaction removed the older values of a tombstone that stays.
        has_old_tombstones: an earlier compaction did so, and the tombstone has not expired yet.
        tombstones_end: the seq and index after the last tombstone that was removed.
    """

    old: Slice
    writer: SliceWriter | None = None
    is_last: bool = False
    has_new_tombstones: bool = False
    has_old_tombstones: bool = False
    has_unreadable: bool = False
    tombstones_end: tuple[int, int] = (0, 0)


def tombstone_limit(leader: PchannelLeader, vcid: int) -> Limit:
    """Return how far a channel's tombstones may be removed now. The holds must be loaded."""
    limit = limit_for(leader, vcid, Removal.TOMBSTONES)
    cuts, erasure = leader.sequencer.fold.growths.of(vcid), leader.archive.erasures.get(vcid)
    return structs.replace(limit, offset=kept_from(cuts, erasure, limit.offset))


class CompactionPass:
    """One compaction of one channel. It changes nothing; the caller records its results.

    Attributes:
        clean_offset: the channel is clean below this offset once all results are recorded.

    Args:
        loaded: the bytes of slices that have been read already, by their locations.
    """

    def __init__(
        self,
        leader: PchannelLeader,
        pace: ArchivePace,
        vcid: int,
        policy: Policy,
        loaded: Mapping[tuple[int, int], memoryview],
    ) -> None:
        self._leader = leader
        self._pace = pace
        self._vcid = vcid
        self._policy = policy
        self._loaded = loaded
        archive = leader.sequencer.fold.archives.of(vcid)
        self._clean_before = self.clean_offset = archive.clean_offset
        unreadable = (slice_.end_offset for slice_ in archive.slices if slice_.has_unreadable)
        # No tombstone from this offset on may go. The second pass finds it exactly.
        self._unreadable_offset = next(unreadable, 1 << 63)
        self._last_offset = archive.slices[-1].end_offset - 1 if archive.slices else -1
        self._end_offset = NOT_HELD
        self._cuts = leader.sequencer.fold.growths.of(vcid)
        self._erasure = leader.archive.erasures.get(vcid)
        # A later cut lies beyond all that is archived now.
        self._kept_from = kept_from(self._cuts, self._erasure, NOT_HELD)
        self._work = 0

    async def run(self, due: Due, most_keys: int) -> AsyncGenerator[Cleaned]:
        """Yield the result for each slice, oldest first [C62]. It ends early if the policy changes.

        Raises: Damaged, Unavailable; InvalidRequest: a library is missing.
        """
        self._end_offset = due.end_offset
        most_keys = min(most_keys, sum(slice_.messages for slice_ in due.dirty))
        first = max(self._clean_before, due.dirty[0].first_offset if due.dirty else 0)
        with (
            closing(KeyMap(most_keys, bytes.fromhex(self._leader.runtime.token()))) as keys,
            closing(Marks(first, MARKS_A_KEY * most_keys)) as marks,
        ):
            for slice_ in to_map(due):
                if not self._is_wanted or not await self._map_slice(slice_, keys, marks):
                    break
            for slice_ in due.to_read:
                if not self._is_wanted or slice_.first_offset >= self.clean_offset:
                    return
                async with aclosing(self._clean_slice(slice_, keys, marks)) as pieces:
                    async for cleaned in pieces:
                        yield cleaned

    @property
    def _is_wanted(self) -> bool:
        return self._leader.sequencer.fold.policies.of(self._vcid) == self._policy

    # --- the first pass ---

    async def _map_slice(self, of: Slice, keys: KeyMap, marks: Marks) -> bool:
        """Put the dirty keys of a slice into the map. Return False at a hold, or if it is full."""
        async with aclosing(self._entries(of)) as blocks:
            async for entries in blocks:
                for entry in entries:
                    is_dirty = entry.end_offset > self._clean_before
                    if is_dirty and not await self._map_entry(entry, keys, marks):
                        return False
        self.clean_offset = max(self._clean_before, min(of.end_offset, self._end_offset))
        return True

    async def _map_entry(self, entry: Entry, keys: KeyMap, marks: Marks) -> bool:
        try:
            for records in open_entry(entry).steps():
                for record in records:
                    offset = entry.offset + record.offset_delta
                    if offset < self._clean_before:
                        continue
                    if offset >= self._end_offset:
                        self.clean_offset = max(self._clean_before, self._end_offset)
                        return False
                    older = -1 if record.key is None else keys.put(record.key, offset)
                    if older is None:
                        self.clean_offset = offset
                        return False
                    marks.note(offset, older, is_tombstone=record.is_tombstone)
                await self._worked(len(records))
        except Corrupt:
            # None of its keys was mapped, and the second pass keeps it.
            pass
        return True

    # --- the second pass ---

    async def _clean_slice(self, of: Slice, keys: KeyMap, marks: Marks) -> AsyncGenerator[Cleaned]:
        leader, vcid = self._leader, self._vcid
        cleaned, writer, weight = Cleaned(of), leader.archive.new_slice(vcid), 0
        full_weight = piece_weight(of, slice_bytes_of(leader.sequencer.fold, vcid, leader.settings))
        # Other partitions are waited for offset by offset, because a busy slice never ends below that.
        limit = limit_for(leader, vcid, Removal.TOMBSTONES)
        is_expired = has_expired(of, self._policy, leader.sequencer.age_clock_us, limit)
        async with aclosing(self._entries(of)) as blocks:
            async for entries in blocks:
                for entry in entries:
                    if weight >= full_weight:
                        cleaned.writer = writer
                        yield cleaned
                        writer, weight = leader.archive.new_slice(vcid), 0
                        cleaned = Cleaned(of, writer, tombstones_end=cleaned.tombstones_end)
                    try:
                        rest = await self._clean_entry(
                            entry, keys, marks, cleaned, is_expired=is_expired
                        )
                    except Corrupt:
                        rest, cleaned.has_unreadable = entry, True
                        self._unreadable_offset = min(self._unreadable_offset, entry.offset)
                    if rest is not entry:
                        cleaned.writer = writer
                    if rest is not None:
                        writer.add(rest)
                        # A batch can grow when it is compressed again, which must not add pieces.
                        weight += weight_of(min(rest.size_bytes, entry.size_bytes), rest.messages)
                    await self._worked(1)
        cleaned.is_last = True
        yield cleaned

    async def _clean_entry(
        self, entry: Entry, keys: KeyMap, marks: Marks, cleaned: Cleaned, *, is_expired: bool
    ) -> Entry | None:
        """Return what remains of an entry. Raises: Corrupt: it cannot be unpacked."""
        if entry.offset >= self.clean_offset:
            return entry
        opened, kept = None, marks.kept(entry.offset, entry.end_offset, entry.messages)
        if kept is None:
            opened = open_entry(entry)
            kept = await self._judge(entry, opened, keys, cleaned, is_expired=is_expired)
        return await self._rest_of(entry, kept, opened)

    async def _rest_of(
        self, entry: Entry, kept: bytes, opened: KafkaEntry | NativeEntry | None = None
    ) -> Entry | None:
        if 0 not in kept:
            return entry
        rest = None
        for rest in (opened or open_entry(entry)).only(kept) if 1 in kept else ():
            if rest is None:
                await self._worked(min(len(kept) + entry.size_bytes // 256, RECORDS_A_TURN))
        return rest

    async def _judge(
        self,
        entry: Entry,
        opened: KafkaEntry | NativeEntry,
        keys: KeyMap,
        cleaned: Cleaned,
        *,
        is_expired: bool,
    ) -> bytes:
        """Return for each message whether it stays, by looking up its key. Raises: Corrupt."""
        kept = bytearray()
        for records in opened.steps():
            for record in records:
                offset = entry.offset + record.offset_delta
                if record.key is None or offset >= self.clean_offset:
                    kept.append(True)
                elif is_superseded(offset, keys.get(record.key)):
                    kept.append(False)
                elif (
                    not record.is_tombstone
                    or is_stray(record.key, offset, self._cuts, self._erasure)
                    or self._keeps(
                        offset, cleaned, is_expired=is_expired and offset < self._kept_from
                    )
                ):
                    kept.append(True)
                else:
                    kept.append(False)
                    cleaned.tombstones_end = _position_after(entry, record.offset_delta)
            await self._worked(len(records))
        return bytes(kept)

    def _keeps(self, offset: int, cleaned: Cleaned, *, is_expired: bool) -> bool:
        """Return whether a tombstone stays that is its key's newest message, and note why [C63]."""
        follows_unreadable = offset >= self._unreadable_offset
        if may_drop_tombstone(
            offset,
            clean_to=self._clean_before,
            has_expired=is_expired,
            follows_unreadable=follows_unreadable,
            is_last=offset >= self._last_offset,
        ):
            return False
        # A time on the slice would make it due again and again. A later compaction gives it one.
        if follows_unreadable or (is_expired and offset < self._clean_before):
            return True
        if offset >= self._clean_before or not cleaned.old.tombstones_us:
            cleaned.has_new_tombstones = True
        else:
            cleaned.has_old_tombstones = True
        return True

    # --- reading ---

    async def _entries(self, of: Slice) -> AsyncGenerator[list[Entry]]:
        """Yield a slice's entries block by block. One that expires meanwhile just ends."""
        store = self._leader.archive
        where = store.where(of)
        try:
            if of.location in self._loaded:
                for block, data in stored_blocks(self._loaded[of.location], of, where=where):
                    yield decode_block(data, block, where=where)
                    await self._pace.rest()
                return
            async for entries in store.entries(of):
                self._pace.start()
                yield entries
                await self._pace.rest()
        except StaleMetadata:
            raise
        except (NotFound, Corrupt) as error:
            if self._leader.sequencer.fold.archives.of(self._vcid).find((of.location,)) is not None:
                raise Damaged(of, error) from error

    async def _worked(self, records: int) -> None:
        # An empty step has validated the records of a large batch.
        self._work += (records or RECORDS_A_TURN) + ENTRY_RECORDS
        if self._work >= RECORDS_A_TURN:
            self._work = 0
            await self._pace.rest()


def _position_after(entry: Entry, index: int) -> tuple[int, int]:
    return (entry.seq + index, 1) if entry.kind == PLAIN else (entry.seq, index + 1)
