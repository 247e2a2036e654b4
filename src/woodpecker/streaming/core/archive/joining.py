"""Which slices of a channel are joined, which are merged, and which stay as they are.

Slices of at least a block are *joined*: their blocks are copied
unchanged behind a new index. A slice that is half full, by size or by time, is *settled*, and is
never joined again. Compacted channels are only merged.

Each channel has a goal of its own, between half full and full, so channels that fill at the
same rate become due at different times.

A join writes every byte again, so one that is due is made only if something needs it. A log
with more than ``archive_unjoined_slices`` joins its oldest slices until it is back at that number.

A log with fewer slices joins those that would then get a storage class, and those whose rows
have added as many bytes to its checkpoints as the join would write.
"""

from collections.abc import Callable, Collection, Iterator, Sequence
from itertools import takewhile

from woodpecker.streaming.core.archive import merging
from woodpecker.streaming.core.archive.expiry import limits_of
from woodpecker.streaming.core.archive.merging import Fate, Run, weight_of
from woodpecker.streaming.core.archive.records import Slice
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.settings import StreamSettings

# A log's channels together wait with about this many similar slices before they join them.
WAITING_SLICES = 65_536
FEWEST_PARTS, MOST_PARTS = 32, 2_048
# Fewer slices are joined only if they reach ``archive_slice_bytes``.
WORTHWHILE_PARTS = 4
MOST_INDEX_BYTES = 768 << 10  # a reader of one message fetches the whole index
SOON_S = 7 * 86_400
# With a storage class, a slow channel joins after this time, instead of waiting for a full slice.
COLD_SPAN_US = 14 * 86_400_000_000
# The token of an object has this bit if its storage class was chosen with joins in mind.
JOINS_BIT = 1 << 63
# A row takes about 100 bytes of a checkpoint, so in this many it adds up to a block.
CHECKPOINTS_A_BLOCK = 2_600
# In intervals. The slices of a linked file should expire within the time for which its release waits.
LINKED_SPAN = merging.MOVE_PATIENCE // 2
_GOLDEN_RATIO = 0.6180339887


def goal_of(vcid: int) -> float:
    """Return a number from 0.5 to 1. Those of consecutive channels are spread evenly."""
    return 0.5 + vcid * _GOLDEN_RATIO % 1 / 2


def is_joined(fold: Fold, vcid: int, settings: StreamSettings) -> bool:
    """Return whether a channel's larger slices are joined."""
    return (
        not fold.policies.of(vcid).compact
        and merging.joined_bytes_of(fold, vcid, settings) > 2 * settings.archive_block_bytes
    )


def may_be_joined(fold: Fold, vcid: int, slice_: Slice, settings: StreamSettings) -> bool:
    """Return whether a join may still rewrite the bytes of a slice."""
    return is_joined(fold, vcid, settings) and not _is_half_full(
        slice_, merging.joined_bytes_of(fold, vcid, settings), merging.span_us_of(fold, vcid)
    )


def will_be_settled(fold: Fold, vcid: int, old: Sequence[Slice], settings: StreamSettings) -> bool:
    """Return whether adjacent slices of a channel with joins will be half full together."""
    return is_joined(fold, vcid, settings) and (
        2 * sum(map(weight_of, old)) >= merging.joined_bytes_of(fold, vcid, settings)
        or 2 * (old[-1].last_tick - old[0].first_tick) >= merging.span_us_of(fold, vcid)
    )


def excess_slices(fold: Fold, settings: StreamSettings) -> int:
    """Return how many slices joins should remove from a log, which may be less than 0."""
    return fold.archives.count_slices() - settings.archive_unjoined_slices


def awaits_class(fold: Fold, vcid: int, cold_storages: Collection[int]) -> bool:
    """Return whether a channel's slices get a storage class once they are joined."""
    if not cold_storages:
        return False
    age_s, _ = limits_of(fold, vcid)
    return age_s is None or age_s >= merging.LONG_LIVED_S


def costly_from(group: Sequence[Slice], settings: StreamSettings) -> int:
    """Return the tick from which the rows of these slices have cost more than their join."""
    blocks = sum(map(weight_of, group)) / len(group) / settings.archive_block_bytes
    return group[len(group) // 2].last_tick + int(max(blocks, 1) * cheap_for_us(settings))


def cheap_for_us(settings: StreamSettings) -> int:
    """Return the age below which no slice is joined for the sake of checkpoints."""
    return CHECKPOINTS_A_BLOCK * settings.checkpoint_age_ms * 1000


def is_long_lived(
    fold: Fold, slices: Sequence[tuple[int, Slice]], settings: StreamSettings
) -> bool:
    """Return whether most of a new object is expected to stay, given its slices and their vcids."""
    if any(
        may_be_joined(fold, vcid, slice_, settings) and not _may_go_cold((slice_,), settings)
        for vcid, slice_ in slices
    ):
        return False
    staying = sum(
        slice_.size_bytes for vcid, slice_ in slices if merging.stays(fold, vcid, slice_, settings)
    )
    return 2 * staying > sum(slice_.size_bytes for _, slice_ in slices)


def runs_of(
    fold: Fold,
    vcid: int,
    settings: StreamSettings,
    now_us: int = 0,
    first: int = 0,
    *,
    is_damaged: Callable[[Slice], bool] = lambda _: False,
    cold_storages: Collection[int] = (),
) -> Iterator[Run]:
    """Divide a channel's slices into runs, in order. Each run takes a bounded time to find.

    The caller may pause between runs. They then describe the archive as it was at the beginning.

    Args:
        first: the number of slices to skip, because they are known to be settled.
        cold_storages: those in which long-lived objects get a storage class.
    """
    if not is_joined(fold, vcid, settings):
        return merging.runs_without_joins(fold, vcid, settings, first, is_damaged)
    return _Channel(fold, vcid, settings, now_us, is_damaged, cold_storages).runs(first)


def merges_of(
    fold: Fold,
    vcid: int,
    settings: StreamSettings,
    first: int = 0,
    *,
    is_damaged: Callable[[Slice], bool] = lambda _: False,
    cold_storages: Collection[int] = (),
) -> Iterator[Run]:
    """Do the same as ``runs_of``, but keep the slices that only a join could change."""
    if not is_joined(fold, vcid, settings):
        return merging.runs_without_joins(fold, vcid, settings, first, is_damaged)
    return _Channel(fold, vcid, settings, 0, is_damaged, cold_storages).merges(first)


def _is_half_full(slice_: Slice, full_bytes: int, span_us: int) -> bool:
    return (
        2 * weight_of(slice_) >= full_bytes
        or 2 * (slice_.last_tick - slice_.first_tick) >= span_us
        or 2 * slice_.index_bytes >= MOST_INDEX_BYTES
    )


def _may_go_cold(group: Sequence[Slice], settings: StreamSettings) -> bool:
    """Return whether slices have waited long for a storage class, and are too large to be merged."""
    return (
        2 * (group[-1].last_tick - group[0].first_tick) >= COLD_SPAN_US
        and merging.FEWEST * sum(map(weight_of, group)) > settings.archive_built_bytes
    )


class _Channel:
    """Plans one channel. A *group* is a row of slices that will end up in one settled slice."""

    def __init__(
        self,
        fold: Fold,
        vcid: int,
        settings: StreamSettings,
        now_us: int,
        is_damaged: Callable[[Slice], bool],
        cold_storages: Collection[int],
    ) -> None:
        self._fold, self._vcid, self._settings, self._now_us = fold, vcid, settings, now_us
        self._is_damaged, self._cold_storages = is_damaged, cold_storages
        self._archive = fold.archives.of(vcid)
        self._full_bytes = merging.joined_bytes_of(fold, vcid, settings)
        self._span_us = merging.span_us_of(fold, vcid)

    def runs(self, first: int) -> Iterator[Run]:
        slices = self._archive.slices
        while first < len(slices):
            if self._is_left_alone(slice_ := slices[first]):
                yield Run(Fate.WAITING if self._is_damaged(slice_) else Fate.SETTLED, (slice_,))
                first += 1
                continue
            count, is_complete = self._group_length(slices[first : first + MOST_PARTS])
            group = slices[first : first + count]
            if is_complete:
                later = slices[first + count : first + count + merging.MOST]
                runs = self._merges_across(group, later) or self._complete(group)
            else:
                runs = self._growing(group)
            yield from runs
            first += sum(len(run.slices) for run in runs)

    def merges(self, first: int) -> Iterator[Run]:
        slices, block_bytes = self._archive.slices, self._settings.archive_block_bytes
        most_bytes = merging.slice_bytes_of(self._fold, self._vcid, self._settings)
        linked_us = LINKED_SPAN * self._settings.archive_interval_ms * 1000
        while first < len(slices):
            end, limit = first, min(first + MOST_PARTS, len(slices))
            # Slices with links are merged without their payloads, so larger ones are worth it too.
            is_linked = slices[first].links is not None and weight_of(slices[first]) >= block_bytes
            span_us = min(self._span_us, linked_us) if is_linked else self._span_us
            while (
                end < limit
                and (slices[end].links if is_linked else weight_of(slices[end]) < block_bytes)
                and not self._is_left_alone(slices[end])
            ):
                end += 1
            if end == first:
                yield Run(self._fate_alone(slices[first]), (slices[first],))
                first += 1
                continue
            small, first = slices[first:end], end
            runs = [Run(Fate.WAITING, small)]
            if len(small) >= merging.FEWEST:
                runs = list(merging.merges_among(small, most_bytes, span_us, lambda _: False))
            # Slices that are followed by one which is never merged wait for nothing.
            is_closed = end < limit and self._fate_alone(slices[end]) is not Fate.WAITING
            if is_closed and all(run.fate is not Fate.MERGE for run in runs):
                runs = [Run(Fate.KEPT, small)]
            yield from (
                Run(Fate.KEPT, run.slices) if run.fate is Fate.SETTLED else run for run in runs
            )

    def _fate_alone(self, slice_: Slice) -> Fate:
        """Return the fate of a slice that is too large for a merge, or is left alone."""
        if self._is_damaged(slice_):
            is_small = weight_of(slice_) < self._settings.archive_block_bytes
            return Fate.WAITING if is_small else Fate.KEPT
        return Fate.SETTLED if self._is_left_alone(slice_) else Fate.KEPT

    def _is_left_alone(self, slice_: Slice) -> bool:
        if _is_half_full(slice_, self._full_bytes, self._span_us) or self._is_damaged(slice_):
            return True
        if self._cold_storages and _may_go_cold((slice_,), self._settings):
            return True
        if slice_.token & JOINS_BIT or not self._cold_storages:
            return False
        stored = self._fold.archive_objects.get(slice_.token)
        # An ancestor's storages have other numbers, and are taken to have a class as well.
        is_cold = stored is None or bool(stored.stored_in) or stored.storage in self._cold_storages
        return is_cold and merging.stays(self._fold, self._vcid, slice_, self._settings)

    def _group_length(self, slices: Sequence[Slice]) -> tuple[int, bool]:
        """Return how many of the first slices form a group, and whether it can get no more."""
        total, index_bytes, goal = 0, 0, goal_of(self._vcid)
        for count, slice_ in enumerate(slices):
            total, index_bytes = total + weight_of(slice_), index_bytes + slice_.index_bytes
            span_us = slice_.last_tick - slices[0].first_tick
            is_over = total > self._full_bytes or span_us > self._span_us
            if count and (is_over or index_bytes > MOST_INDEX_BYTES or self._is_left_alone(slice_)):
                return count, True
            if total >= goal * self._full_bytes or span_us >= goal * self._span_us:
                return count + 1, True
            is_late = self._cold_storages and span_us >= goal * COLD_SPAN_US
            if is_late and merging.FEWEST * total > self._settings.archive_built_bytes:
                return count + 1, True
        return len(slices), len(slices) == MOST_PARTS

    def _merges_across(self, group: tuple[Slice, ...], later: tuple[Slice, ...]) -> list[Run]:
        """Return the runs up to a merge that would cross the end of a group, if there is one.

        Channels share their reads only if they merge the slices of the same objects. Their groups
        end at different places, so such a merge comes first.
        """
        if weight_of(group[-1]) >= self._settings.archive_block_bytes:
            return []
        following = takewhile(lambda slice_: not self._is_left_alone(slice_), later)
        runs = self._merges((*group, *following))
        runs = [run for run in runs if run.slices[0].first_offset <= group[-1].first_offset]
        return runs if runs[-1].fate is Fate.MERGE else []

    def _complete(self, group: tuple[Slice, ...]) -> list[Run]:
        total, settings = sum(map(weight_of, group)), self._settings
        # Small blocks would make the index large, so they are merged first.
        is_fine = 2 * total < len(group) * settings.archive_block_bytes
        if is_fine:
            runs = self._merges(group)
            if any(run.fate is Fate.MERGE for run in runs):
                return runs
        is_worthwhile = (
            len(group) >= (merging.MOST if is_fine else WORTHWHILE_PARTS)
            or 2 * total >= settings.archive_slice_bytes
            or (bool(self._cold_storages) and _may_go_cold(group, settings))
        )
        is_due = is_worthwhile and not self._expires_soon(group)
        return [Run(Fate.JOIN if is_due else Fate.SETTLED, group)]

    def _growing(self, group: tuple[Slice, ...]) -> list[Run]:
        runs = self._merges(group)
        unmerged = [*takewhile(lambda run: run.fate is not Fate.MERGE, runs)]
        end = border = sum(len(run.slices) for run in unmerged)
        while end and weight_of(group[end - 1]) < self._settings.archive_block_bytes:
            end -= 1
        begin = end - self._similar_at_end(group[:end])
        if begin == end or self._expires_soon(group[begin:end]):
            return runs
        found = (
            Run(Fate.WAITING, group[:begin]),
            Run(Fate.JOIN, group[begin:end]),
            Run(Fate.WAITING, group[end:border]),
        )
        return [run for run in found if run.slices] + runs[len(unmerged) :]

    def _merges(self, group: tuple[Slice, ...]) -> list[Run]:
        block_bytes = self._settings.archive_block_bytes
        if sum(weight_of(slice_) < block_bytes for slice_ in group) < merging.FEWEST:
            return [Run(Fate.WAITING, group)]
        most_bytes = merging.slice_bytes_of(self._fold, self._vcid, self._settings)
        runs = merging.merges_among(
            group, most_bytes, self._span_us, lambda slice_: weight_of(slice_) >= block_bytes
        )
        return [run if run.fate is Fate.MERGE else Run(Fate.WAITING, run.slices) for run in runs]

    def _similar_at_end(self, slices: Sequence[Slice]) -> int:
        """Return how many of the last slices to join early because they are so many, or 0."""
        usual = WAITING_SLICES // max(len(self._fold.archives), 1)
        parts = min(max(usual, FEWEST_PARTS), MOST_PARTS) * 1.5 * goal_of(self._vcid)
        total = largest = best = 0
        for count, slice_ in enumerate(reversed(slices) if len(slices) >= parts else (), 1):
            total, largest = total + weight_of(slice_), max(largest, weight_of(slice_))
            # Every part grows many times over, which limits how often a byte is rewritten.
            if count >= parts and 4 * total >= parts * largest:
                best = count
        return best

    def _expires_soon(self, group: Sequence[Slice]) -> bool:
        age_s, size_bytes = limits_of(self._fold, self._vcid)
        if age_s is not None:
            left_s = age_s - (self._now_us - group[0].last_tick) / 1e6
            if left_s < min(age_s / 2, SOON_S):
                return True
        if size_bytes is None:
            return False
        offsets = group[-1].end_offset - group[0].first_offset
        newer = self._archive.end_offset - group[-1].end_offset
        newer_bytes = sum(slice_.content_bytes for slice_ in group) * newer // max(offsets, 1)
        return 4 * min(newer_bytes, self._archive.content_bytes) > 3 * size_bytes
