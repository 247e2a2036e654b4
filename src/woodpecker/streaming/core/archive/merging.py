"""How slices are laid out: which are merged, which share an object, and which objects are rewritten.

Slices below a block do not share an object with many bytes of larger ones. Their merge would
leave dead bytes in it, for which all the others would have to move.

In an object that is half dead, a slice near a start that moves waits four intervals before it
is moved, because it will probably be removed by then. Nothing waits on a short disk, beyond the time
for which dead bytes may stay, or if half of the whole archive would be dead.

Channels with the same size limit share an object only if they reach that limit at a similar
speed. Otherwise, the slow ones would keep the expired slices of the fast ones in the store.
"""

from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from enum import Enum, auto
from typing import NamedTuple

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
# Parts of ``archive_dead_age_ms``. The second leaves time for a purge before, and a deletion after.
JOINED_PATIENCE, DEAD_PATIENCE = 1 / 24, 3 / 4
# In multiples of ``archive_interval_ms``. The first leaves time to free the space within 15 minutes.
# The second is larger because a trim removes the messages of many intervals at once.
MOVE_PATIENCE, NEAR_START = 4, 15
# Slices that share an object should live at most this many times as long as each other.
SIMILAR_LIVES = 1.5
# A log that is busy enough to fill several objects in a round joins the slices that live longer.
LONGEST_LIFE_US = 3_600_000_000


class Fate(Enum):
    """What happens to slices. Those that wait may become due once newer ones have arrived.

    Those that are kept will not be merged, and are joined only if the log needs that.
    """

    SETTLED = auto()
    KEPT = auto()
    WAITING = auto()
    MERGE = auto()
    JOIN = auto()


class Run(NamedTuple):
    """Adjacent slices with the same fate. A merge or a join makes one slice of them."""

    fate: Fate
    slices: tuple[Slice, ...]


def weight_of(slice_: Slice) -> int:
    """Return the size of a slice that counts towards its limits, even if it is compressed."""
    return max(slice_.size_bytes, slice_.content_bytes)


def span_us_of(fold: Fold, vcid: int) -> int:
    """Return the longest time that a merged or joined slice of this channel may cover."""
    age_s, _ = limits_of(fold, vcid)
    return 1 << 62 if age_s is None else age_s * 1_000_000 // RETENTION_PARTS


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


def runs_without_joins(
    fold: Fold, vcid: int, settings: StreamSettings, first: int, is_damaged: Callable[[Slice], bool]
) -> Iterator[Run]:
    """Do the work of ``joining.runs_of`` for a channel whose slices are only merged."""
    archive, most_us = fold.archives.of(vcid), span_us_of(fold, vcid)
    most_bytes = slice_bytes_of(fold, vcid, settings)
    # The next compaction may drop these slices, so merging a few large ones is not worth a write.
    if fold.policies.of(vcid).compact and len(archive.slices) <= MOST:
        most_bytes = min(most_bytes, GROWTH * READABLE_BYTES)
    # A compaction would read a slice that is partly clean as if all of it were dirty.
    border = max(first, archive.at_offset(archive.clean_offset))
    for slices in (archive.slices[first:border], archive.slices[border:]):
        yield from merges_among(slices, most_bytes, most_us, is_damaged)


def merges_among(
    slices: tuple[Slice, ...], most_bytes: int, most_us: int, must_wait: Callable[[Slice], bool]
) -> Iterator[Run]:
    """Divide slices into the runs that are worth merging, and single ones."""
    first = 0
    while first < len(slices):
        run = _first_run(slices[first : first + MOST], most_bytes, most_us, must_wait)
        yield run
        first += len(run.slices)


def _first_run(
    slices: tuple[Slice, ...], most_bytes: int, most_us: int, must_wait: Callable[[Slice], bool]
) -> Run:
    total, largest, best, fate = 0, 0, 0, Fate.WAITING
    for count, slice_ in enumerate(slices, 1):
        if must_wait(slice_):
            break
        size_bytes = weight_of(slice_)
        total, largest = total + size_bytes, max(largest, size_bytes)
        is_too_large = max(total, GROWTH * largest) > most_bytes
        if is_too_large or slice_.last_tick - slices[0].first_tick > most_us:
            fate = Fate.SETTLED
            break
        if count >= FEWEST and total >= GROWTH * largest:
            best = count
    return Run(Fate.MERGE, slices[:best]) if best else Run(fate, slices[:1])


def is_worth_rewriting(
    stored: ArchiveObject, now_us: int, settings: StreamSettings, joined_bytes: int = 0
) -> bool:
    """Return whether half of an object is dead, or any of it has been for a long time.

    Args:
        joined_bytes: what has died through joins. It counts only after a while, because the other
            slices will probably be joined too.
    """
    dead_us, most_us = now_us - stored.dead_tick, settings.archive_dead_age_ms * 1000
    spared_bytes = joined_bytes if dead_us < JOINED_PATIENCE * most_us else 0
    if 2 * (stored.used_bytes + spared_bytes) <= stored.size_bytes:
        return True
    return stored.dead_tick > 0 and dead_us >= DEAD_PATIENCE * most_us


def waiting_objects(
    fold: Fold, due: Iterable[tuple[ArchiveObject, int]], now_us: int, settings: StreamSettings
) -> set[int]:
    """Return the tokens of the objects that may wait for their slices to be removed.

    Args:
        due: the objects that are worth rewriting, each with the tick since which it has been.
    """
    table, waiting = fold.archive_objects, []
    spare_bytes = 2 * table.live_bytes - table.stored_bytes
    due_after = now_us - MOVE_PATIENCE * settings.archive_interval_ms * 1000
    dead_after = now_us - DEAD_PATIENCE * settings.archive_dead_age_ms * 1000
    for stored, due_tick in due:
        spare_bytes += stored.size_bytes - stored.used_bytes
        if due_tick > due_after and stored.dead_tick > dead_after:
            waiting.append(stored)
    tokens = set()
    # The fullest objects would cost most to move, and waste least by waiting.
    for stored in sorted(waiting, key=lambda obj: obj.size_bytes / obj.used_bytes):
        spare_bytes -= stored.size_bytes - stored.used_bytes
        if spare_bytes >= 0:
            tokens.add(stored.token)
    return tokens


def may_go_soon(fold: Fold, vcid: int, slice_: Slice, settings: StreamSettings) -> bool:
    """Return whether a slice is near the start of a channel that has a limit or is trimmed."""
    slices, offsets = fold.archives.of(vcid).slices, fold.offsets.get(vcid)
    if not slices or offsets is None:
        return False
    is_moving = offsets.start > 0 or limits_of(fold, vcid) != (None, None)
    distance_us = slice_.first_tick - slices[0].first_tick
    return is_moving and distance_us < NEAR_START * settings.archive_interval_ms * 1000


def stays(fold: Fold, vcid: int, slice_: Slice, settings: StreamSettings) -> bool:
    """Return whether a slice will neither expire by age, nor be compacted or merged, for long."""
    age_s, _ = limits_of(fold, vcid)
    if fold.policies.of(vcid).compact or (age_s is not None and age_s < LONG_LIVED_S):
        return False
    # A merge needs several slices like this one. Together they may be too large, span too much of
    # the retention, or take long to arrive.
    merged_bytes = FEWEST * weight_of(slice_)
    merged_s = FEWEST * (slice_.last_tick - slice_.first_tick) / 1e6
    most_s = LONG_LIVED_S if age_s is None else min(LONG_LIVED_S, age_s / RETENTION_PARTS)
    return merged_bytes > slice_bytes_of(fold, vcid, settings) or merged_s > most_s


def apart_by_size(sizes: Sequence[int], settings: StreamSettings) -> list[list[int]]:
    """Divide new slices among one or two objects, and return their numbers."""
    large = [at for at, size in enumerate(sizes) if size >= settings.archive_block_bytes]
    if len(large) == len(sizes) or sum(sizes[at] for at in large) < settings.archive_apart_bytes:
        return [list(range(len(sizes)))]
    return [large, sorted(set(range(len(sizes))).difference(large))]


def sharing_objects(
    fold: Fold, sizes: Mapping[int, int], apart_bytes: int, small: Container[int] = ()
) -> list[list[int]]:
    """Group channels so that slices which will die together share an object.

    Args:
        sizes: by vcid, the bytes to be written.
        apart_bytes: channels with the same retention get their own object if they have this much.
        small: the channels with less than a block, whose slices will be merged.
    """
    alike: dict[object, list[int]] = {}
    for vcid in sorted(sizes):
        kind = limits_of(fold, vcid), fold.policies.of(vcid).compact, vcid in small
        alike.setdefault(kind, []).append(vcid)
    groups, rest = [], []
    for vcids in alike.values():
        if sum(sizes[vcid] for vcid in vcids) >= apart_bytes:
            groups += _apart_by_life(fold, vcids, sizes, apart_bytes)
        else:
            rest += vcids
    return [*groups, rest] if rest else groups


def _apart_by_life(
    fold: Fold, vcids: list[int], sizes: Mapping[int, int], apart_bytes: int
) -> list[list[int]]:
    """Divide channels with the same limits into groups of at least ``apart_bytes``."""
    age_s, limit_bytes = limits_of(fold, vcids[0])
    if limit_bytes is None:
        return [vcids]
    most_us = LONGEST_LIFE_US if age_s is None else min(LONGEST_LIFE_US, age_s * 1_000_000)
    lives = {vcid: min(_filling_us(fold, vcid, limit_bytes), most_us) for vcid in vcids}
    first, *others = sorted(vcids, key=lives.__getitem__)
    groups, group_bytes = [[first]], sizes[first]
    left_bytes = sum(sizes[vcid] for vcid in others)
    for vcid in others:
        is_unlike = lives[vcid] > SIMILAR_LIVES * lives[groups[-1][0]]
        if is_unlike and min(group_bytes, left_bytes) >= apart_bytes:
            groups.append([])
            group_bytes = 0
        groups[-1].append(vcid)
        group_bytes, left_bytes = group_bytes + sizes[vcid], left_bytes - sizes[vcid]
    # Merges read neighbouring slices with one request, so every object keeps the same order.
    return [sorted(group) for group in groups]


def _filling_us(fold: Fold, vcid: int, limit_bytes: int) -> int:
    """Return how long a channel takes to write this much, at the rate that its archive shows."""
    archive = fold.archives.of(vcid)
    if not archive.content_bytes:
        return LONGEST_LIFE_US
    span_us = archive.slices[-1].last_tick - archive.slices[0].first_tick
    return span_us * limit_bytes // archive.content_bytes
