"""Decides when a segment is rolled by size, age or blocks, and limits rolls for other reasons."""

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.log.rules.ids import Kind
from woodpecker.log.rules.manifest import Options, Segment
from woodpecker.log.rules.options import is_chosen

PREPARE_AT = 0.8  # part of the size at which the next segment is made ready
MOVES_AT_ONCE = 3  # how many times in a row a log may move to other nodes
MOVE_EVERY_MS = 20_000.0  # after that, one move per interval, however often nodes fail
# A segment may grow to this multiple of its size while the metadata store is unreachable.
GROWTH_LIMIT = 4

# A roll in a bucket stops the writer for some round trips, so an ``object`` segment that fills up
# faster than this may become larger.
QUICK_MS = 5_000.0
MOST_SCALE = 32
# A rewrite that fails starts again from the segment's first block.
MOST_SCALE_WITH_REWRITES = 16
# A takeover reads all blocks that change the register, so their segments stay smaller.
MOST_SCALE_WITH_FACTS = 4
# Retention frees whole segments, so at least this many must fit into ``retention_bytes``.
RETAINED_SEGMENTS = 8
STAGED_AGE_S = 60


def max_age_ms(options: Options, *, is_staged: bool) -> int:
    """Return the age at which a segment is closed.

    A *staged* segment is on journals, or in a buffer in front of a bucket. Until it is closed, its
    entries are only on those disks.
    """
    is_short = is_staged and not is_chosen(options, "segment_max_age_s")
    return 1000 * (STAGED_AGE_S if is_short else options.segment_max_age_s)


def next_scale(
    options: Options, scale: int, *, size_bytes: int, age_ms: float, has_facts: bool
) -> int:
    """Return how many times ``segment_max_bytes`` an ``object`` segment may hold, after one more block.

    It starts at 1, and doubles whenever the segment is nearly full and still young. A size that the
    user has chosen never grows.
    """
    limit_bytes = options.segment_max_bytes * scale
    if size_bytes < limit_bytes * PREPARE_AT or age_ms >= QUICK_MS:
        return scale
    if is_chosen(options, "segment_max_bytes"):
        return scale
    most_scale = MOST_SCALE if options.sealing == "auto" else MOST_SCALE_WITH_REWRITES
    if scale >= (MOST_SCALE_WITH_FACTS if has_facts else most_scale):
        return scale
    kept_bytes = options.retention_bytes
    if kept_bytes is not None and 2 * limit_bytes * RETAINED_SEGMENTS > kept_bytes:
        return scale
    return 2 * scale


def has_grown(options: Options, segment: Segment) -> bool:
    """Whether a closed segment was written so fast that it outgrew ``segment_max_bytes``."""
    may_grow = segment.kind is Kind.OBJECT and not is_chosen(options, "segment_max_bytes")
    return may_grow and segment.bytes >= 2 * options.segment_max_bytes


def is_due(
    options: Options, *, size_bytes: int, blocks: int, age_ms: float, is_staged: bool = False
) -> bool:
    """Whether a segment that holds at least one block should be rolled."""
    return (
        size_bytes >= options.segment_max_bytes
        or blocks >= options.segment_max_blocks
        or age_ms >= max_age_ms(options, is_staged=is_staged)
    )


def is_overgrown(options: Options, *, size_bytes: int, blocks: int) -> bool:
    """Whether the segment is too big to keep growing while the metadata store is unreachable."""
    return (
        size_bytes >= options.segment_max_bytes * GROWTH_LIMIT
        or blocks >= options.segment_max_blocks * GROWTH_LIMIT
    )


def should_prepare(options: Options, *, size_bytes: int, blocks: int) -> bool:
    """Whether the next segment should be made ready ahead of the roll."""
    return (
        size_bytes >= options.segment_max_bytes * PREPARE_AT
        or blocks >= options.segment_max_blocks * PREPARE_AT
    )


def young_below(options: Options, *, is_staged: bool = False) -> tuple[float, float, float]:
    """Return the bytes, blocks and age in ms below which a roll is neither due nor prepared."""
    return (
        options.segment_max_bytes * PREPARE_AT,
        options.segment_max_blocks * PREPARE_AT,
        max_age_ms(options, is_staged=is_staged),
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class Moves:
    """A token bucket that limits how often a log moves to other nodes."""

    left: float = MOVES_AT_ONCE
    at_ms: float = 0.0


def must_move(*, is_busy: bool, able: int, acks: int) -> bool:
    """Whether a log must move despite the limit, as too few replicas can confirm its pending blocks."""
    return is_busy and able < acks


def moved(before: Moves, now_ms: float) -> Moves | None:
    """Use up one move, or return None if none is left.

    The limit keeps a flapping node from causing a roll every time.
    """
    left = min(MOVES_AT_ONCE, before.left + (now_ms - before.at_ms) / MOVE_EVERY_MS)
    return Moves(left=left - 1, at_ms=now_ms) if left >= 1 else None
