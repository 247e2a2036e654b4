"""Decides which segment and journal files are reused, as overwriting is faster than allocating.

[L31] A file is reused only if it has one link and nobody else has it open. The writer checks in
this order, after the file has been renamed. Before the rename, a reader may open it or a backup may
link it.

Until a segment closes, its reused file still has old blocks after the new ones. They name an
earlier segment, so a takeover by any version ends before them. A payload can imitate any block, so
a file with such a payload is never kept. Only the same log reuses a file, so that deleting a log
deletes all of its data.
"""

from collections.abc import Sequence

LEAST_BYTES = 4 << 20
# The size is limited because a takeover reads everything after the last block.
MOST_BYTES = 320 << 20
PER_LOG = 2
PER_JOURNAL = 2
# The limit on all spare files together, including those that open segments are using.
TOTAL_BYTES = 2 << 30
KEEP_MS = 60_000.0
# Keep no spares with less free space than this, because a trim should then free space at once.
FREE_BYTES = 2 * TOTAL_BYTES


def is_worth_keeping(
    size_bytes: int, *, of_log: int, kept_bytes: Sequence[int], free_bytes: int
) -> bool:
    """Whether to keep another spare, given the sizes of all spares and the log's own count."""
    return (
        LEAST_BYTES <= size_bytes <= MOST_BYTES
        and of_log < PER_LOG
        and sum(kept_bytes) + size_bytes <= TOTAL_BYTES
        and free_bytes >= FREE_BYTES
    )


def is_wasted(written_bytes: int) -> bool:
    """Whether a segment that wrote this much in ``KEEP_MS`` should free the rest of its spare."""
    return written_bytes < LEAST_BYTES


def is_journal_worth_keeping(written_share: float, *, kept: int, free_bytes: int) -> bool:
    """Whether to keep another journal file. One that was barely written would not be faster."""
    return written_share >= 1 / 2 and kept < PER_JOURNAL and free_bytes >= FREE_BYTES


def may_overwrite(*, names: int, is_open_elsewhere: bool) -> bool:
    """Whether nobody can see the old content of a renamed file any more [L31]."""
    return names == 1 and not is_open_elsewhere
