"""Ticks are timestamps in microseconds that increase with the seq of a pchannel, across leaders.

The log's order protects the ticks that are stored in it. The ticks of signals, ephemeral messages
and grants of anonymous producers are never stored, so they need rules:

- [C13] Each batch stores a *limit* above its ticks. A term begins at or above that limit, the last
  tick and the clock. Otherwise a successor whose clock is behind could reuse a tick that was
  already signalled.
- [C14] A tick that is not stored stays below the limit of the last sequenced batch, and is shown
  only once everything sequenced before it is acknowledged.
- [C15] A signal T promises that nothing at or below T can still arrive, so it lies below the first
  batch in flight.
- [C47] A running leader follows a forward jump of its wall clock only as far as most members agree,
  and only once the jump has lasted. Ticks never decrease, so following one wrong clock could stamp
  wrong times for weeks.
- [C48] A message's age is measured by the earlier of the tick clock and the wall clock, because
  ticks that are ahead would expire messages early.
- After a crash, a term begins at the stored limit, and so has a *lead* over the wall clock.
  A limit reaches one step beyond the clock without that lead. So the next crash leaves a lead of at
  most one step again, and the ticks of different logs stay comparable.
- The tick clock runs a fifth slower until the lead is gone.
- [C882] When partitions are added, keys move between logs. So the coordinator first gives these logs
  the highest of their leads, up to one step. Leads shrink at the same rate, so they then stay equal.
- [C1701] A member whose clock differs from the time that most members agree on is told that time.
  Its terms then begin no later than that, and its tick clocks are slewed towards it.
- [C1702] A replica that merges by ticks would lag by the difference between its logs' tick clocks.
  It asks the coordinator, which moves all of them forward to the highest, however far that is. The
  order of a replica still depends only on stored ticks, and no client can choose the time.
"""

from dataclasses import replace

from msgspec import Struct, structs

from woodpecker.base.lazy_dataclasses import dataclass

ALIGN_TICKS = "align-ticks"  # the kind of ``AppendControl`` that asks for ``TickClock.aligned``

SLEW_DIVISOR = 100  # at most 1 % faster or slower than real time
LEAD_DIVISOR = 5  # a lead shrinks by a fifth of the time that passes, so 5 s take 25 s
EXCESS_DIVISOR = 5  # under a lead of more than a step, a limit reaches at most a fifth of a step
MOST_CRASH_LEAD_US = 120_000_000  # leaders up to version 0.5.0 store limits a minute ahead
FAR_US = 60_000_000  # a tick clock further from the wall clock than this is reported
LASTING_US = 10_000_000  # how long it must stay that far behind before it jumps forward
GRACE_US = 3_600_000_000  # how long after a jump nothing is deleted because of it
AGREED_WITHIN_US = 2_000_000  # a member whose clock is further off is told the agreed time
MOST_LEAD_US = 1_000_000  # if ticks are further ahead of the clock, writes wait for it


@dataclass(frozen=True, slots=True, kw_only=True)
class TickClock:
    """A clock that follows monotonic time, and is slewed towards the wall clock.

    It starts at the first tick of a term, and does not jump when the wall clock is set.
    """

    at_us: int  # the clock's reading at ``monotonic_us``
    monotonic_us: int
    lead_us: int = 0  # the part of ``at_us`` that remains of the lead with which the term began

    @classmethod
    def of_term(cls, first_tick: int, *, monotonic_us: int, wall_us: int) -> TickClock:
        """Return the clock of a term that begins now.

        No crash explains a very large lead. Either clock may then be the wrong one, so such a lead
        is left to slewing.
        """
        lead_us = first_tick - wall_us
        is_of_crash = 0 < lead_us <= MOST_CRASH_LEAD_US
        return cls(
            at_us=first_tick, monotonic_us=monotonic_us, lead_us=lead_us if is_of_crash else 0
        )

    def read(self, monotonic_us: int) -> int:
        """Return the clock's reading at this monotonic time."""
        at_us = self.at_us + max(0, monotonic_us - self.monotonic_us)
        return at_us - self.lead_us + self._lead_at(monotonic_us) if self.lead_us else at_us

    def reach_us(self, monotonic_us: int, step_us: int) -> int:
        """Return how far beyond the clock's reading a new limit may lie."""
        if not self.lead_us:
            return step_us
        excess_us = self._lead_at(monotonic_us) - step_us
        # Clocks that differ, or a leader of an older version, can leave a lead of more than a step.
        # Without any reach, every signal would then cost a write.
        return -excess_us if excess_us <= 0 else min(excess_us, step_us) // EXCESS_DIVISOR

    def slewed(self, monotonic_us: int, wall_us: int) -> TickClock:
        """Return the clock, moved towards ``wall_us`` by at most 1% of the time since its last slew."""
        passed = max(0, monotonic_us - self.monotonic_us)
        most = passed // SLEW_DIVISOR
        at_us = self.read(monotonic_us)
        # If the wall clock was set forward meanwhile, less of the lead is left.
        lead_us = min(self._lead_at(monotonic_us), max(0, at_us - wall_us))
        away = wall_us + lead_us - at_us
        return TickClock(
            at_us=at_us + max(-most, min(most, away)),
            monotonic_us=max(monotonic_us, self.monotonic_us),
            lead_us=lead_us,
        )

    def aligned(self, tick: int, monotonic_us: int, *, wall_us: int, step_us: int) -> TickClock:
        """Return the clock, moved forward to ``tick`` as far as a crash could move it [C882]."""
        at_us = min(tick, wall_us + step_us)
        if at_us <= self.read(monotonic_us):
            return self
        return TickClock(at_us=at_us, monotonic_us=monotonic_us, lead_us=max(0, at_us - wall_us))

    def _lead_at(self, monotonic_us: int) -> int:
        return max(0, self.lead_us - max(0, monotonic_us - self.monotonic_us) // LEAD_DIVISOR)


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
        """Return the clock after comparing it with the wall clock once more [C47].

        Args:
            agreed_us: the time that most members agree on, or None if no coordinator has reported
                it.
        """
        ticking = self.ticking.slewed(monotonic_us, wall_us if agreed_us is None else agreed_us)
        behind_us = 0 if agreed_us is None else min(wall_us, agreed_us) - ticking.at_us
        if behind_us <= FAR_US:
            return replace(self, ticking=ticking, behind_since_us=None)
        since_us = monotonic_us if self.behind_since_us is None else self.behind_since_us
        if monotonic_us - since_us < LASTING_US:
            return replace(self, ticking=ticking, behind_since_us=since_us)
        ticking = replace(ticking, at_us=ticking.at_us + behind_us)
        return self._jumped(ticking, behind_us, monotonic_us)

    def following(self, tick: int, monotonic_us: int, *, usual_us: int) -> OwnerClock:
        """Return the clock, moved forward to the reading of another log's [C1702].

        Args:
            usual_us: the time towards which it is slewed.
        """
        behind_us = tick - self.ticking.read(monotonic_us)
        if behind_us <= 0:
            return self
        ticking = TickClock.of_term(tick, monotonic_us=monotonic_us, wall_us=usual_us)
        # Ages ignore whatever lies beyond the wall clock, but they would notice a move up to it.
        lag_us = min(tick, usual_us) - self.ticking.read(monotonic_us)
        if behind_us <= FAR_US and lag_us <= AGREED_WITHIN_US:
            return replace(self, ticking=ticking)
        return self._jumped(ticking, behind_us, monotonic_us)

    def for_ages(self, monotonic_us: int, wall_us: int) -> int:
        """Return the time by which messages expire [C48].

        A jump counts only after an hour, which leaves time to correct a wrong clock.
        """
        return min(wall_us, self.ticking.read(monotonic_us) - self._recent_jumps_us(monotonic_us))

    def _jumped(self, ticking: TickClock, by_us: int, monotonic_us: int) -> OwnerClock:
        return OwnerClock(
            ticking=ticking,
            jumped_us=self._recent_jumps_us(monotonic_us) + by_us,
            grace_until_us=monotonic_us + GRACE_US,
        )

    def _recent_jumps_us(self, monotonic_us: int) -> int:
        return self.jumped_us if monotonic_us < self.grace_until_us else 0


def minutes_ahead(clock_us: int, wall_us: int) -> int:
    """Return how many minutes a tick clock is ahead of the wall clock, or 0 if they are close.

    The result is negative if it is behind.
    """
    ahead_us = clock_us - wall_us
    return 0 if abs(ahead_us) <= FAR_US else round(ahead_us / 60_000_000)


def start_of_term(*, limit: int, last_tick: int, clock_us: int) -> int:
    """Return a term's first tick, which is above all that earlier leaders may have shown [C13]."""
    return max(limit, last_tick + 1, clock_us)


def next_limit(*, limit: int, last_tick: int, clock_us: int, step_us: int) -> int:
    """Return the limit to store in a batch that ends at ``last_tick``.

    Args:
        step_us: the result of ``TickClock.reach_us``.
    """
    return max(limit, last_tick + 1, clock_us + step_us)


class Ticks(Struct, frozen=True, kw_only=True):
    """The ticks that one term has issued so far.

    Attributes:
        last: the newest tick that was issued, whether or not it is stored.
        limit: the limit of the newest sequenced batch.
        acked: the last tick of the newest acknowledged batch, or a newer unstored tick that has
            been shown since.
        is_closed: the close record was sequenced, so no more unstored ticks are issued.
    """

    last: int
    limit: int
    acked: int
    is_closed: bool = False

    def first(self, clock_us: int) -> int:
        """Return the first tick of a batch that is sequenced now."""
        return max(self.last + 1, clock_us)

    def sequenced(self, last_tick: int, limit: int, *, is_close: bool = False) -> Ticks:
        """Return the state after a batch with this last tick and limit was sequenced."""
        return Ticks(last=last_tick, limit=limit, acked=self.acked, is_closed=is_close)

    def acknowledged(self, last_tick: int) -> Ticks:
        """Return the state after everything up to ``last_tick`` was acknowledged."""
        if last_tick <= self.acked:
            return self
        return Ticks(last=self.last, limit=self.limit, acked=last_tick, is_closed=self.is_closed)

    def wait_us(self, clock_us: int) -> int:
        """Return how long to wait before sequencing more.

        Each message takes one tick, so a fast producer could otherwise outrun the clock.
        """
        return max(0, self.last - clock_us - MOST_LEAD_US)

    def unpersisted(self, clock_us: int) -> int | None:
        """Return a tick for something that is not stored, or None if a Limit batch must come first.

        Call ``took`` to issue the tick. Show it only once everything that was sequenced before it
        is acknowledged.
        """
        tick = self.first(clock_us)
        return None if self.is_closed or tick >= self.limit else tick

    def took(self, tick: int) -> Ticks:
        """Return the state after a tick from ``unpersisted`` was issued."""
        return structs.replace(self, last=tick)

    def signal(self, first_in_flight: int | None) -> int:
        """Return the tick of a signal, at or below which nothing can still arrive.

        If nothing is in flight, every issued tick was either shown or dropped. Otherwise the signal
        covers only what is acknowledged.

        Args:
            first_in_flight: the oldest tick that is not acknowledged yet, or None.
        """
        return self.last if first_in_flight is None else min(self.acked, first_in_flight - 1)
