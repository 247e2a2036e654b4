"""The rules of erasure, which makes the bytes of deleted channels leave the store at once.

No object records whose its dead bytes were. So an erasure concerns no single channel: a *pass*
removes whatever was dead when it began, and serves all calls that were counted until then.

[C1660] A call is counted in the ``ErasureRecord`` only after its deletion is finished, and succeeds
only once a pass that began after that has ended. A pass ends when listings show that the bytes are
gone, never after a time. It starts the usual archiving, moving and freeing early, and passes none
of their guards.
"""

from dataclasses import replace
from enum import IntEnum

from woodpecker.streaming.core.archive.records import ArchiveObject
from woodpecker.streaming.core.records import ErasureRecord

PROMISED_MS = 15 * 60_000
MOST_WAITING = 10_000  # calls
# Passes are spaced so that they rewrite at most this much, as far as the promised time allows.
REWRITTEN_BYTES_S = 1_000_000
LEAST_SPACING_MS, MOST_SPACING_MS = 60_000, 300_000


class Stage(IntEnum):
    """How far a log's scrub goes. All logs finish a stage before any begins the next.

    The logs of a split share objects and segments, and each stage uses the others' reports of the
    stage before [C214].
    """

    LOOK = 0  # says whether the log needs a scrub
    COPY = 1  # archives the log, and reports what the deletions have left of shared objects
    MOVE = 2  # moves the live slices out of all objects with dead bytes, and reports that
    FREE = 3  # deletes segments, objects and checkpoints


def with_call(record: ErasureRecord | None, now_us: int) -> ErasureRecord:
    """Count a call."""
    record = record or ErasureRecord()
    since_us = record.since_us if record.done < record.asked else now_us
    return replace(record, asked=record.asked + 1, since_us=since_us)


def with_pass(record: ErasureRecord | None, asked: int, began_us: int) -> ErasureRecord:
    """Note the end of a pass, which began when the count was ``asked``."""
    record = record or ErasureRecord()
    if asked <= record.done:
        return record
    return ErasureRecord(asked=max(record.asked, asked), done=asked, since_us=began_us)


def waited_ms(record: ErasureRecord, now_us: int) -> int:
    """Return at most how long the oldest unfinished call has waited, or 0 if there is none."""
    return max(0, now_us - record.since_us) // 1000 if record.done < record.asked else 0


def spacing_ms(rewritten_bytes: int) -> float:
    """Return the time from the beginning of a pass that has rewritten so much to that of the next."""
    return min(max(1000 * rewritten_bytes / REWRITTEN_BYTES_S, LEAST_SPACING_MS), MOST_SPACING_MS)


def must_go(stored: ArchiveObject, scrub_tick: int) -> bool:
    """Whether an object has had dead bytes since the tick of a scrub or before."""
    return 0 < stored.dead_tick <= scrub_tick
