"""Translates Kafka offsets and timestamps into places in the log."""

from __future__ import annotations

from woodpecker.kafka.backend.fetcher import BatchFetcher
from woodpecker.kafka.backend.log_state import LogState
from woodpecker.streaming.core.admission import gone
from woodpecker.streaming.core.marks import Place
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.node.leader import PchannelLeader


class OffsetLocator:
    """Finds where one channel's offsets lie in the log, and which is the first that is retained.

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
        self._aged = 0  # everything below this seq has expired
        self._log = log

    async def start(self, wanted: int = 0) -> int:
        """Return the log start offset after trims of the log and the channel's own retention.

        Args:
            wanted: The offset that a client asks for. Older messages that have no offsets yet are
                ignored if they lie below it.

        Raises:
            Refused: GONE, or LATER if the first offset is not known yet.
            OutOfRange: The log was trimmed during the search.
        """
        fold = self._leader.sequencer.fold
        channel, offsets = fold.vchannels.get(self._vcid), fold.offsets.get(self._vcid)
        if channel is None or offsets is None:
            raise Refused(gone(self._vcid))
        if channel.retention_age_s is not None and not self.ignores_age:
            self._aged = await self._log.kept_from(channel)
        elif self._aged:
            # What the age has hidden is shown again, so the cached start is too late.
            self._start, self._aged = (-1, 0), 0
        seq = max(self._leader.earliest, channel.trim_before, self._aged)
        if seq <= channel.seq >= fold.counted_from:
            return offsets.start
        seq = max(seq, channel.seq)
        if self._start[0] != seq:
            if seq < fold.counted_from and not await self._leader.index.knows_older():
                return _not_counted(wanted, fold.counted_from - channel.seq)
            self._start = seq, await self._first_from(seq)
        return max(offsets.start, self._start[1])

    async def of_offset(self, offset: int) -> Place:
        """Return the place from which a scan finds a retained offset."""
        return await self._kept(await self._leader.index.place_of_offset(self._vcid, offset))

    async def of_time(self, time_ms: int) -> Place:
        """Return a place below which every create time is earlier than ``time_ms``."""
        return await self._kept(await self._leader.index.place_of_time(self._vcid, time_ms))

    async def seq_of(self, offset: int) -> int:
        """Return the seq of the batch that holds the offset, or the tail."""
        return await self._fetching.seq_of(offset, await self.of_offset(offset))

    async def _first_from(self, seq: int) -> int:
        """Return the first offset in a batch that begins at ``seq`` or later, or else the end."""
        tail = self._leader.sequencer.acked, self._fetching.end
        known = await self._leader.index.offset_from(self._vcid, seq, tail)
        return await self._fetching.first_offset(seq, known)

    async def _kept(self, place: Place) -> Place:
        """Return ``place``, or the first retained place if it has been trimmed."""
        fold = self._leader.sequencer.fold
        floor = max(self._leader.earliest, fold.vchannels[self._vcid].seq)
        if place[0] >= floor:
            return place
        if self._start[0] >= floor:
            return self._start
        # From there on batches carry their own offsets, so the 0 is never used.
        return max(floor, fold.counted_from), 0


def _not_counted(wanted: int, first: int) -> int:
    """Return ``first``, below which no offsets exist yet. Raise Refused if ``wanted`` is lower."""
    if wanted >= first:
        return first
    text = "the messages from before feature level 2 are being counted: ask again"
    raise Refused(Refusal(kind=ErrorCode.LATER, message=text))
