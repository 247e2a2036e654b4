"""Rewrites a channel's first slice without its removed messages, by ``core/archive/purging.py``."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress

from msgspec import Struct, structs

from woodpecker.errors import Corrupt, InvalidRequest
from woodpecker.streaming.codec.slices import PLAIN, BlockInfo, Entry, decode_block, stored_blocks
from woodpecker.streaming.core.archive import purging
from woodpecker.streaming.core.archive.expiry import limits_of
from woodpecker.streaming.core.archive.records import Policy, Slice
from woodpecker.streaming.node.archive.joining import Abandoned, Join
from woodpecker.streaming.node.archive.keyed_entries import open_entry
from woodpecker.streaming.node.archive.pace import ArchivePace
from woodpecker.streaming.node.archive.store import READ_BYTES, in_portions
from woodpecker.streaming.node.leader import PchannelLeader


class _Trimmed(Struct):
    """A channel that starts within a slice.

    Attributes:
        start, seq: its first offset at the last look, and a seq below which that was recorded.
        done: the start for which nothing is left to do.
        is_expiring: the last purge found only messages that had expired.
        age_s: the retention age by which it judged them.
        abandoned: the start of the last purge that was given up.
    """

    due_ms: float | None
    start: int
    seq: int
    done: int = -1
    is_expiring: bool = False
    age_s: int | None = None
    abandoned: int = -1


class Purges:
    """Remembers since when each channel has started within a slice, and purges those that are due."""

    def __init__(self, leader: PchannelLeader) -> None:
        self._leader = leader
        self._trimmed: dict[int, _Trimmed] = {}
        self._agenda = leader.sequencer.fold.changes.follow(leader.sequencer.fold.starts)

    def channels(self, is_own: Callable[[int], bool]) -> Iterator[int]:
        """Yield the channels that have changed, or still wait for a purge."""
        offsets = self._leader.sequencer.fold.offsets
        for vcid in self._agenda.due():
            if is_own(vcid):
                yield vcid
            else:
                self._trimmed.pop(vcid, None)
            known = self._trimmed.get(vcid)
            if known and vcid in offsets and known.done != offsets[vcid].start:
                self._agenda.add(vcid)

    def look(self, vcid: int, *, is_inherited: bool) -> int | None:
        """Return the offset below which a channel is due for a purge. Call this in each visit."""
        leader, fold = self._leader, self._leader.sequencer.fold
        if (slice_ := purging.trimmed_slice(fold, vcid)) is None:
            self._trimmed.pop(vcid, None)
            return None
        start, now_ms = fold.offsets[vcid].start, leader.runtime.monotonic_ms()
        is_new = vcid not in self._trimmed
        known = self._trimmed.setdefault(vcid, _Trimmed(None, start, fold.next_seq))
        # Readers go by the old start until the record of the new one is durable [C121].
        earlier, is_durable = known.start, known.seq <= leader.sequencer.acked
        if is_durable and start != earlier:
            known.start, known.seq = start, fold.next_seq
        if known.is_expiring and known.age_s != limits_of(fold, vcid)[0]:
            known.done, known.is_expiring = -1, False
        # Damage may lie below the start, so each new start is tried in spite of it [C576].
        if start == known.done or (
            earlier == known.abandoned and leader.archive.damaged.has(slice_)
        ):
            return None
        if known.due_ms is None:
            wait_ms = purging.patience_ms(vcid, leader.settings, is_inherited=is_inherited)
            known.due_ms = now_ms + wait_ms
        is_still = start == earlier and not (is_new or known.is_expiring)
        is_due = now_ms >= known.due_ms or (is_still and purging.frees_much(fold, vcid, slice_))
        return earlier if is_due and is_durable else None

    async def purge(
        self, vcid: int, slice_: Slice, start: int, policy: Policy, pace: ArchivePace
    ) -> None:
        """Remove a slice's messages below an offset that ``look`` returned. Raises: as ``Join``."""
        sequencer, join = self._leader.sequencer, Join(self._leader, pace, vcid, (slice_,), policy)
        known = self._trimmed[vcid]
        rows = await join.index_of(slice_)
        border = sum(row.end_offset <= start for row in rows)
        entries = await _entries(join, slice_, rows[border])
        kept = [entry for entry in entries if entry.end_offset > start]
        ticks = [row.last_tick for row in rows[:border]]
        ticks += [entry.last_tick for entry in entries if entry.end_offset <= start]
        if (rest := await _rest_of(kept[0], start, pace)) is not None:
            kept[0] = rest
            ticks.append(rest.tick + (start - 1 - rest.offset if rest.kind == PLAIN else 0))
        age_s, _ = limits_of(sequencer.fold, vcid)
        is_expiring = bool(ticks) and purging.has_expired(
            sequencer.fold, vcid, ticks[-1], sequencer.age_clock_us
        )
        if ticks and not is_expiring:
            writer = self._leader.archive.new_slice(vcid)
            for entry in kept:
                writer.add(entry)
            first, parts = writer.finish(0, 0)
            head = list(stored_blocks(memoryview(b"".join(parts)), first))
            later = await _counted_from(join, slice_, rows, border + 1, pace)
            await join.write((first, later), [(slice_, rows[border + 1 :])], head)
        known.due_ms, known.done, known.is_expiring = None, start, is_expiring
        known.age_s = age_s

    def note_abandoned(self, vcid: int, start: int) -> None:
        """Do not repeat a purge with this start while its slice counts as damaged."""
        self._trimmed[vcid].abandoned = start


async def _entries(join: Join, slice_: Slice, row: BlockInfo) -> list[Entry]:
    data = await join.read(slice_, (row,))
    with join.reading(slice_) as where:
        return decode_block(data, row, where=where)


async def _rest_of(entry: Entry, start: int, pace: ArchivePace) -> Entry | None:
    """Return an entry without its messages below an offset, or None if it loses none."""
    if entry.offset >= start:
        return None
    marks, rest = bytearray(), None
    pace.start()
    try:
        opened = open_entry(entry)
        for records in opened.steps():
            marks.extend(entry.offset + record.offset_delta >= start for record in records)
            await pace.rest()
    except Corrupt, InvalidRequest:
        # A Kafka batch that cannot be unpacked here stays whole.
        return None
    if any(marks) and not all(marks):
        for step in opened.only(bytes(marks)):
            rest = step
            await pace.rest()
    return rest


async def _counted_from(
    join: Join, slice_: Slice, rows: Sequence[BlockInfo], border: int, pace: ArchivePace
) -> Slice:
    """Return a slice's description with the counts of only the blocks from ``border`` on.

    The index has no counts, so the shorter side is decoded, unless removed blocks are damaged.
    """
    if 2 * border < len(rows):
        with suppress(Abandoned):
            gone, gone_bytes = await _counts(join, slice_, rows[:border], pace)
            return structs.replace(
                slice_,
                messages=slice_.messages - gone,
                content_bytes=slice_.content_bytes - gone_bytes,
            )
    messages, content_bytes = await _counts(join, slice_, rows[border:], pace)
    return structs.replace(slice_, messages=messages, content_bytes=content_bytes)


async def _counts(
    join: Join, slice_: Slice, rows: Sequence[BlockInfo], pace: ArchivePace
) -> tuple[int, int]:
    messages = content_bytes = 0
    for some in in_portions(rows, READ_BYTES):
        data = await join.read(slice_, some)
        pace.start()
        for row in some:
            with join.reading(slice_) as where:
                found = decode_block(
                    data[row.at - some[0].at :][: row.size_bytes], row, where=where
                )
            messages += sum(entry.messages for entry in found)
            content_bytes += sum(entry.size_bytes for entry in found)
            await pace.rest()
    return messages, content_bytes
