"""How much of a node's time and memory the work on its archives gets.

Each kind of work is paced by its *debt*, the bytes that wait for it. With little debt it is
hardly felt. With more it gets more time, and copying comes first, because a log cannot be trimmed
until it is copied. ``slowing.py`` says what happens if that is not enough.

Copying also gets more time when what is due is about to leave the tail buffer, because
reading it from the store would cost more than all the rest of a round.
"""

import math
from collections.abc import Iterable, Mapping
from enum import Enum, auto

from msgspec import Struct

from woodpecker.streaming.core.memory import Purpose, part_bytes
from woodpecker.streaming.settings import StreamSettings

GENTLE_SHARE = 0.1
IDLE_SHARE = 0.8  # the least while no producer is active
# Each step also costs an iteration of the event loop, which would rival the work of a shorter one.
SHORTEST_STEP_MS = 0.25
LONGEST_STEP_MS, LONGEST_QUEUED_STEP_MS = 4.0, 20.0
# Between these times before an eviction, the share of copying rises from its least to its most.
CALM_MS, URGENT_MS = 1_500.0, 500.0
FEWEST_UPLOADS, USUAL_UPLOADS, MOST_UPLOADS = 2, 8, 16
MOST_MERGES = 4  # the objects that a node merges at once
MERGE_READS = 8  # in flight for each of them
STREAM_BYTES = 40 << 20  # what a streamed object holds in reads and in parts of its upload
# One request to a bucket moves an object in about half a second, unless it waits for the link.
QUICK_UPLOAD_MS, SLOW_UPLOAD_MS = 1_500.0, 5_000.0
# Each log that rounds read from the store has a window of requests in flight. On a store that is at
# its limit, every write would wait behind all of them.
MOST_FETCHING_LOGS = 2


class Work(Enum):
    """The kinds of work that are paced. Merging includes joining and moving slices."""

    COPYING = auto()
    MERGING = auto()
    COMPACTING = auto()
    JOINING_OLD = auto()  # never has a debt, so its share stays gentle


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
    work: Work, debts: Mapping[Work, int], settings: StreamSettings, *, has_producers: bool,
    left_ms: float = math.inf,
) -> Allowance:  # fmt: skip
    """Return what a kind of work gets, given the debts of all of a node's logs in bytes.

    Args:
        left_ms: the time until the first messages that are due will leave a tail buffer.
    """
    share = _share(work, debts, settings, left_ms)
    if work is not Work.COPYING:
        share = min(share, 1 - _share(Work.COPYING, debts, settings, left_ms))
    step_ms = LONGEST_STEP_MS * (share - GENTLE_SHARE) / (1 - 2 * GENTLE_SHARE)
    step_ms = max(step_ms, SHORTEST_STEP_MS)
    return Allowance(share if has_producers else max(share, IDLE_SHARE), step_ms)


def _share(
    work: Work, debts: Mapping[Work, int], settings: StreamSettings, left_ms: float
) -> float:
    little, much, most_share = _RISES[work]
    urgency = (debts[work] / settings.archive_object_bytes - little) / (much - little)
    if work is Work.COPYING:
        urgency = max(urgency, (CALM_MS - left_ms) / (CALM_MS - URGENT_MS))
    return GENTLE_SHARE + min(max(urgency, 0.0), 1.0) * (most_share - GENTLE_SHARE)


def time_left_ms(evictions_ms: Iterable[float], now_ms: float) -> float:
    """Return the time until the first of these evictions that hurrying may still forestall.

    They are estimates, so one that should just have happened still counts.
    """
    return min((at - now_ms for at in evictions_ms if at > now_ms - CALM_MS), default=math.inf)


def step_after(allowed: Allowance, queued_ms: float) -> float:
    """Return the length of a step for which a task has waited this long in the scheduler.

    A task gets one step in each iteration of a full loop, so its steps must grow with those to add
    up to its share.
    """
    wanted_ms = queued_ms * max(allowed.share - GENTLE_SHARE, 0.0)
    return max(allowed.step_ms, min(wanted_ms, LONGEST_QUEUED_STEP_MS))


def most_uploads(settings: StreamSettings) -> int:
    """Return how many full objects the rounds of a node may hold in memory at once.

    Whoever sets a small tail buffer wants a small process, so that bounds them too.
    """
    most_bytes = min(settings.tail_bytes, part_bytes(settings.budget_bytes, Purpose.ARCHIVING))
    fitting = most_bytes // settings.archive_object_bytes
    return min(max(fitting, FEWEST_UPLOADS), MOST_UPLOADS)


def stream_bytes(settings: StreamSettings) -> int:
    """Return what a streamed object reserves."""
    return min(STREAM_BYTES, max(part_bytes(settings.budget_bytes, Purpose.TIDYING) // 2, 1))


def most_streams(settings: StreamSettings) -> int:
    """Return how many objects a node streams at once. They take long, so they get half the part."""
    fitting = part_bytes(settings.budget_bytes, Purpose.TIDYING) // 2 // STREAM_BYTES
    return min(max(fitting, 1), MOST_MERGES)


def first_uploads(*, has_backlog: bool) -> int:
    """Return how many objects a log's rounds may upload at once before one has been timed.

    New messages become due only as fast as the log took them. A backlog is due all at once, and
    the link may be slow.
    """
    return FEWEST_UPLOADS if has_backlog else USUAL_UPLOADS


def uploads_after(uploads: int, took_ms: float, *, is_local: bool) -> int:
    """Return how many objects a log's rounds may upload at once, after one has taken this long.

    On a full link or a local disk, more would only delay each other and the log's own writes.
    Otherwise the number must grow before a sudden flood has filled the tail buffer.
    """
    if took_ms > SLOW_UPLOAD_MS:
        return max(uploads // 2, 1)
    if took_ms > QUICK_UPLOAD_MS or is_local:
        return min(uploads + 1, max(uploads - 1, USUAL_UPLOADS))
    return min(2 * uploads, uploads + 3, MOST_UPLOADS)
