"""The start of a channel, which is the same for every reader.

- [C120] Only a record moves the start, and only forwards. That holds for trims, DeleteRecords, age
  and size. The record names the same message by position and by offset.
- [C121] A client learns of a new start only once its record is durable.
- [C122] A reader is out of range only if a removed message lies at or after its position. The
  record therefore also says where the last removed message ends.

``core/archive/expiry.py`` decides how far retention may move the start.
"""

from msgspec import Struct

from woodpecker.streaming.core.archive.search import log_begins
from woodpecker.streaming.core.batch_meta import Cut, ExactCut, Trim
from woodpecker.streaming.core.fold import Fold, Vchannel
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.core.values import Position
from woodpecker.streaming.core.write.admission import absent


class ChannelStart(Struct, frozen=True, kw_only=True):
    """Where a channel begins.

    Attributes:
        position, offset: every message below them is removed. They need not be those of a message.
        removed_end: no removed message lies at or after this position.
        is_exact: False if ``position`` or ``offset`` may be too low. Below feature level 5 the log
            did not always store both, and a read must find the other.
    """

    position: Position
    offset: int
    removed_end: Position
    is_exact: bool = True

    def is_missed_from(self, position: Position) -> bool:
        """Return whether a reader at ``position`` has missed a removed message [C122]."""
        return position < self.removed_end

    def after(self, cut: ExactCut) -> ChannelStart:
        """Return the start after a record, which may have been overtaken by another [C120]."""
        removed_end = max(self.removed_end, Position(*cut.removed_end))
        is_beyond = cut.before >= self.position.seq and cut.offset >= self.offset
        return ChannelStart(
            position=max(self.position, Position(cut.before), removed_end),
            offset=max(self.offset, cut.offset),
            removed_end=removed_end,
            is_exact=self.is_exact or is_beyond,
        )


def lacks_tombstone(at: Position, needed_from: Position, removed_end: tuple[int, int]) -> bool:
    """Whether a state at a position needs a tombstone below the end of the removed ones [C883]."""
    return max(at, needed_from) < Position(*removed_end)


def channel_in(fold: Fold, vcid: int) -> Vchannel:
    """Return a channel. Raises: Refused (GONE or MOVED)."""
    channel = fold.vchannels.get(vcid)
    if channel is None:
        raise Refused(absent(fold, vcid))
    return channel


def stored_start(fold: Fold, vcid: int, seq: int) -> ChannelStart:
    """Return what the fold says about the start of a channel whose first seq is ``seq``."""
    channel, counted, row = fold.vchannels[vcid], fold.offsets.get(vcid), fold.starts.get(vcid)
    first, offset = Position(seq), 0 if counted is None else counted.start
    if row is not None and seq == channel.trim_before:
        end = Position(*row)
        return ChannelStart(position=max(first, end), offset=offset, removed_end=end)
    is_exact = counted is None or _precede_all_messages(fold, vcid, seq, offset)
    return ChannelStart(position=first, offset=offset, removed_end=first, is_exact=is_exact)


def _precede_all_messages(fold: Fold, vcid: int, seq: int, offset: int) -> bool:
    archive = fold.archives.of(vcid)
    if archive.slices:
        return seq <= archive.slices[0].first_seq and offset <= archive.slices[0].first_offset
    if is_uncounted(fold, vcid, offset):
        return False
    return seq <= log_begins(fold, vcid, fold.low) and offset <= archive.end_offset


def first_counted_offset(fold: Fold, vcid: int) -> int:
    """Return the offset from which a channel's batches carry their offsets [C34]."""
    return max(0, fold.counted_from - channel_in(fold, vcid).seq)


def is_uncounted(fold: Fold, vcid: int, offset: int) -> bool:
    """Return whether an offset lies in the part of the log whose batches carry no offsets."""
    return fold.archives.of(vcid).end_offset <= offset < first_counted_offset(fold, vcid)


def moves_start(fold: Fold, vcid: int, record: Trim | Cut) -> bool:
    """Return whether a record would move the start of a channel."""
    channel = fold.vchannels.get(vcid)
    if channel is None:
        return False
    if isinstance(record, Cut) and record.offset > fold.offsets[vcid].start:
        return True
    return record.before > channel.trim_before


def out_of_range(channel: Vchannel, seq: int, earliest: int) -> Refusal:
    """Build the refusal for a reader at ``seq``, whose next message was removed."""
    what = f"the first messages of seq {seq}" if seq == earliest else f"messages from seq {seq} on"
    # Partition 0 has the name of the whole channel, but the advice applies to it alone.
    partition = channel.name if ":" in channel.name else f"{channel.name}:0"
    text = (
        f"channel {channel.name!r}: {what} have expired or were trimmed; "
        f"in {partition!r}, continue at seq {earliest} or at 'earliest'"
    )
    return Refusal(kind=ErrorCode.OUT_OF_RANGE, message=text, earliest=earliest)
