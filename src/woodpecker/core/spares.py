"""Which segment and journal files are written again. A disk overwrites its blocks faster than it fills new ones.

[L31] A file is written again only if it has one name and nobody else has it open. The writer looks in this order,
after the file has lost its old name. (Until then a reader may open it, or a backup may link it.)

A segment has the old blocks behind its own until it closes. They name an earlier segment, so a take-over of any
version ends before them. A payload may imitate any block, so a file with such a payload is never kept. Only the
same log gets the file: deleting a log deletes all that it ever held.
"""

from __future__ import annotations

from collections.abc import Sequence

LEAST_BYTES = 4 << 20
# A take-over reads all that lies behind the last block.
MOST_BYTES = 320 << 20
PER_LOG = 2
PER_JOURNAL = 2
# Of the files that wait, and of those that open segments have taken.
TOTAL_BYTES = 2 << 30
KEEP_MS = 60_000.0
# Whoever trims a disk that fills up wants the space now.
FREE_BYTES = 2 * TOTAL_BYTES


def is_worth_keeping(
    size_bytes: int, *, of_log: int, kept_bytes: Sequence[int], free_bytes: int
) -> bool:
    """Whether one more file waits for a log that has ``of_log`` of the spares with these sizes."""
    return (
        LEAST_BYTES <= size_bytes <= MOST_BYTES
        and of_log < PER_LOG
        and sum(kept_bytes) + size_bytes <= TOTAL_BYTES
        and free_bytes >= FREE_BYTES
    )


def is_wasted(written_bytes: int) -> bool:
    """Whether a segment should give back the rest of its spare, having got so much in ``KEEP_MS``."""
    return written_bytes < LEAST_BYTES


def is_journal_worth_keeping(written_share: float, *, kept: int, free_bytes: int) -> bool:
    """Whether one more journal file waits; one that was hardly written has new blocks still."""
    return written_share >= 1 / 2 and kept < PER_JOURNAL and free_bytes >= FREE_BYTES


def may_overwrite(*, names: int, is_open_elsewhere: bool) -> bool:
    """Whether nobody can see the old content of a renamed file any more [L31]."""
    return names == 1 and not is_open_elsewhere
