"""When producers are slowed because their log is written faster than it is copied, and which ones.

A log gets a limit once its debt has been large, and has not shrunk, for a minute. The limit
falls gradually to just below the speed of copying, and rises again as the debt is paid. Only the
heaviest topics are held to it.

The *debt* is what is due for copying. ``step`` moves a log between these states:

    state      while                                    the limit
    free       the debt is small, or shrinks            none
    losing     it is large and does not shrink          none for ``BURST_MS``, so bursts pass
    repaying   that has lasted, and much debt is left   falls to just below the speed of copying
    probing    little debt is left                      rises, and goes once it delays nobody

The size of the debt never matters beyond that, so an old backlog only has to shrink. What waits for
an open transaction is not due, and so is no debt.

Merging takes the place of copying in this rule while it leaves very many fresh slices undone,
and more with every pass. Neither old slices nor compaction slow anybody.
"""

import math
from collections.abc import Iterable

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.core.refusals import ErrorCode, Refusal
from woodpecker.streaming.settings import StreamSettings

LARGE_DEBT_OBJECTS = 8
MOST_OVERDUE_SLICES = 300_000
BURST_MS = 60_000.0
# If no round has got through for this long, the store is unreachable or full, or the log is
# damaged. Slowing producers would help with none of that.
STUCK_MS = 30_000.0
UNFELT_MS = 30_000.0  # a limit that has delayed nobody for this long is lifted
AVERAGE_MS = 10_000.0  # rounds end at uneven times, so rates are averaged over about this long
# The limit as a multiple of the speed of copying, with a large debt and with none.
REPAYING, PROBING = 0.85, 1.25
FALL = 0.95  # each second, a limit keeps at least this part of its value
LEAST_LOG_BYTES_S = 1 << 20
QUIET_BYTES_S = 32 << 10  # a topic that gets less is never slowed


@dataclass(frozen=True, slots=True, kw_only=True)
class ArchiveProgress:
    """What happened in a log during the last ``passed_ms``, about a second.

    Attributes:
        copied_bytes: the messages that rounds have read and have no more work for.
        debt_bytes: what is due for copying now.
        stuck_ms: for how long something has been due without any round getting through.
        has_delayed: whether the limit made a producer wait.
        merged_bytes: what was merged and joined, or None unless merging is behind.
    """

    passed_ms: float
    written_bytes: int
    copied_bytes: int
    debt_bytes: int
    stuck_ms: float = 0.0
    has_delayed: bool = False
    merged_bytes: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Slowing:
    """The state of one log.

    Attributes:
        limit_bytes_s: what its producers may write together, or 0 if there is no limit.
        losing_ms: for how long copying has failed to gain on them since the debt became large.
        unfelt_ms: for how long nobody has been delayed and copying has not been losing.
    """

    limit_bytes_s: int = 0
    written_bytes_s: float = 0.0
    copied_bytes_s: float = 0.0
    losing_ms: float = 0.0
    unfelt_ms: float = 0.0


def is_merging_behind(before: int, overdue: int) -> bool:
    """Decide from the due slices that the last two passes of merging had no time for."""
    return MOST_OVERDUE_SLICES < before < overdue


def step(state: Slowing, seen: ArchiveProgress, settings: StreamSettings) -> Slowing:
    """Return the next state."""
    if seen.stuck_ms >= STUCK_MS or not settings.slow_producers:
        return Slowing()
    written = _average(state.written_bytes_s, seen.written_bytes, seen.passed_ms)
    copied = _average(state.copied_bytes_s, seen.copied_bytes, seen.passed_ms)
    # This is 0 without debt, and 1 for any large debt.
    fullness = min(seen.debt_bytes / (LARGE_DEBT_OBJECTS * settings.archive_object_bytes), 1.0)
    if seen.merged_bytes is not None and fullness < 1:
        copied, fullness = _average(state.copied_bytes_s, seen.merged_bytes, seen.passed_ms), 1.0
    # The average lags, and would blame producers that have already slowed down.
    newest = seen.written_bytes * 1000 / seen.passed_ms
    is_losing = fullness == 1 and min(written, newest) > REPAYING * copied
    losing_ms = state.losing_ms + seen.passed_ms * is_losing if fullness == 1 else 0.0
    unfelt_ms = 0.0 if seen.has_delayed or is_losing else state.unfelt_ms + seen.passed_ms
    limit = 0.0
    if (state.limit_bytes_s or losing_ms > BURST_MS) and unfelt_ms < UNFELT_MS:
        limit = _next_limit(state.limit_bytes_s or written, written, copied, fullness)
    return Slowing(
        limit_bytes_s=int(limit),
        written_bytes_s=written,
        copied_bytes_s=copied,
        losing_ms=losing_ms,
        unfelt_ms=unfelt_ms,
    )


def _next_limit(before: float, written: float, copied: float, fullness: float) -> float:
    """Return the limit that follows ``before``. All rates are in bytes a second."""
    factor = PROBING - fullness * (PROBING - REPAYING)
    if factor > 1:
        # With little debt, copying is slow only because little is due, so the limit never falls.
        return max(factor * max(written, copied), before, LEAST_LOG_BYTES_S)
    # Falling gradually keeps one slow round from cutting the producers' rate at once.
    return max(factor * copied, before * FALL, LEAST_LOG_BYTES_S)


def _average(bytes_s: float, new_bytes: int, passed_ms: float) -> float:
    return (bytes_s * AVERAGE_MS + new_bytes * 1000) / (AVERAGE_MS + passed_ms)


def topic_limit(limit_bytes_s: int, rates: Iterable[float], delayed: int) -> int:
    """Return the rate to which each topic is held, so that together they keep a log's limit.

    Lighter topics keep what they write, and the others get equal parts of the rest.

    Args:
        rates: those of the topics that were not delayed.
        delayed: the number of the others, which would write more if they could.
    """
    # This is max-min fairness. A delayed topic's rate shows only its limit, not what it wants.
    wanted = [*sorted(rates), *[math.inf] * delayed]
    left, count = float(limit_bytes_s), max(len(wanted), 1)
    for rate in wanted[:-1]:
        if rate * count > left:
            break
        left, count = left - rate, count - 1
    return max(int(left / count), QUIET_BYTES_S)


def slowed(topic: str, bytes_s: int, after_ms: int) -> Refusal:
    """Return what a producer is told while it has to wait."""
    text = (
        f"{topic!r} is slowed to {bytes_s} bytes a second, because its log is written faster than "
        "it can be archived or its disk can be freed: send more slowly, or see `woodpecker status`"
    )
    return Refusal(kind=ErrorCode.LATER, message=text, after_ms=after_ms)
