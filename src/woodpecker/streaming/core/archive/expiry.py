"""Which messages of a channel have expired by age or size, and how much a channel stores.

[C123] Retention never moves a start past a message that an open transaction holds, or past
the limit of ``core/removal.py``. Only committed messages count towards a size limit.
"""

from bisect import bisect_left

from msgspec import Struct, structs

from woodpecker.streaming.core.archive.kept import left, size_of
from woodpecker.streaming.core.archive.records import Slice
from woodpecker.streaming.core.batch_meta import Cut, ExactCut, Trim
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.removal import NOT_HELD, Limit
from woodpecker.streaming.core.tables.queues import first_needed
from woodpecker.streaming.core.values import Position

SLACK_MAX_US = 10_000_000
LARGE_SLICE_BYTES = 16 << 20
GRACE_MAX_S = 60


class Expiry(Struct, frozen=True, kw_only=True):
    """The bounds below which a channel's messages may be removed.

    Attributes:
        tick: older messages have expired by age.
        seq: messages below it have expired by size.
        held_seq, held_index: a subscription still needs the messages from this position on.
        held_offset: a queue still needs those from this offset on.
    """

    tick: int = -1
    seq: int = 0
    held_seq: int = NOT_HELD
    held_index: int = 0
    held_offset: int = NOT_HELD

    def covers(self, cut: Cut, last_tick: int) -> bool:
        """Return whether a cut may be made, given the tick of the last message that it removes."""
        if last_tick >= self.tick and cut.before > self.seq:
            return False
        return removed_end_of(cut) <= self._held and cut.offset <= self.held_offset

    def stops(self, record: Trim | Cut, earlier: Expiry) -> bool:
        """Return whether a hold that is new since ``earlier`` needs what a record removes [C22]."""
        if self._held < min(earlier._held, removed_end_of(record)):
            return True
        offset = record.offset if isinstance(record, Cut) else NOT_HELD
        return self.held_offset < min(earlier.held_offset, offset)

    @property
    def _held(self) -> tuple[int, int]:
        return self.held_seq, self.held_index


def removed_end_of(record: Trim | Cut) -> tuple[int, int]:
    """Return a seq and an index below which all messages lie that a record removes."""
    return record.removed_end if isinstance(record, ExactCut) else (record.before, 0)


def queued_from(fold: Fold, vcid: int) -> int:
    """Return the offset from which a channel's queues hold its messages [C90], or ``NOT_HELD``."""
    rows = fold.queues.of_channel(vcid)
    return min((first_needed(row) for row in rows if row.settings.holds), default=NOT_HELD)


def with_holds(expiry: Expiry, limit: Limit) -> Expiry:
    """Return ``expiry`` with the bounds that a channel's holders set [C22, C90]."""
    seq, index = limit.position
    return structs.replace(expiry, held_seq=seq, held_index=index, held_offset=limit.offset)


def may_expire(fold: Fold, vcid: int, expiry: Expiry) -> bool:
    """Return False if the fold alone shows that the age in ``expiry`` removes no message."""
    channel, counted = fold.vchannels.get(vcid), fold.offsets.get(vcid)
    if channel is None or (counted is not None and counted.start >= counted.next):
        return False
    slices = fold.archives.of(vcid).slices
    first_seq = max(channel.trim_before, slices[0].first_seq if slices else channel.seq)
    is_held = (expiry.held_seq, expiry.held_index) <= (first_seq, 0) or (
        counted is not None and expiry.held_offset <= counted.start
    )
    return not is_held and expiry.tick > (slices[0].first_tick if slices else channel.tick)


def slack_us(age_s: int) -> int:
    """Return how far a start may lag behind an age, so that it need not move for every request."""
    return min(age_s * 10_000, SLACK_MAX_US)


def grace_us(age_s: int) -> int:
    """Return how long a transaction holds messages after its end, for the consumers that waited."""
    return min(age_s, GRACE_MAX_S) * 1_000_000


def limits_of(fold: Fold, vcid: int) -> tuple[int | None, int | None]:
    """Return the retention age in seconds and the retention size that are in force.

    The size in a channel's ``Create`` record is never in force, because older versions stored and
    ignored it. A mirror has no limits, and follows the start of its source instead [C194].
    """
    channel, policy = fold.vchannels.get(vcid), fold.policies.of(vcid)
    if channel is None or not policy.delete or vcid in fold.mirrors:
        return None, None
    return channel.retention_age_s, policy.retention_bytes


def expiry_of(fold: Fold, vcid: int, now_us: int, committed: range) -> Expiry:
    """Return what has expired in a channel, without regard to what holds it.

    Args:
        committed: seqs among which the channel has no open or aborted transaction. The rest of
            the log counts towards the size only once it is archived, which leaves aborts out.
    """
    _, size_bytes = limits_of(fold, vcid)
    return Expiry(
        tick=_oldest_tick(fold, vcid, now_us),
        seq=0 if size_bytes is None else _oversize_below(fold, vcid, size_bytes, committed),
    )


def _oversize_below(fold: Fold, vcid: int, size_bytes: int, committed: range) -> int:
    """Return the highest known seq above which the channel has at least ``size_bytes``."""
    archive = fold.archives.of(vcid)
    marks = [
        mark for mark in fold.kept.get(vcid, ()) if committed.start <= mark[0] <= committed.stop
    ]
    newer_bytes = 0
    for seq, _, total in reversed(marks):
        if seq < archive.end_seq:
            break
        newer_bytes = marks[-1][2] - total
        if newer_bytes >= size_bytes:
            return seq
    excess_bytes, below = archive.content_bytes + newer_bytes - size_bytes, 0
    for slice_ in archive.slices:
        excess_bytes -= slice_.content_bytes
        if excess_bytes < 0:
            break
        below = slice_.end_seq
    return below


def cut_after(last: Slice) -> ExactCut:
    """Return the record that removes a slice and everything before it."""
    end = (last.end_seq - 1, last.end_index) if last.end_index else (last.end_seq, 0)
    return ExactCut(before=last.end_seq, offset=last.end_offset, removed_end=end)


def cut_of(fold: Fold, vcid: int, expiry: Expiry) -> ExactCut | None:
    """Return the record that raises a channel's start past its expired slices, if any [C53]."""
    slices = fold.archives.of(vcid).slices

    def stays(slice_: Slice) -> bool:
        return not expiry.covers(cut_after(slice_), slice_.last_tick)

    if not slices or stays(slices[0]):
        return None
    return cut_after(slices[bisect_left(slices, x=True, lo=1, key=stays) - 1])


def stored_bytes(
    fold: Fold, vcid: int, *, earliest: int, now_us: int, subscribed: Position | None = None
) -> int:
    """Return the size of a channel for quotas, in its archive and in the log.

    Expired messages count until the slice or the stretch of the log that holds them has expired,
    and for as long as a subscription or a queue holds them. Otherwise a quota would be no bound.

    Args:
        earliest: the first seq of the log.
        subscribed: the position of the channel's lowest subscription.
    """
    size_bytes = _young_bytes(fold, vcid, earliest, now_us)
    if limits_of(fold, vcid)[0] is not None:
        if subscribed is not None:
            size_bytes = max(size_bytes, backlog_bytes(fold, vcid, subscribed, earliest=earliest))
        if (offset := queued_from(fold, vcid)) != NOT_HELD:
            size_bytes = max(size_bytes, backlog_bytes(fold, vcid, offset, earliest=earliest))
    return size_bytes


def backlog_bytes(fold: Fold, vcid: int, first: Position | int, *, earliest: int) -> int:
    """Estimate the size of a channel from a position or an offset on."""
    archive, marks = fold.archives.of(vcid), fold.kept.get(vcid, ())
    if isinstance(first, Position):
        # A position behind the last message of a batch still has that batch's seq.
        seq = first.seq + (first.index > 0)
        number, in_log = archive.at_seq(seq), size_of(left(marks, max(earliest, seq)))
    else:
        counted = fold.offsets[vcid]
        count = max(1, counted.next - max(counted.start, archive.end_offset))
        in_log = size_of(left(marks, earliest)) * min(count, counted.next - first) // count
        number = archive.at_offset(first)
    if not number:
        return archive.content_bytes - removed_bytes(fold, vcid) + in_log
    return sum(slice_.content_bytes for slice_ in archive.slices[number:]) + in_log


def held_bytes(fold: Fold, vcid: int, first: Position | int, *, earliest: int, now_us: int) -> int:
    """Estimate how much a hold at a position or an offset keeps beyond the channel's limits."""
    age_s, limit_bytes = limits_of(fold, vcid)
    if (age_s is None and limit_bytes is None) or vcid not in fold.offsets:
        return 0
    kept_bytes = _young_bytes(fold, vcid, earliest, now_us)
    if limit_bytes is not None:
        kept_bytes = min(kept_bytes, limit_bytes)
    return max(0, backlog_bytes(fold, vcid, first, earliest=earliest) - kept_bytes)


def _young_bytes(fold: Fold, vcid: int, earliest: int, now_us: int) -> int:
    in_log = left(fold.kept.get(vcid, ()), earliest, _oldest_tick(fold, vcid, now_us))
    archive = fold.archives.of(vcid)
    expired = archive.slices[: archive.at_tick(_oldest_tick(fold, vcid, now_us))]
    gone_bytes = sum(slice_.content_bytes for slice_ in expired) or removed_bytes(fold, vcid)
    return archive.content_bytes - gone_bytes + size_of(in_log)


def occupied_bytes(fold: Fold, vcid: int, *, earliest: int) -> int:
    """Like ``stored_bytes``, but also count expired messages that have not been removed yet."""
    in_log = left(fold.kept.get(vcid, ()), earliest)
    return fold.archives.of(vcid).content_bytes - removed_bytes(fold, vcid) + size_of(in_log)


def removed_bytes(fold: Fold, vcid: int) -> int:
    """Estimate how much of a channel's first slice lies below its start, if that slice is large."""
    slices = fold.archives.of(vcid).slices
    if not slices or (first := slices[0]).content_bytes <= LARGE_SLICE_BYTES:
        return 0
    removed = first.messages - (first.end_offset - fold.offsets[vcid].start)
    return first.content_bytes * max(removed, 0) // first.messages


def first_tick(fold: Fold, vcid: int) -> int:
    """Return a tick that is not later than that of a channel's oldest message."""
    if slices := fold.archives.of(vcid).slices:
        return slices[0].first_tick
    # The first mark lies before all that is kept.
    marks = fold.kept.get(vcid, ())
    return max(fold.vchannels[vcid].tick, marks[0][1] if marks else -1)


def _oldest_tick(fold: Fold, vcid: int, now_us: int) -> int:
    age_s, _ = limits_of(fold, vcid)
    return -1 if age_s is None else now_us - age_s * 1_000_000
