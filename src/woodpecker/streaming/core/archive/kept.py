"""Estimates how many bytes a channel retains, from a few samples of its cumulative size.

Each sample is called a mark, and the estimate is the difference between the last mark and the
first. Trims and expiry drop whole marks, so up to a sixteenth of a channel is still counted after
it is gone. In return, the state has a bounded size however long the channel is.
"""

from itertools import pairwise

SHARE = 16  # the distance between marks is the retained bytes divided by this
LEAST_BYTES = 64 << 10  # the smallest distance between marks
MOST_MARKS = 3 * SHARE

Mark = tuple[int, int, int]
"""The seq after a batch, its tick, and the bytes written to the channel from the first mark to there."""
Marks = tuple[Mark, ...]
"""Oldest first. The bytes between two marks leave the estimate together."""


def written(marks: Marks, seq: int, end: int, tick: int, size_bytes: int) -> Marks:
    """Return the marks after a batch from ``seq`` to ``end`` was written."""
    *older, (_, _, total) = marks = marks or ((seq, -1, 0),)
    total += size_bytes
    if older and (
        (gap := total - older[-1][2]) <= LEAST_BYTES or gap <= _spacing_bytes(older[0], total)
    ):
        return (*older, (end, tick, total))
    marks = (*marks, (end, tick, total))
    return marks if len(marks) <= MOST_MARKS else _thinned(marks)


def left(marks: Marks, from_seq: int, from_tick: int = -1) -> Marks:
    """Return the marks without those for data that is trimmed or has expired.

    Data is trimmed below ``from_seq``, and has expired before ``from_tick``.
    """
    while len(marks) > 1 and (marks[1][1] < from_tick or marks[1][0] <= from_seq):
        marks = marks[1:]
    return marks


def size_of(marks: Marks) -> int:
    """Return the bytes that the marks cover."""
    return marks[-1][2] - marks[0][2] if marks else 0


def _spacing_bytes(first: Mark, total: int) -> int:
    return max(LEAST_BYTES, (total - first[2]) // SHARE)


def _thinned(marks: Marks) -> Marks:
    """Drop the marks that are too close together now that the channel has grown."""
    spacing_bytes, kept = _spacing_bytes(marks[0], marks[-1][2]), [marks[0]]
    for mark, after in pairwise(marks[1:]):
        if after[2] - kept[-1][2] > spacing_bytes:
            kept.append(mark)
    return (*kept, marks[-1])
