"""When a round links the file of a segment instead of copying from it, and when the file is released.

- [C1750] A file is sealed and durably linked before a record names it, and each run of payloads is
  found in it with its lengths. It stays pending for as long as a round may name it again.
- [C1751] A linked file counts as having dead bytes from its first record on, because nothing lists
  what else its segment held. So it is released within the time for dead bytes, and by any erasure.
- [C1752] An erasure must copy all linked files of a log, so their size has a bound. The log releases
  the oldest ones before it reaches that bound, and no round begins to link while it is there.

Releasing a file means copying the slices that use it. That is the only time at which their payloads
are written again, so adjacent slices are joined on the way.
"""

from collections.abc import Container, Iterable, Iterator, Sequence
from operator import attrgetter

from woodpecker.streaming.core.archive import joining, merging
from woodpecker.streaming.core.archive.records import ArchiveObject, Slice
from woodpecker.streaming.core.features import LINKED_FILES
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.settings import StreamSettings

# A record has a row for each file of a slice, so a round and a merged slice may have only so many.
ROUND_FILES, MERGED_FILES = 16, 64
# In parts of ``archive_interval_ms``: how long a round waits for its segment to fill, how long for
# it to be sealed after that, and how often it looks.
FILL_PATIENCE, SEAL_PATIENCE, LOOK = 1 / 12, 1 / 3, 1 / 600
# Files are released between this part of ``archive_dead_age_ms`` and ``merging.DEAD_PATIENCE``.
EARLIEST_RELEASE = 5 / 8
KEPT_SHARE = 3 / 4  # of ``archive_unreleased_bytes``; the rest is room for the next rounds


def may_link(fold: Fold, settings: StreamSettings, *, is_partial: bool, is_short: bool) -> bool:
    """Return whether a round may link at all.

    Args:
        is_partial: its purpose is to get rid of a segment.
        is_short: the disk frees space in small steps, and may have no room for a late copy.
    """
    is_wanted = settings.archive_link_bytes > 0 and fold.features >= LINKED_FILES
    is_full = fold.archive_objects.linked_bytes >= settings.archive_unreleased_bytes
    return is_wanted and not (is_partial or is_short or is_full)


def link_bytes_of(fold: Fold, vcid: int, settings: StreamSettings) -> int:
    """Return the size from which a channel's batches are linked, or 0 if it is rewritten anyway."""
    return 0 if fold.policies.of(vcid).compact else settings.archive_link_bytes


def is_worth_linking(large_bytes: int, read_bytes: int, settings: StreamSettings) -> bool:
    """Return whether large batches are most of what a round has read, and worth closing a segment."""
    return 2 * large_bytes > read_bytes and large_bytes >= settings.archive_link_round_bytes


def is_passed(end_seq: int, needed_from: int) -> bool:
    """Return whether no new round will find messages in a segment that ends at a seq [C1750]."""
    return end_seq <= needed_from


def linked_bytes(slices: Iterable[Slice]) -> int:
    """Return how much of these slices lies in linked files."""
    return sum(size_bytes for slice_ in slices for _, size_bytes in slice_.files)


def keeps_links(slices: Sequence[Slice], due: Container[int] = ()) -> bool:
    """Return whether a merge or a move leaves payloads in their files, given the due objects."""
    files = {token for slice_ in slices for token, _ in slice_.files}
    if not files or len(files) > MERGED_FILES or any(token in due for token in files):
        return False
    return len(slices) == 1 or 2 * linked_bytes(slices) > sum(one.size_bytes for one in slices)


def is_mostly_live(stored: ArchiveObject) -> bool:
    """Return whether an object is a linked file that its dead bytes alone would not release yet."""
    return stored.is_linked and 2 * stored.used_bytes > stored.size_bytes


def is_aged(stored: ArchiveObject, now_us: int, settings: StreamSettings) -> bool:
    """Return whether a linked file is old enough to be released."""
    return now_us - stored.dead_tick >= EARLIEST_RELEASE * settings.archive_dead_age_ms * 1000


def aged_files(
    files: Iterable[ArchiveObject], now_us: int, rested_us: int, leader_tick: int,
    settings: StreamSettings,
) -> list[ArchiveObject]:  # fmt: skip
    """Choose the oldest files to release now, at the lowest even rate that is in time for all [C1751].

    Args:
        files: those for which ``is_aged`` holds.
        rested_us: the time since files were last chosen, or since none was aged.
        leader_tick: what became overdue before, as during an outage, gets some time from then on.
    """
    age_us, interval_us = settings.archive_dead_age_ms * 1000, settings.archive_interval_ms * 1000
    oldest = sorted(files, key=attrgetter("dead_tick"))
    total_bytes, rate, overdue = 0, 0.0, 0
    for count, stored in enumerate(oldest, 1):
        due_us = stored.dead_tick + merging.DEAD_PATIENCE * age_us
        if due_us < leader_tick:
            due_us = leader_tick + merging.JOINED_PATIENCE * age_us
        total_bytes += stored.live_bytes
        if due_us - now_us <= interval_us:
            overdue = count
        else:
            rate = max(rate, total_bytes / (due_us - now_us))
    # Rare and large steps give large slices.
    spare_bytes, chosen = rate * rested_us if rested_us >= interval_us else 0, 0
    while chosen < len(oldest) and (spare_bytes := spare_bytes - oldest[chosen].live_bytes) >= 0:
        chosen += 1
    return oldest[: max(chosen, overdue)]


def surplus_files(files: Sequence[ArchiveObject], settings: StreamSettings) -> list[ArchiveObject]:
    """Choose the oldest files, without which the others are well below their bound [C1752]."""
    surplus_bytes = sum(stored.live_bytes for stored in files)
    surplus_bytes -= int(KEPT_SHARE * settings.archive_unreleased_bytes)
    chosen = []
    for stored in sorted(files, key=attrgetter("dead_tick")):
        if surplus_bytes <= 0:
            break
        chosen.append(stored)
        surplus_bytes -= stored.live_bytes
    return chosen


def release_groups(
    fold: Fold, vcid: int, numbered: Iterable[tuple[int, Slice]], settings: StreamSettings
) -> Iterator[tuple[Slice, ...]]:
    """Group the slices whose files are released, given with their numbers, into joined slices."""
    is_joined = joining.is_joined(fold, vcid, settings)
    most_bytes = merging.joined_bytes_of(fold, vcid, settings) if is_joined else 0
    span_us = merging.span_us_of(fold, vcid)
    group: list[Slice] = []
    following = size_bytes = index_bytes = 0
    for number, slice_ in numbered:
        size_bytes += merging.weight_of(slice_)
        index_bytes += slice_.index_bytes
        if group and (
            number != following
            or len(group) == joining.MOST_PARTS
            or size_bytes > most_bytes
            or index_bytes > joining.MOST_INDEX_BYTES
            or slice_.last_tick - group[0].first_tick > span_us
        ):
            yield tuple(group)
            group, size_bytes, index_bytes = [], merging.weight_of(slice_), slice_.index_bytes
        group.append(slice_)
        following = number + 1
    if group:
        yield tuple(group)
