"""Where a channel's messages are, given that the log's start says nothing about the channel's.

[C57] A channel begins at its own start, however far its log was trimmed. Everything below the end of
its archive is read from slices. The log is needed only from the channel's ``low`` on, and only if the
log was trimmed beyond both does the channel begin where the log does.
"""

from bisect import bisect_left
from collections.abc import Sequence
from typing import Protocol

from msgspec import Struct

from woodpecker.streaming.core.archive.records import Slice
from woodpecker.streaming.core.archive.rules import log_low
from woodpecker.streaming.core.features import ARCHIVE
from woodpecker.streaming.core.fold import Fold

_ANY_TIME = -(1 << 63)


class Bounded(Protocol):
    """A slice, a block or an entry."""

    @property
    def end_offset(self) -> int:
        """The offset after its last message."""

    @property
    def end_seq(self) -> int:
        """The seq after that of its last message."""

    @property
    def last_tick(self) -> int:
        """The tick of its last message."""

    @property
    def newest_ms(self) -> int:
        """The newest create time in it."""


class Wanted(Struct, frozen=True, kw_only=True):
    """Lower bounds for a search in an archive. A part matches if it reaches all of them.

    Create times are in no order. A slice or block can therefore match ``time_ms`` by a message that
    lies below the other bounds, and then has no matching part.
    """

    offset: int = -1
    seq: int = -1
    tick: int = -1
    time_ms: int = _ANY_TIME

    def first_in(self, parts: Sequence[Bounded]) -> int:
        """Return the number of the first part that reaches all bounds, or the number of parts."""
        at = bisect_left(parts, x=True, key=self.is_reached_by)
        while at < len(parts) and parts[at].newest_ms < self.time_ms:
            at += 1
        return at

    def is_at_start_of(self, slice_: Slice) -> bool:
        """Return whether the first message of a slice is certain to be wanted."""
        return (
            self.offset <= slice_.first_offset
            and self.seq <= slice_.first_seq
            and self.tick <= slice_.first_tick
            and self.time_ms == _ANY_TIME
        )

    def is_reached_by(self, part: Bounded) -> bool:
        """Return whether a part reaches all bounds other than the create time."""
        return (
            part.end_offset > self.offset
            and part.end_seq > self.seq
            and part.last_tick >= self.tick
        )


def read_low(fold: Fold, vcid: int, acked_low: int) -> int:
    """Return the seq below which no reader of a channel needs the log.

    Args:
        acked_low: the ``low`` of the acknowledged end of the log. The fold may be ahead of it.
    """
    created = fold.vchannels[vcid].seq
    if fold.features < ARCHIVE:
        return created
    return max(created, min(log_low(fold, vcid), acked_low))


def log_begins(fold: Fold, vcid: int, acked_low: int) -> int:
    """Return the seq below which a channel delivers nothing that is not in its archive."""
    return max(fold.archives.of(vcid).end_seq, read_low(fold, vcid, acked_low))


def first_seq(fold: Fold, vcid: int, acked_low: int, log_earliest: int) -> int:
    """Return the seq at which a channel begins, without regard to its retention age [C57]."""
    channel = fold.vchannels[vcid]
    start = max(channel.seq, channel.trim_before)
    return max(start, log_earliest) if log_begins(fold, vcid, acked_low) < log_earliest else start
