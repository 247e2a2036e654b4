"""Which messages of a channel have expired by age or size, and how much a channel stores."""

from __future__ import annotations

from msgspec import Struct

from woodpecker.streaming.core.batch_meta import Cut
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.kept import left, size_of

NOT_HELD = 1 << 62


class Expiry(Struct, frozen=True, kw_only=True):
    """The bounds below which a channel's messages may be removed.

    Attributes:
        tick: older messages have expired by age.
        seq: messages below it have expired by size.
        held_seq, held_tick: a subscription still needs the messages that are at or above both.
        held_offset: a queue still needs those from this offset on that are at or above ``held_tick``.
    """

    tick: int = -1
    seq: int = 0
    held_seq: int = NOT_HELD
    held_tick: int = 0
    held_offset: int = NOT_HELD

    def covers(self, end_seq: int, last_tick: int, end_offset: int) -> bool:
        """Return whether all messages up to this seq, tick and offset may be removed."""
        if last_tick >= self.tick and end_seq > self.seq:
            return False
        is_held = end_seq > self.held_seq or end_offset > self.held_offset
        return not is_held or last_tick < self.held_tick


def held_offsets(fold: Fold) -> dict[int, int]:
    """Return by vcid the first offset that a queue holds back from retention [C90]."""
    held: dict[int, int] = {}
    for (vcid, _), row in fold.queues.items():
        if row.settings.holds:
            held[vcid] = min(held.get(vcid, NOT_HELD), row.first)
    return held


def limits_of(fold: Fold, vcid: int) -> tuple[int | None, int | None]:
    """Return the retention age in seconds and the retention size that are in force.

    The size in a channel's ``Create`` record is never in force, because older versions stored and
    ignored it.
    """
    channel, policy = fold.vchannels.get(vcid), fold.policies.of(vcid)
    if channel is None or not policy.delete:
        return None, None
    return channel.retention_age_s, policy.retention_bytes


def expiry_of(fold: Fold, vcid: int, now_us: int) -> Expiry:
    """Return what has expired in a channel, without regard to its subscriptions."""
    _, size_bytes = limits_of(fold, vcid)
    return Expiry(
        tick=_oldest_tick(fold, vcid, now_us),
        seq=0 if size_bytes is None else _oversize_below(fold, vcid, size_bytes),
    )


def _oversize_below(fold: Fold, vcid: int, size_bytes: int) -> int:
    """Return the highest known seq above which the channel has at least ``size_bytes``."""
    archive, marks = fold.archives.of(vcid), fold.kept.get(vcid, ())
    newer_bytes = 0
    for seq, _, total in reversed(marks):
        if seq < archive.end_seq:
            break
        newer_bytes = marks[-1][2] - total
        if newer_bytes >= size_bytes:
            return seq
    excess_bytes, below = archive.content_bytes + newer_bytes - size_bytes, 0
    for one in archive.slices:
        excess_bytes -= one.content_bytes
        if excess_bytes < 0:
            break
        below = one.end_seq
    return below


def cut_of(fold: Fold, vcid: int, expiry: Expiry) -> Cut | None:
    """Return the record that raises a channel's start past its expired slices, if any [C53]."""
    cut = None
    for one in fold.archives.of(vcid).slices:
        if not expiry.covers(one.end_seq, one.last_tick, one.end_offset):
            break
        cut = Cut(before=one.end_seq, offset=one.end_offset)
    return cut


def stored_bytes(fold: Fold, vcid: int, *, earliest: int, now_us: int) -> int:
    """Return the size of a channel for quotas, in its archive and in the log.

    Expired messages count until the slice or the stretch of the log that holds them has expired.
    After that they do not count even if a subscription holds them, so that a stalled subscriber
    cannot stop the producers of a channel with a retention age.

    Args:
        earliest: the first seq of the log.
    """
    in_log = left(fold.kept.get(vcid, ()), earliest, _oldest_tick(fold, vcid, now_us))
    archive = fold.archives.of(vcid)
    expired = archive.slices[: archive.at_tick(_oldest_tick(fold, vcid, now_us))]
    return archive.content_bytes - sum(one.content_bytes for one in expired) + size_of(in_log)


def occupied_bytes(fold: Fold, vcid: int, *, earliest: int) -> int:
    """Like ``stored_bytes``, but also count expired messages that have not been removed yet."""
    in_log = left(fold.kept.get(vcid, ()), earliest)
    return fold.archives.of(vcid).content_bytes + size_of(in_log)


def _oldest_tick(fold: Fold, vcid: int, now_us: int) -> int:
    age_s, _ = limits_of(fold, vcid)
    return -1 if age_s is None else now_us - age_s * 1_000_000
