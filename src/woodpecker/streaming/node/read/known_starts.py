"""Keeps the starts of a leader's channels, and writes the records that move them.

``core/read/start.py`` has the rules, and ``moving_starts.py`` finds out where a start has to move.
"""

from collections.abc import Callable

from woodpecker.streaming.core.archive.search import first_seq
from woodpecker.streaming.core.batch_meta import BatchMeta, Cut, Delete, ExactCut, Trim
from woodpecker.streaming.core.read.start import (
    ChannelStart,
    channel_in,
    moves_start,
    stored_start,
)
from woodpecker.streaming.core.removal import UnfinishedRemoval
from woodpecker.streaming.node.sequencer import Sequencer


class KnownStarts:
    """Answers from memory where a channel begins. A deleted channel raises Refused (GONE).

    Args:
        log_earliest: returns the first seq of the log.
        write: the leader's ``write_record``.

    Attributes:
        watchers: are called with a vcid when that channel's durable start may have moved.
        unfinished: by vcid, the removal that holders have stopped. A successor learns of it from
            the replica's next snapshot, or from the mirror's next copy.
    """

    def __init__(
        self,
        sequencer: Sequencer,
        log_earliest: Callable[[], int],
        write: Callable[..., BatchMeta],
    ) -> None:
        self._sequencer = sequencer
        self._fold = sequencer.fold
        self._log_earliest = log_earliest
        self._write = write
        self.watchers: list[Callable[[int], None]] = []
        self.unfinished: dict[int, UnfinishedRemoval] = {}
        # Each start is valid for as long as the fold has the seq and the offset beside it.
        self._starts: dict[int, tuple[tuple[int, int], ChannelStart]] = {}
        # The seq of each record in flight, with the start before that record.
        self._in_flight: dict[int, dict[int, ChannelStart]] = {}

    def sequenced(self, vcid: int) -> ChannelStart:
        """Return the start after all records in flight. What lies below it may be unreadable."""
        stored, known = self._stored(vcid), self._starts.get(vcid)
        if known is None or known[0] != stored:
            known = self._starts[vcid] = stored, stored_start(self._fold, vcid, stored[0])
        return known[1]

    def durable(self, vcid: int) -> ChannelStart:
        """Return the start that clients may be told [C121]."""
        in_flight = self._in_flight.get(vcid)
        return next(iter(in_flight.values())) if in_flight else self.sequenced(vcid)

    def settled(self, vcid: int) -> ChannelStart | None:
        """Return the start if it is exact and durable, which is the usual case."""
        start = self.sequenced(vcid)
        return start if start.is_exact and vcid not in self._in_flight else None

    def is_moving(self, vcid: int) -> bool:
        """Return whether a record that moves the start is not durable yet."""
        return vcid in self._in_flight

    def move(self, vcid: int, record: Trim | Cut) -> None:
        """Write a record, unless the start is there already [C120]. Raises: Refused."""
        if moves_start(self._fold, vcid, record):
            before = self.sequenced(vcid)
            meta = self._write(record, vcid=vcid)
            self._in_flight.setdefault(vcid, {})[meta.seq] = before
            if isinstance(record, ExactCut):
                self.remember(vcid, before.after(record))

    def remember(self, vcid: int, start: ChannelStart) -> None:
        """Keep a description of the present start that says more than the fold does."""
        self._starts[vcid] = self._stored(vcid), start
        self._tell(vcid)

    def acknowledged(self, meta: BatchMeta) -> None:
        """Take note of the next durable record, before any reader is shown it."""
        vcid = meta.column.vcid
        if in_flight := self._in_flight.get(vcid):
            in_flight.pop(meta.seq, None)
            if not in_flight:
                del self._in_flight[vcid]
        if isinstance(meta.column.body, Delete):
            self._starts.pop(vcid, None)
        elif isinstance(meta.column.body, Trim | Cut):
            self._tell(vcid)

    def _tell(self, vcid: int) -> None:
        for watcher in self.watchers:
            watcher(vcid)

    def _stored(self, vcid: int) -> tuple[int, int]:
        fold, earliest = self._fold, self._log_earliest()
        channel, counted = channel_in(fold, vcid), fold.offsets.get(vcid)
        seq = max(channel.seq, channel.trim_before)
        if seq < earliest:
            seq = first_seq(fold, vcid, self._sequencer.low, earliest)
        # A start that was found before the log counted offsets says nothing about them.
        return seq, -1 if counted is None else counted.start
