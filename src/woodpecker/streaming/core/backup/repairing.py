"""Derives the layout and the counters of a service from logs that are newer than its metadata.

[C454] Each child of a split stores that split among its objects before the decision. A repair takes
the split as decided if its parent has ceded, or if any of its children has been written to.
Otherwise nothing has relied on it, and it is cancelled.
"""

from collections.abc import Mapping
from dataclasses import replace

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.core.channels.modes import pin_of
from woodpecker.streaming.core.channels.recovering import Found, found_in
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.groups.records import home_of
from woodpecker.streaming.core.records import Counters
from woodpecker.streaming.core.splits.layout import FIRST_CHILD, LayoutRecord, Split
from woodpecker.streaming.core.splits.slots import Cession, Holders
from woodpecker.streaming.core.tables.channels import ChannelTable


@dataclass(frozen=True, slots=True, kw_only=True)
class LogSummary:
    """What a repair keeps of a log's fold, because all folds together may not fit into memory.

    Attributes:
        origin: the split that created the log, if the log has stored one.
        is_used: whether a leader has ever written to it.
        homed: the groups and transactional ids that it coordinates.
    """

    origin: Split | None
    is_used: bool
    parent: str
    ceded: tuple[Cession, ...]
    term: int
    level: int
    table: ChannelTable
    partitions: tuple[Found, ...]
    homed: frozenset[str]
    next_broadcast: int
    broadcast_floor: int = 0


def summary_of(pchannel: str, fold: Fold, origin: Split | None, *, is_used: bool) -> LogSummary:
    """Sum up the fold at the end of a log."""
    broadcasts = (fold.broadcasts.broadcast_floor, *(number + 1 for number, _ in fold.broadcasts))
    return LogSummary(
        origin=origin,
        is_used=is_used,
        parent=fold.parent,
        ceded=fold.ceded,
        term=fold.term,
        level=fold.features,
        table=fold.vchannels,
        partitions=tuple(found_in(pchannel, fold)),
        homed=frozenset((*fold.groups, *fold.share_groups, *fold.transactional_ids)),
        next_broadcast=max(broadcasts),
        broadcast_floor=fold.broadcasts.broadcast_floor,
    )


def number_of(pchannel: str) -> int:
    """Return the number in a pchannel's name."""
    return int(pchannel[1:])


def recovered_layout(layout: LayoutRecord, logs: Mapping[str, LogSummary]) -> LayoutRecord:
    """Return the layout with every split that a log relies on, and without attempts [C454]."""
    known = {split.cession.child for split in layout.splits}
    ceded = {cession for log in logs.values() for cession in log.ceded}
    # Children are numbered in the order of their attempts, and so after their parents.
    names = sorted(logs.keys() - known, key=number_of)
    origins = [origin for name in names if (origin := logs[name].origin)]
    decided = {
        (split.cession.parent, split.seq)
        for split in origins
        if split.cession in ceded or logs[split.cession.child].is_used
    }
    added = [split for split in origins if (split.cession.parent, split.seq) in decided]
    kept = {split.cession.child for split in added}
    failed = [
        attempt
        for attempt in (*layout.cancelled, *layout.attempts)
        if kept.isdisjoint(attempt.children)
    ]
    return LayoutRecord(
        splits=(*layout.splits, *added),
        cancelled=tuple(failed),
        next_child=max([layout.next_child, *(number_of(n) + 1 for n in logs if logs[n].parent)]),
    )


def lost_children(layout: LayoutRecord, logs: Mapping[str, LogSummary]) -> list[str]:
    """Return the logs that a split has created, but whose split could not be recovered."""
    children = {cession.child for log in logs.values() for cession in log.ceded}
    children |= {name for name, log in logs.items() if log.parent and log.is_used}
    return sorted(children - {split.cession.child for split in layout.splits})


def pin_in(holders: Holders, pchannel: str) -> str:
    """Return the mode that a log is pinned to, or "" [C291]."""
    return pin_of((pchannel, *holders.ancestors(pchannel))[-1])


def held_partitions(holders: Holders, logs: Mapping[str, LogSummary]) -> dict[int, Found]:
    """Return all partitions by vcid. A parent may still list those that it has given away."""
    return {
        partition.vcid: replace(partition, mode=pin_in(holders, name))
        for name, log in logs.items()
        for partition in log.partitions
        if holders.of(name, partition.vcid) == name
    }


def recovered_counters(counters: Counters, logs: Mapping[str, LogSummary]) -> Counters:
    """Return counters that cover all that the logs have used."""
    numbers = [number_of(name) + 1 for name in logs if number_of(name) < FIRST_CHILD]
    count = max([counters.pchannels, *numbers])
    vcids = (vcid + 1 for log in logs.values() for vcid in (*log.table, *log.table.deleted))
    broadcasts = (log.next_broadcast for log in logs.values())
    return replace(
        counters,
        pchannels=count,
        homes=counters.homes or _homes(logs, range(max(counters.pchannels, 1), count + 1)),
        next_vcid=max([counters.next_vcid, *vcids]),
        next_broadcast=max([counters.next_broadcast, *broadcasts]),
    )


def _homes(logs: Mapping[str, LogSummary], counts: range) -> int:
    """Return a number of logs under which every group is found where it is stored [C35]."""
    homes = [(group, number_of(name)) for name, log in logs.items() for group in log.homed]
    fitting = (n for n in counts if all(home_of(group, n) == at for group, at in homes))
    return next(fitting, 0) if homes else 0
