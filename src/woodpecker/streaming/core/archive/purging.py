"""When a channel's first slice is rewritten without the messages below the channel's start.

[C563] That happens within a sixth of ``archive_dead_age_ms``, so that the old object is gone before
all of that time has passed. Messages that are older than the retention age wait for their slice to
expire instead, or retention would cause constant rewriting.

A log that is not archived frees only whole segments. If its channel's start stays within one
for long, the rest of that segment is copied into a *partial* archive, so that the segment can go.
Later messages stay in the log.
"""

from woodpecker.streaming.core.archive.expiry import limits_of, removed_bytes
from woodpecker.streaming.core.archive.joining import goal_of
from woodpecker.streaming.core.archive.records import Slice
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.read.start import stored_start
from woodpecker.streaming.settings import StreamSettings


def trimmed_slice(fold: Fold, vcid: int) -> Slice | None:
    """Return the slice within which a channel starts, if any.

    A start that is not exact is found by reading that slice, which must therefore stay [C122].
    """
    slices = fold.archives.of(vcid).slices
    if slices and vcid in fold.starts and slices[0].first_offset < fold.offsets[vcid].start:
        return slices[0]
    return None


def patience_ms(vcid: int, settings: StreamSettings, *, is_inherited: bool) -> float:
    """Return how long a purge waits for further trims. An earlier leader may have waited already."""
    return settings.archive_dead_age_ms * goal_of(vcid) / (96 if is_inherited else 6)


def segment_patience_ms(settings: StreamSettings, *, is_inherited: bool) -> float:
    """Return how long a segment may keep removed messages before its rest is copied.

    By default that is longer than a segment is open, so a start that keeps pace with the producers
    causes no copying. It also leaves time for a purge of the copy, and for moving its neighbours.
    A new leader cannot know how long its predecessors have waited, so it waits less.
    """
    return settings.archive_dead_age_ms / (96 if is_inherited else 16)


def has_inexact_start(fold: Fold, vcid: int) -> bool:
    """Return whether a channel's first slice can be purged only once a record names its start."""
    slices = fold.archives.of(vcid).slices
    if not slices or vcid in fold.starts:
        return False
    return not stored_start(fold, vcid, fold.vchannels[vcid].trim_before).is_exact


def frees_much(fold: Fold, vcid: int, slice_: Slice) -> bool:
    """Return whether half of a large slice is removed, so that its purge should not wait."""
    return 2 * removed_bytes(fold, vcid) > slice_.content_bytes


def has_expired(fold: Fold, vcid: int, tick: int, now_us: int) -> bool:
    """Return whether a message is older than its channel's retention age."""
    age_s, _ = limits_of(fold, vcid)
    return age_s is not None and tick < now_us - age_s * 1_000_000
