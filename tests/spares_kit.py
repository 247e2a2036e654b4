"""Counts how often a run takes the short cuts of Kafka's transactions."""

from collections import Counter

from woodpecker.streaming.core.txn import spares
from woodpecker.streaming.node.txn import coordinator

CLAIM, EARLY, INHERITED = "claim", "early markers", "unclaimed spares after a failover"
PATHS = {CLAIM, EARLY, INHERITED}


def count_paths(monkeypatch):
    """Watch all coordinators, and return the counts of ``PATHS``, which grow as they work."""
    counts, unclaimed = Counter(), {}
    add, without, mark = spares.add, spares.without, coordinator.mark_behind_decision
    start = coordinator.TxnCoordinator.__init__

    def adding(row, before, *more, **options):
        decision, left = add(row, before, *more, **options)
        counts[CLAIM] += not decision and len(left) < len(before)
        return decision, left

    def ignoring(row, left):
        unclaimed[row.opened_by, row.number] = left
        return without(row, left)

    def marking(leader, row):
        is_marked = mark(leader, row)
        counts[EARLY] += is_marked
        return is_marked

    def starting(self, leader, peers):
        for row in leader.sequencer.fold.transactional_ids.values():
            counts[INHERITED] += row.is_unfinished and bool(
                unclaimed.get((row.opened_by, row.number))
            )
        start(self, leader, peers)

    monkeypatch.setattr(spares, "add", adding)
    monkeypatch.setattr(spares, "without", ignoring)
    monkeypatch.setattr(coordinator, "mark_behind_decision", marking)
    monkeypatch.setattr(coordinator.TxnCoordinator, "__init__", starting)
    return counts
