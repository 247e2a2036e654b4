"""How slices are laid out: which are merged, which share an object, and which objects are rewritten."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from woodpecker.streaming.core.archive.expiry import limits_of
from woodpecker.streaming.core.archive.records import ArchiveObject, Slice
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.settings import StreamSettings

FEWEST, MOST = 8, 64  # slices in one merge
GROWTH = 6  # a merged slice is at least this many times as large as each of its parts
# A channel's start moves by whole slices, so a slice holds at most this fraction of its retention.
RETENTION_PARTS = 8
LEAST_SLICE_BYTES = 4 << 10
# Slices of this size can be read at full speed.
READABLE_BYTES = 512 << 10
# Colder storage classes bill an object for at least this long.
LONG_LIVED_S = 30 * 86_400


def slice_bytes_of(fold: Fold, vcid: int, settings: StreamSettings) -> int:
    """Return the size at which a slice of this channel is full if it is built in memory."""
    return min(settings.archive_built_bytes, joined_bytes_of(fold, vcid, settings))


def joined_bytes_of(fold: Fold, vcid: int, settings: StreamSettings) -> int:
    """Return the size up to which the slices of this channel may be joined."""
    _, size_bytes = limits_of(fold, vcid)
    if size_bytes is None:
        return settings.archive_slice_bytes
    least_bytes = min(LEAST_SLICE_BYTES, settings.archive_block_bytes)
    return min(settings.archive_slice_bytes, max(size_bytes // RETENTION_PARTS, least_bytes))


def merges_of(fold: Fold, vcid: int, settings: StreamSettings) -> Iterator[tuple[Slice, ...]]:
    """Yield the runs of adjacent slices that are worth merging. They do not overlap."""
    archive, (age_s, _) = fold.archives.of(vcid), limits_of(fold, vcid)
    most_bytes = slice_bytes_of(fold, vcid, settings)
    most_us = 1 << 62 if age_s is None else age_s * 1_000_000 // RETENTION_PARTS
    # The next compaction may drop these slices, so merging a few large ones is not worth a write.
    if fold.policies.of(vcid).compact and len(archive.slices) <= MOST:
        most_bytes = min(most_bytes, GROWTH * READABLE_BYTES)
    # A compaction would read a slice that is partly clean as if all of it were dirty.
    border = archive.at_offset(archive.clean_offset)
    for slices in (archive.slices[:border], archive.slices[border:]):
        first = 0
        while first + FEWEST <= len(slices):
            count = _run_length(slices[first : first + MOST], most_bytes, most_us)
            if count:
                yield slices[first : first + count]
            first += count or 1


def _run_length(slices: Sequence[Slice], most_bytes: int, most_us: int) -> int:
    """Return how many of the first slices to merge, or 0."""
    total = largest = best = 0
    for count, one in enumerate(slices, 1):
        size_bytes = max(one.size_bytes, one.content_bytes)
        total, largest = total + size_bytes, max(largest, size_bytes)
        is_too_large = max(total, GROWTH * largest) > most_bytes
        if is_too_large or one.last_tick - slices[0].first_tick > most_us:
            break
        if count >= FEWEST and total >= GROWTH * largest:
            best = count
    return best


def is_worth_rewriting(stored: ArchiveObject, now_us: int, settings: StreamSettings) -> bool:
    """Return whether half of an object is dead, or any of it has been for a long time."""
    if 2 * stored.used_bytes <= stored.size_bytes:
        return True
    return 0 < stored.dead_tick <= now_us - settings.archive_dead_age_ms * 1000


def is_long_lived(
    fold: Fold, slices: Sequence[tuple[int, Slice]], settings: StreamSettings
) -> bool:
    """Return whether most of a new object is expected to stay, given its slices and their vcids."""
    staying = sum(one.size_bytes for vcid, one in slices if _stays(fold, vcid, one, settings))
    return 2 * staying > sum(one.size_bytes for _, one in slices)


def _stays(fold: Fold, vcid: int, one: Slice, settings: StreamSettings) -> bool:
    """Return whether a slice will neither expire by age, nor be compacted or merged, for long."""
    age_s, _ = limits_of(fold, vcid)
    if fold.policies.of(vcid).compact or (age_s is not None and age_s < LONG_LIVED_S):
        return False
    # A merge needs several slices like this one. Together they may be too large, span too much of
    # the retention, or take long to arrive.
    merged_bytes = FEWEST * max(one.size_bytes, one.content_bytes)
    merged_s = FEWEST * (one.last_tick - one.first_tick) / 1e6
    most_s = LONG_LIVED_S if age_s is None else min(LONG_LIVED_S, age_s / RETENTION_PARTS)
    return merged_bytes > slice_bytes_of(fold, vcid, settings) or merged_s > most_s


def sharing_objects(fold: Fold, sizes: Mapping[int, int], apart_bytes: int) -> list[list[int]]:
    """Group channels so that slices which will die together share an object.

    Args:
        sizes: by vcid, the bytes to be written.
        apart_bytes: channels with the same retention get their own object if they have this much.
    """
    alike: dict[object, list[int]] = {}
    for vcid in sorted(sizes):
        alike.setdefault((limits_of(fold, vcid), fold.policies.of(vcid).compact), []).append(vcid)
    groups, rest = [], []
    for vcids in alike.values():
        if sum(sizes[vcid] for vcid in vcids) >= apart_bytes:
            groups.append(vcids)
        else:
            rest += vcids
    return [*groups, rest] if rest else groups
