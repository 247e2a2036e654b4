"""When the messages of a log are copied into the archive.

They stay in the log for a while, because readers take nothing from the tail buffer once it is
archived [C77], and because what expires meanwhile need not be copied. A busy log is copied in many
small portions, so that its producers meet an even load instead of a burst each minute.
"""

from __future__ import annotations

from woodpecker.lazy_dataclasses import dataclass
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.settings import StreamSettings

MANY_SLICES = 200_000  # a log with more has fewer rounds
LOOKS_PER_INTERVAL = 60
# A portion is described by an offset for each channel, which must take little memory beside it.
CHANNEL_BYTES = 4 << 10
# Under a flood, messages leave the tail buffer before they reach this part of the usual age. They
# are then not copied early, so that a short burst gets the whole machine.
LEAST_AGE_SHARE = 1 / 6
MARGIN_SHARE = 1 / 4


def round_interval_ms(fold: Fold, settings: StreamSettings) -> float:
    """Return the time between the rounds of a slow log, which grows with very many slices."""
    slices = sum(len(one.slices) for one in fold.archives.values())
    return settings.archive_interval_ms * max(1.0, slices / MANY_SLICES)


def portion_bytes(fold: Fold, settings: StreamSettings) -> int:
    """Return how much of a busy log is copied at a time. It usually fits into one object."""
    return max(settings.archive_object_bytes * 3 // 4, CHANNEL_BYTES * len(fold.uncopied))


@dataclass(frozen=True, slots=True, kw_only=True)
class Buffered:
    """Describes a log's tail buffer.

    Attributes:
        seqs: the entries that it holds.
        free_bytes: what is left of the budget that it shares with other logs.
    """

    seqs: range
    size_bytes: int
    free_bytes: int


def is_due_early(begin: int, age_ms: float, tail: Buffered, settings: StreamSettings) -> bool:
    """Whether to copy the portion that begins at a seq now, while it need not be read again."""
    if begin not in tail.seqs or age_ms < settings.archive_min_age_ms * LEAST_AGE_SHARE:
        return False
    older_bytes = tail.size_bytes * (begin - tail.seqs.start) // len(tail.seqs)
    return tail.free_bytes + older_bytes < tail.size_bytes * MARGIN_SHARE
