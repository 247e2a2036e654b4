"""Measures the load on a pchannel. ``core/write/rates.py`` derives the produce rate from it."""

from collections.abc import Sequence

from woodpecker.streaming.core.write.rates import RateLoad
from woodpecker.streaming.node.leader import PchannelLeader

SOFT_AGE_S, HARD_AGE_S = 1.0, 5.0  # the age of the oldest unacknowledged batch
SOFT_UNSAVED_BYTES, HARD_UNSAVED_BYTES = 256 << 20, 1 << 30
# A log that fills a wide window writes about this many windows between two checkpoints. Its
# successor reads them with as wide a window, so they add only seconds to a take-over.
UNSAVED_WINDOWS = 8
LARGE_CHECKPOINT_BYTES = 1 << 20
# Between large checkpoints, the log grows by this many times their size. A successor must replay
# that much, so it has a limit.
LOG_PER_CHECKPOINT, MOST_SPACING_BYTES = 16, 512 << 20


def spacing_bytes(checkpoint_bytes: int) -> int:
    """Return how much the log should at least grow between two checkpoints of this size."""
    if checkpoint_bytes < LARGE_CHECKPOINT_BYTES:
        return 0
    return min(LOG_PER_CHECKPOINT * checkpoint_bytes, MOST_SPACING_BYTES)


def loads_of(
    leader: PchannelLeader, uncheckpointed_bytes: int, checkpoint_bytes: int
) -> Sequence[RateLoad]:
    """Return the current value and the limits of each source of backpressure."""
    queue = leader.settings.queue_bytes
    # The blocks of a wide window are no backlog.
    queued = leader.sequencer.queued_bytes - leader.borrowed_bytes
    age_s = (leader.sequencer.oldest_unacked_us or 0) / 1e6
    # Neither waiting for a large checkpoint nor writing it may slow producers down.
    allowed_bytes = max(0, 2 * spacing_bytes(checkpoint_bytes) - SOFT_UNSAVED_BYTES)
    return (
        RateLoad(name="queue", value=queued, soft=queue * 0.75, hard=queue * 0.95),
        RateLoad(name="oldest unacknowledged", value=age_s, soft=SOFT_AGE_S, hard=HARD_AGE_S),
        RateLoad(
            name="uncheckpointed",
            value=uncheckpointed_bytes - allowed_bytes - UNSAVED_WINDOWS * leader.borrowed_bytes,
            soft=SOFT_UNSAVED_BYTES,
            hard=HARD_UNSAVED_BYTES,
        ),
    )
