"""Decides whether a journal's disk hangs or crawls, from a sample of its queue every second.

It counts samples instead of time, so a process that was paused does not blame its disk. Neither
does one under a flood, whose queue is never empty but whose syncs keep ending.
"""

from woodpecker.base.lazy_dataclasses import dataclass

WINDOW_SAMPLES = 20
STALLED_SAMPLES = 10
RECOVERED_SAMPLES = 5


@dataclass(frozen=True, slots=True, kw_only=True)
class DiskProgress:
    """What the recent samples have shown.

    Attributes:
        stuck: for each of them, whether records had waited since the one before without any sync.
    """

    syncs: int = 0
    has_queue: bool = False
    stuck: tuple[bool, ...] = ()
    is_stalled: bool = False


def sampled(before: DiskProgress, *, syncs: int, has_queue: bool) -> DiskProgress:
    """Return the progress after another sample of the number of syncs and of the queue."""
    stuck = (*before.stuck, before.has_queue and syncs == before.syncs)[-WINDOW_SAMPLES:]
    if not any(stuck[-RECOVERED_SAMPLES:]):
        return DiskProgress(syncs=syncs, has_queue=has_queue)
    is_stalled = before.is_stalled or sum(stuck) >= STALLED_SAMPLES
    return DiskProgress(syncs=syncs, has_queue=has_queue, stuck=stuck, is_stalled=is_stalled)
