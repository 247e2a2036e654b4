"""The conditions of a batch as a producer sends them, and their limits."""

from collections.abc import Sequence

from msgspec import Struct

from woodpecker.streaming.core.features import KEY_GUARDS, needs_level
from woodpecker.streaming.core.refusals import CONDITIONAL, ErrorCode, Refusal

MOST_CONDITIONS = 1_024  # of one batch, whose column must hold a verdict for each
MOST_KEYS = 10_000  # the messages and the reads of one batch together
SHARED_MAX_BYTES = 1 << 20  # of a batch that may be written in part
ALL_KEYS = -1
BELOW_LEVEL = Refusal(
    kind=ErrorCode.INVALID,
    message=needs_level("unchanged_since on a producer of several partitions", KEY_GUARDS),
    reason=CONDITIONAL,
)

Verdict = tuple[int, int, int]
"""A conflict: the number of the condition, and the seq and index of its cause, or -1 and 0."""


class Conditions(Struct, frozen=True, kw_only=True):
    """Columns with a row for each call of a batch that has a condition, in the order of the batch.

    Attributes:
        firsts, counts: its messages, which are written together or not at all.
        seqs, indexes, terms: its bookmark in this partition, which lies between two messages.
        vcids, created_ticks: the origin of that bookmark. A tick of 0 is unknown.
        read_counts: how many of ``reads`` are its own, or ``ALL_KEYS`` for the whole partition.
        reads: the keys that the calls cover beside those of their messages.
    """

    firsts: Sequence[int] = ()
    counts: Sequence[int] = ()
    seqs: Sequence[int] = ()
    indexes: Sequence[int] = ()
    terms: Sequence[int] = ()
    vcids: Sequence[int] = ()
    created_ticks: Sequence[int] = ()
    read_counts: Sequence[int] = ()
    reads: Sequence[bytes] = ()


def too_many_keys(count: int) -> str:
    """Return the message that refuses a condition for its size."""
    return (
        f"a condition on {count} keys, counting each message and each key in reads; the limit is "
        f'{MOST_KEYS}: send fewer messages, or cover the whole partition with reads="all"'
    )
