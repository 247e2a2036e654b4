"""Ticks: microseconds that grow with seq along a pchannel, whoever owns it.

Ticks in the log are safe by the log's order. Un-persisted ones (signals, ephemeral messages, grants of
anonymous producers) need rules:

- [C13] Each batch carries a *limit* above its ticks. A term begins at or above the limit, the last tick and the clock. (The
  successor's clock may be behind: its first tick would be one that was signalled already.)
- [C14] Un-persisted ticks stay below the limit of the last sequenced batch, and are shown only once all sequenced
  before them is acknowledged.
- [C15] A signal T says that nothing at or below T can still come. It lies below the first batch in flight.
- [C47] A running owner follows a forward jump of its wall clock only as far as most members agree, and only once
  the jump has lasted. (Ticks never go back, so following one wrong clock would stamp wrong times for weeks.)
- [C48] A message's age is measured by the earlier of the tick clock and the wall clock. (Ticks that are ahead
  would expire messages early.)
"""

from __future__ import annotations

from dataclasses import dataclass, replace

from msgspec import Struct, structs

SLEW_DIVISOR = 100  # at most 1 % faster or slower than real time
FAR_US = 60_000_000  # a tick clock further from the wall clock is reported, and may jump forward
LASTING_US = 10_000_000  # for how long it must have been that far behind
GRACE_US = 3_600_000_000  # for how long after a jump nothing is deleted because of it
MOST_LEAD_US = 1_000_000  # ticks further ahead of the clock: what is to be sequenced waits for it


@dataclass(frozen=True, slots=True, kw_only=True)
class TickClock:
    """Wall time at a term's start plus monotonic time, led gently towards the wall: no step shows."""

    at_us: int  # what it shows ...
    monotonic_us: int  # ... at this monotonic time

    def read(self, monotonic_us: int) -> int:
        """What it shows now."""
        return self.at_us + max(0, monotonic_us - self.monotonic_us)

    def slewed(self, monotonic_us: int, wall_us: int) -> TickClock:
        """The same clock, led towards ``wall_us`` by at most 1 % of the time since it was led last."""
        passed = max(0, monotonic_us - self.monotonic_us)
        most = passed // SLEW_DIVISOR
        away = wall_us - self.read(monotonic_us)
        at_us = self.read(monotonic_us) + max(-most, min(most, away))
        return TickClock(at_us=at_us, monotonic_us=max(monotonic_us, self.monotonic_us))


@dataclass(frozen=True, slots=True, kw_only=True)
class OwnerClock:
    """The tick clock of one term, and how it catches up with a wall clock that jumped, as after a sleep.

    Attributes:
        behind_since_us: the monotonic time since which it has been far behind; None if it is not.
        jumped_us: how far it has jumped within the grace period that ends at ``grace_until_us``.
    """

    ticking: TickClock
    behind_since_us: int | None = None
    jumped_us: int = 0
    grace_until_us: int = 0

    def adjusted(self, monotonic_us: int, *, wall_us: int, agreed_us: int | None) -> OwnerClock:
        """The clock after one more look at the wall [C47].

        Args:
            agreed_us: the time that most members agree on; None if no coordinator has said.
        """
        ticking = self.ticking.slewed(monotonic_us, wall_us)
        behind_us = 0 if agreed_us is None else min(wall_us, agreed_us) - ticking.at_us
        if behind_us <= FAR_US:
            return replace(self, ticking=ticking, behind_since_us=None)
        since_us = monotonic_us if self.behind_since_us is None else self.behind_since_us
        if monotonic_us - since_us < LASTING_US:
            return replace(self, ticking=ticking, behind_since_us=since_us)
        return OwnerClock(
            ticking=replace(ticking, at_us=ticking.at_us + behind_us),
            jumped_us=self._recent_jumps_us(monotonic_us) + behind_us,
            grace_until_us=monotonic_us + GRACE_US,
        )

    def for_ages(self, monotonic_us: int, wall_us: int) -> int:
        """The time by which messages expire [C48]. It leaves an hour to correct a wrong jump."""
        return min(wall_us, self.ticking.read(monotonic_us) - self._recent_jumps_us(monotonic_us))

    def _recent_jumps_us(self, monotonic_us: int) -> int:
        return self.jumped_us if monotonic_us < self.grace_until_us else 0


def minutes_ahead(clock_us: int, wall_us: int) -> int:
    """How far a tick clock is ahead of the wall clock, or behind it; 0 if that is not far."""
    ahead_us = clock_us - wall_us
    return 0 if abs(ahead_us) <= FAR_US else round(ahead_us / 60_000_000)


def start_of_term(*, limit: int, last_tick: int, clock_us: int) -> int:
    """First tick of a term: above everything an owner before may have shown [C13]."""
    return max(limit, last_tick + 1, clock_us)


def next_tick(last_tick: int, clock_us: int) -> int:
    """The tick after ``last_tick``."""
    return max(last_tick + 1, clock_us)


def next_limit(*, limit: int, last_tick: int, clock_us: int, step_us: int) -> int:
    """The limit that a batch ending at ``last_tick`` carries."""
    return max(limit, last_tick + 1, clock_us + step_us)


class Ticks(Struct, frozen=True, kw_only=True):
    """The ticks of one term as given away so far.

    Attributes:
        last: newest tick given away, in the log or not.
        limit: of the newest sequenced batch.
        acked: last tick of the newest acknowledged batch, or a newer un-persisted one shown since.
        is_closed: the close record was sequenced: nothing un-persisted is ticked any more.
    """

    last: int
    limit: int
    acked: int
    is_closed: bool = False

    def first(self, clock_us: int) -> int:
        """First tick of a batch sequenced now."""
        return next_tick(self.last, clock_us)

    def sequenced(self, last_tick: int, limit: int, *, is_close: bool = False) -> Ticks:
        """After a batch with this last tick and limit was sequenced."""
        return Ticks(last=last_tick, limit=limit, acked=self.acked, is_closed=is_close)

    def acknowledged(self, last_tick: int) -> Ticks:
        """After all up to ``last_tick`` was acknowledged."""
        if last_tick <= self.acked:
            return self
        return Ticks(last=self.last, limit=self.limit, acked=last_tick, is_closed=self.is_closed)

    def wait_us(self, clock_us: int) -> int:
        """How long to wait before more is sequenced, so that the clock keeps up with one tick a message."""
        return max(0, self.last - clock_us - MOST_LEAD_US)

    def unpersisted(self, clock_us: int) -> int | None:
        """A tick for something that is not written; None: a Limit batch must be sequenced first.

        Give it away with ``took``. What carries it is shown only when all sequenced before it is acknowledged.
        """
        tick = next_tick(self.last, clock_us)
        return None if self.is_closed or tick >= self.limit else tick

    def took(self, tick: int) -> Ticks:
        """After ``tick`` of ``unpersisted`` was given away."""
        return structs.replace(self, last=tick)

    def signal(self, first_in_flight: int | None) -> int:
        """The T of a signal: nothing at or below it can still come.

        With nothing in flight everything given away so far was shown or dropped; else what is acknowledged,
        which lies below ``first_in_flight``, the tick of the oldest thing not yet acknowledged.
        """
        return self.last if first_in_flight is None else min(self.acked, first_in_flight - 1)


@dataclass(frozen=True, slots=True, kw_only=True)
class IdleSteps:
    """How far a Limit batch of an idle pchannel reaches: 5 s, doubling to 60 s."""

    step_us: int
    most_us: int

    def doubled(self) -> IdleSteps:
        """After one more idle Limit batch."""
        return replace(self, step_us=min(2 * self.step_us, self.most_us))
