"""What the logs of a family need of each other's storage.

- [C213] A child reads earlier seqs and archive objects from the ancestor that stores them. It never
  writes or deletes there.
- [C214] Each log of a family publishes its needs, once the fold that they describe is safe [L34].
  Needs only shrink, so every report stays true.
- [C215] A log trims or deletes only what no descendant needs. It reads the reports first and the
  layout afterwards, because a report leaves out what its log has given to a new child.
- [C216] Other logs' slices in a shared object count as live until their reports say otherwise.

In this module, ``reports`` has the newest report of each pchannel whose report could be read.
"""

from collections.abc import Iterator, Mapping

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.core.archive.rules import needed_from
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.splits.layout import LayoutRecord, Split, holders_of, splits_of
from woodpecker.streaming.core.splits.records import MOST_SHARED, SharedBytes


@dataclass(frozen=True, slots=True, kw_only=True)
class Needs:
    """The report of one log.

    Attributes:
        seq: the next seq of the fold that it describes. The report with the highest one counts.
        low: the log needs nothing of its ancestors' logs below this seq.
        objects: by token, its live bytes in the objects that it shares or has inherited.
    """

    seq: int
    low: int
    objects: Mapping[int, int]


def needs_of(fold: Fold, first_seq: int) -> Needs:
    """Return the needs of a log that was split off at ``first_seq``, which is 0 if it was not."""
    objects = {
        token: obj.live_bytes
        for token, obj in fold.archive_objects.items()
        if obj.stored_in or obj.others_bytes
    }
    low = min(fold.low, needed_from(fold), first_seq)
    return Needs(seq=fold.next_seq, low=low, objects=objects)


def trim_limit(layout: LayoutRecord, pchannel: str, reports: Mapping[str, Needs]) -> int | None:
    """Return the lowest seq of a log that a descendant needs, or None if none needs any [C215]."""
    lows = []
    for branch, descendant in _descendants(layout, pchannel):
        low = reports.get(descendant.cession.child, descendant).low
        if low < branch.seq:
            lows.append(low)
    return min(lows, default=None)


def is_needed(
    layout: LayoutRecord, pchannel: str, reports: Mapping[str, Needs], token: int, leader_tick: int
) -> bool:
    """Return whether a descendant may need an archive object that this log stores [C215]."""
    for branch, descendant in _descendants(layout, pchannel):
        report = reports.get(descendant.cession.child)
        if leader_tick <= branch.tick and (report is None or token in report.objects):
            return True
    return False


def shared_bytes(
    fold: Fold, layout: LayoutRecord, pchannel: str, reports: Mapping[str, Needs]
) -> list[SharedBytes]:
    """Return the records that tell a log's fold which slices of other logs have died [C216]."""
    others = []
    for name in holders_of(layout).family(pchannel):
        if name == pchannel:
            continue
        report = reports.get(name)
        # A report from before a split leaves out the objects that were not shared until then.
        if report is None or any(report.seq <= split.seq for split in splits_of(layout, name)):
            return []
        others.append(report.objects)
    lowered = [
        (token, live_bytes)
        for token, obj in fold.archive_objects.items()
        if obj.others_bytes
        and (live_bytes := sum(other.get(token, 0) for other in others)) < obj.others_bytes
    ]
    return [
        SharedBytes(others=tuple(lowered[first : first + MOST_SHARED]))
        for first in range(0, len(lowered), MOST_SHARED)
    ]


def _descendants(layout: LayoutRecord, pchannel: str) -> Iterator[tuple[Split, Split]]:
    """Yield for each descendant the split at which its branch left this log, and its own."""
    branches: dict[str, Split] = {}
    for split in layout.splits:
        parent = split.cession.parent
        if branch := split if parent == pchannel else branches.get(parent):
            branches[split.cession.child] = branch
            yield branch, split
