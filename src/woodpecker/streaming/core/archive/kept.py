"""How many bytes a channel keeps: marks along what was written to it, each with all that had been by then. Pure.

What is trimmed or too old goes mark by mark, so up to a sixteenth of a channel counts for somewhat longer.
"""

from __future__ import annotations

from itertools import pairwise

SHARE = 16  # marks lie so far apart: a part of what is kept
LEAST_BYTES = 64 << 10  # ... but at least so far
MOST_MARKS = 3 * SHARE

Mark = tuple[int, int, int]
"""The seq after a batch, its tick, and the bytes written to the channel from the first mark to there."""
Marks = tuple[Mark, ...]
"""Oldest first. What was written between two of them goes together."""


def written(marks: Marks, seq: int, end: int, tick: int, size_bytes: int) -> Marks:
    """After a batch from ``seq`` to ``end``."""
    *older, (_, _, total) = marks = marks or ((seq, -1, 0),)
    total += size_bytes
    if older and ((gap := total - older[-1][2]) <= LEAST_BYTES or gap <= _apart(older[0], total)):
        return (*older, (end, tick, total))
    marks = (*marks, (end, tick, total))
    return marks if len(marks) <= MOST_MARKS else _thinned(marks)


def left(marks: Marks, from_seq: int, from_tick: int = -1) -> Marks:
    """Without what ends before both, or is older."""
    while len(marks) > 1 and (marks[1][1] < from_tick or marks[1][0] <= from_seq):
        marks = marks[1:]
    return marks


def size_of(marks: Marks) -> int:
    """Bytes of all that is left."""
    return marks[-1][2] - marks[0][2] if marks else 0


def _apart(first: Mark, total: int) -> int:
    return max(LEAST_BYTES, (total - first[2]) // SHARE)


def _thinned(marks: Marks) -> Marks:
    """What is kept has grown, so marks may lie further apart."""
    apart, kept = _apart(marks[0], marks[-1][2]), [marks[0]]
    for mark, after in pairwise(marks[1:]):
        if after[2] - kept[-1][2] > apart:
            kept.append(mark)
    return (*kept, marks[-1])
