"""Decides when a copy was last complete, and whether a hole in the source may hide a tombstone.

Compaction removes a deleted key's value, and later its tombstone. A copy that has the value and
misses the tombstone keeps that key for good. All times are those of the copier's clock, because
producers choose timestamps.
"""

from typing import NamedTuple

from woodpecker.streaming.core.mirror.health import BEGUN, decode

# How often the stored time is renewed. A busy partition adds it to a write that it makes anyway.
BUSY_RENEWAL_MS = 10_000
IDLE_RENEWAL_MS = 60_000
# The settings are read every 30 seconds. After a longer pause, they may have changed and changed back.
UNWATCHED_MS = 90_000


class Freshness(NamedTuple):
    """Tracks how far what has been fetched lags in time.

    [C195] The partition's log stores ``complete_ms`` behind the records that make it true, so a
    copier that resumes may assume too early a time, but never too late a one.

    Attributes:
        complete_ms: All that the source had committed by then has been fetched. 0 means never.
        goal: The source's end at ``goal_ms``. Reaching it makes that time the new ``complete_ms``,
            so the time also advances under a load that never lets the copy reach the very end.
        began_ms: When this copier found the copy empty, until it first reaches the end, or 0.
    """

    complete_ms: int = 0
    goal: int = 0
    goal_ms: int = 0
    began_ms: int = 0

    def after_fetch(self, fetched: int, stable: int, asked_ms: int) -> Freshness:
        """Account for a Fetch that was sent at ``asked_ms`` and reached the offset ``fetched``."""
        if fetched >= stable:
            return Freshness(asked_ms)
        if fetched >= self.goal:
            return Freshness(max(self.complete_ms, self.goal_ms), stable, asked_ms, self.began_ms)
        return self


def resumed_freshness(known: Freshness | None, sent: int, copied: int, stored: int) -> Freshness:
    """Return what a copier may assume if it has sent up to ``sent`` and resumes at ``copied``.

    What it knows holds only if exactly what it has fetched was written [C195].
    """
    complete_ms = decode(stored).complete_ms
    if known is None or copied != sent or known.complete_ms < complete_ms:
        return Freshness(complete_ms)
    return known


def value_to_store(stored: int, complete_ms: int, checked: int, *, is_idle: bool) -> int:
    """Return what should replace a partition's stored code now, or 0 to leave it.

    Args:
        checked: The last mark for which the keys were found to agree with the source's [C281].
    """
    if decode(stored).is_marked:
        return (complete_ms or BEGUN) if checked == stored else 0
    # The periods follow the clock, so that idle partitions share one write.
    period_ms = IDLE_RENEWAL_MS if is_idle else BUSY_RENEWAL_MS
    return complete_ms if complete_ms // period_ms > stored // period_ms else 0


class Watch(NamedTuple):
    """What one copier has seen of a topic's settings in the source.

    Attributes:
        kept_ms: How long the source keeps a tombstone, or None if it does not compact the topic.
        since_ms: Every reading from then until ``read_ms`` gave that value, without a long pause.
        skips_markers: Whether the source leaves holes for transaction markers, as Woodpecker does.
        was_compacted: Whether the topic is known to have been compacted at some time.
    """

    kept_ms: int | None
    since_ms: int
    read_ms: int
    skips_markers: bool = False
    was_compacted: bool = False

    def after_reading(self, kept_ms: int | None, now_ms: int) -> Watch:
        """Account for another reading of the settings."""
        is_unbroken = kept_ms == self.kept_ms and now_ms - self.read_ms <= UNWATCHED_MS
        return Watch(
            kept_ms,
            self.since_ms if is_unbroken else now_ms,
            now_ms,
            self.skips_markers,
            self.was_compacted or self.kept_ms is not None,
        )

    def may_hide_tombstone(self, freshness: Freshness, now_ms: int) -> bool:
        """Return whether a hole that was fetched just now may have held a tombstone that matters.

        [C280] Settings prove nothing about a time in which the copier did not read them. They are
        trusted only where holes are usual: in a first copy, and with a source that skips markers.
        """
        if self.skips_markers and self.kept_ms is None and not self.was_compacted:
            return False
        if not (freshness.began_ms or self.skips_markers):
            return True
        # A tombstone matters only if the source still had its value then, so it cannot be older.
        safe_ms = max(freshness.complete_ms, freshness.began_ms)
        if safe_ms < self.since_ms or now_ms - self.read_ms > UNWATCHED_MS:
            return True
        return self.kept_ms is not None and now_ms - safe_ms > self.kept_ms

    def has_misled(self, before: Watch, hole_ms: int) -> bool:
        """Return whether a hole that was passed at ``hole_ms`` was judged by outdated settings."""
        return self.since_ms != before.since_ms and hole_ms >= before.read_ms
