"""What readers of committed messages may see of Kafka's transactions.

- [C76] The last stable offset is the first offset of the oldest open transaction, or else the high
  watermark. A transaction is open until its marker is acknowledged, because a marker that is only
  sequenced can still be lost.
- [C77] The fold lists open and aborted transactions, and all others are committed. It forgets an
  abort once the channel's start or its archive has passed the marker. A reader must check that
  neither has passed its batch in the same step as it looks up the outcome. Otherwise a slow reader
  would take a forgotten abort for a commit.
"""

from enum import Enum, auto


class Visibility(Enum):
    """What a reader of committed messages does with a batch from the log or the tail buffer."""

    COMMITTED = auto()  # deliver it
    ABORTED = auto()  # skip it
    OPEN = auto()  # wait before it
    PASSED = auto()  # read the archive instead, or report that the batch is gone


def visibility_of(seq: int, *, passed: int, is_open: bool, is_aborted: bool) -> Visibility:
    """Judge the transactional batch at ``seq`` [C77].

    Args:
        passed: the seq up to which the channel's start or its archive has come.
    """
    if seq < passed:
        return Visibility.PASSED
    if is_open:
        return Visibility.OPEN
    return Visibility.ABORTED if is_aborted else Visibility.COMMITTED


def may_forget_abort(marker_seq: int, *, passed: int) -> bool:
    """Return whether no reader can need the abort any more whose marker is at this seq [C77]."""
    return marker_seq < passed


def last_stable(first_open: int | None, *, start: int, end: int) -> int:
    """Return the last stable offset of a channel that holds the offsets ``start`` to ``end`` [C76].

    The same rule gives the seq before which a native consumer would pause.
    """
    return end if first_open is None else min(max(first_open, start), end)
