"""Tells the workers of a finished channel when its last job is done [C1804]."""

from collections.abc import Callable, Iterable
from typing import Protocol

from woodpecker.streaming.core.queues.deliveries import Deliveries
from woodpecker.streaming.core.write.finishing import end_of
from woodpecker.streaming.node.queues.leading import Leading


class _Worker(Protocol):
    on_drained: Callable[[], None] | None


def tell_if_drained(
    leader: Leading, vcid: int, state: Deliveries, workers: Iterable[_Worker]
) -> None:
    """Call each worker's ``on_drained`` once, if no job is left. No record may be on its way."""
    fold = leader.sequencer.fold
    if state.has_progress or end_of(fold, vcid, leader.sequencer.acked) is None:
        return
    # Dead letters need no worker, and may wait for their own channel for a long time.
    jobs = state.unfinished + state.delayed.count + state.redriven.count - state.rejected.count
    if jobs or state.next_unread < fold.offsets[vcid].next:
        return
    for worker in workers:
        tell, worker.on_drained = worker.on_drained, None
        if tell is not None:
            tell()
