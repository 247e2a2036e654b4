"""Translates Kafka offsets and timestamps into places in the log or the archive."""

from __future__ import annotations

from collections.abc import Sequence

from woodpecker.errors import OutOfRange
from woodpecker.kafka.backend.fetcher import BatchFetcher
from woodpecker.kafka.backend.log_state import LogState
from woodpecker.streaming.core.admission import gone
from woodpecker.streaming.core.archive_records import Slice
from woodpecker.streaming.core.archive_search import Wanted, first_seq, log_begins
from woodpecker.streaming.core.fold import Vchannel
from woodpecker.streaming.core.marks import Place
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.node.leader import PchannelLeader


class OffsetLocator:
    """Finds where one channel's offsets lie, and which is the first that is retained.

    It runs on one event loop.

    Attributes:
        ignores_age: The topic is compacted, so a retention age that is still in the log hides
            nothing [C37].
    """

    def __init__(
        self, leader: PchannelLeader, vcid: int, fetching: BatchFetcher, log: LogState
    ) -> None:
        self.ignores_age = False
        self._leader = leader
        self._vcid = vcid
        self._fetching = fetching
        self._start = (-1, 0)  # a seq, and the offset of the first message there
        self._hidden = (Wanted(), 0)  # bounds, and the end of the last entry of a slice below them
        self._log = log

    async def start(self, wanted: int = 0) -> int:
        """Return the log start offset, which follows the channel's start and its retention age.

        A gap that follows the last hidden message is not hidden, because a consumer may stand in it.

        Args:
            wanted: The offset that a client asks for. Nothing is read to find out how much is hidden
                far below it, so the result may then be lower.

        Raises:
            Refused: GONE, or LATER if the first offset is not known yet.
            OutOfRange: The log was trimmed during the search.
        """
        leader, fold = self._leader, self._leader.sequencer.fold
        channel, archive = self._channel(), fold.archives.of(self._vcid)
        has_age = channel.retention_age_s is not None and not self.ignores_age
        start, seq = fold.offsets[self._vcid].start, max(channel.seq, channel.trim_before)
        if seq < leader.earliest:
            seq = first_seq(fold, self._vcid, leader.sequencer.low, leader.earliest)
        if archive.slices:
            if not has_age and seq <= archive.slices[0].first_seq:
                return start
            bounds = Wanted(seq=seq, tick=self._log.aged_tick(channel) if has_age else -1)
            number = bounds.first_in(archive.slices)
            start = max(start, await self._hidden_below(bounds, archive.slices, number, wanted))
            if number < len(archive.slices):
                return start
        if has_age:
            seq = max(seq, await self._log.kept_from(channel))
            if fold.archives.of(self._vcid) is not archive:
                # The search may have missed messages that have left the log meanwhile.
                return await self.start(wanted)
        is_counted = archive.end_seq > 0 or channel.seq >= fold.counted_from
        if is_counted and (seq == channel.seq or seq <= self._log_begins()):
            self._start = (-1, 0)
            return start
        if self._start[0] != seq:
            if seq < fold.counted_from and not await leader.index.knows_older():
                return _not_counted(wanted, fold.counted_from - channel.seq)
            self._start = seq, await self._first_from(seq)
        return max(start, self._start[1])

    async def of_offset(self, offset: int) -> Place:
        """Return the place from which a scan of the log finds a retained offset.

        Raises:
            OutOfRange: The offset is in the archive by now.
        """
        place = await self._leader.index.place_of_offset(self._vcid, offset)
        if offset < self._leader.sequencer.fold.archives.of(self._vcid).end_offset:
            raise OutOfRange(f"offset {offset} is no longer in the log")
        return self._kept(place)

    async def of_time(self, time_ms: int) -> Place:
        """Return a place in the log below which, outside the archive, every create time is earlier."""
        return self._kept(await self._leader.index.place_of_time(self._vcid, time_ms))

    async def seq_of(self, offset: int) -> int:
        """Return the seq of the batch that holds the offset or follows it, or else the tail."""
        if offset < self._leader.sequencer.fold.archives.of(self._vcid).end_offset:
            block = await self._leader.slices.block(self._vcid, Wanted(offset=offset))
            if block.entries:
                return block.entries[0].seq
            return self._leader.sequencer.fold.archives.of(self._vcid).end_seq
        return await self._fetching.seq_of(offset, await self.of_offset(offset))

    def _channel(self) -> Vchannel:
        channel = self._leader.sequencer.fold.vchannels.get(self._vcid)
        if channel is None:
            raise Refused(gone(self._vcid))
        return channel

    def _log_begins(self) -> int:
        self._channel()  # it may have been deleted during a search
        sequencer = self._leader.sequencer
        return log_begins(sequencer.fold, self._vcid, sequencer.low)

    async def _hidden_below(
        self, bounds: Wanted, slices: Sequence[Slice], number: int, wanted: int
    ) -> int:
        """Return the end of the last entry below ``bounds``, which lie in or before this slice."""
        hidden = slices[number - 1].end_offset if number else 0
        if number == len(slices) or bounds.is_at_start_of(slices[number]):
            return hidden
        if self._hidden[0] != bounds and wanted < slices[number].end_offset:
            block = await self._leader.slices.block(self._vcid, bounds)
            # As in the log, a batch that was trimmed in part is hidden whole.
            cut = [one.end_offset for one in block.entries[:1] if one.seq < bounds.seq]
            self._hidden = bounds, max([block.offset_before, *cut])
        known, offset = self._hidden
        return max(hidden, offset) if known.tick <= bounds.tick else hidden

    async def _first_from(self, seq: int) -> int:
        """Return the first offset in a batch that begins at ``seq`` or later, or else the end."""
        tail = self._leader.sequencer.acked, self._fetching.end
        known = await self._leader.index.offset_from(self._vcid, seq, tail)
        return await self._fetching.first_offset(seq, known)

    def _kept(self, place: Place) -> Place:
        """Return ``place``, or a later one if the log is trimmed or not needed there [C57]."""
        fold, begins = self._leader.sequencer.fold, self._log_begins()
        archive, floor = fold.archives.of(self._vcid), max(self._leader.earliest, begins)
        if place[0] >= floor:
            return place
        if archive.end_seq > 0 and floor == begins:
            return floor, archive.end_offset
        if self._start[0] >= floor:
            return self._start
        # From there on batches carry their own offsets, so the 0 is never used.
        return max(floor, fold.counted_from), 0


def _not_counted(wanted: int, first: int) -> int:
    """Return ``first``, below which no offsets exist yet. Raise Refused if ``wanted`` is lower."""
    if wanted >= first:
        return first
    text = "the messages from before feature level 2 are being counted: try again"
    raise Refused(Refusal(kind=ErrorCode.LATER, message=text))
