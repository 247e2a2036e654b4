"""How much of a node's time and memory the work on its archives gets.

[C432] Each kind of work is paced by its *debt*, the bytes that wait for it. With little debt it is
hardly felt. With more it gets more time, and copying comes first, because a log cannot be trimmed
until it is copied. ``slowing.py`` says what happens if that is not enough.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum, auto

from msgspec import Struct

from woodpecker.streaming.core.memory import Purpose, part_bytes
from woodpecker.streaming.settings import StreamSettings

GENTLE_SHARE = 0.1
IDLE_SHARE = 0.8  # the least while no producer is active
LONGEST_STEP_MS, LONGEST_QUEUED_STEP_MS = 4.0, 20.0
FEWEST_UPLOADS, MOST_UPLOADS = 2, 8
MOST_MERGES = 4  # the objects that a node merges at once
MERGE_READS = 8  # in flight for each of them
STREAM_BYTES = 40 << 20  # what a streamed object holds in reads and in parts of its upload
SLOW_UPLOAD_MS = 5_000.0
# Each log that rounds read from the store has a window of requests in flight. On a store that is at
# its limit, every write would wait behind all of them [C434].
MOST_FETCHING_LOGS = 2


class Work(Enum):
    """The kinds of work that are paced. Merging includes joining and moving slices."""

    COPYING = auto()
    MERGING = auto()
    COMPACTING = auto()
    JOINING_OLD = auto()  # never has a debt, so its share stays gentle [C564]


# The debts, in objects, between which the share rises, and the share that it reaches. A pass of
# merging begins with about 16 objects, and must keep its pace until most of them are done.
_RISES: dict[Work, tuple[float, float, float]] = {
    Work.COPYING: (1, 4, 0.9),
    Work.MERGING: (1, 8, 0.5),
    Work.COMPACTING: (0.25, 4, 0.5),
    Work.JOINING_OLD: (0, 1, GENTLE_SHARE),
}


class Allowance(Struct, frozen=True):
    """What all tasks of one kind of work get together.

    Attributes:
        share: their part of the event loop's time.
        step_ms: how long each may work without yielding. A busy loop gives every connection a turn
            between two steps, so shorter steps would never add up to a large share.
    """

    share: float
    step_ms: float


def allowance(
    work: Work, debts: Mapping[Work, int], settings: StreamSettings, *, has_producers: bool
) -> Allowance:
    """Return what a kind of work gets, given the debts of all of a node's logs in bytes [C432]."""
    little, much, most_share = _RISES[work]
    objects = debts[work] / settings.archive_object_bytes
    urgency = min(max((objects - little) / (much - little), 0.0), 1.0)
    share = GENTLE_SHARE + urgency * (most_share - GENTLE_SHARE)
    if work is not Work.COPYING:
        share = min(share, 1 - allowance(Work.COPYING, debts, settings, has_producers=True).share)
    step_ms = LONGEST_STEP_MS * max(share - GENTLE_SHARE, 0.0) / (1 - 2 * GENTLE_SHARE)
    return Allowance(share if has_producers else max(share, IDLE_SHARE), step_ms)


def step_after(allowed: Allowance, queued_ms: float) -> float:
    """Return the length of a step for which a task has waited this long in the scheduler.

    A task gets one step in each iteration of a full loop, so its steps must grow with those to add
    up to its share.
    """
    wanted_ms = queued_ms * max(allowed.share - GENTLE_SHARE, 0.0)
    return max(allowed.step_ms, min(wanted_ms, LONGEST_QUEUED_STEP_MS))


def most_uploads(settings: StreamSettings) -> int:
    """Return how many rounds of a node may hold an object in memory at once [C434].

    They take that memory from the tail buffers, and leave them at least half.
    """
    most_bytes = min(settings.tail_bytes // 2, part_bytes(settings.budget_bytes, Purpose.ARCHIVING))
    fitting = most_bytes // settings.archive_object_bytes
    return min(max(fitting, FEWEST_UPLOADS), MOST_UPLOADS)


def stream_bytes(settings: StreamSettings) -> int:
    """Return what a streamed object reserves."""
    return min(STREAM_BYTES, max(part_bytes(settings.budget_bytes, Purpose.TIDYING) // 2, 1))


def most_streams(settings: StreamSettings) -> int:
    """Return how many objects a node streams at once. They take long, so they get half the part."""
    fitting = part_bytes(settings.budget_bytes, Purpose.TIDYING) // 2 // STREAM_BYTES
    return min(max(fitting, 1), MOST_MERGES)


def uploads_after(uploads: int, took_ms: float) -> int:
    """Return how many rounds of a log may upload at once, after one has taken this long.

    On a full link, more uploads would only delay each other and the log's own writes.
    """
    return max(uploads // 2, 1) if took_ms > SLOW_UPLOAD_MS else min(uploads + 1, MOST_UPLOADS)
