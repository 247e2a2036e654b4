"""Rules of ``log/rules/segment_life.py`` left out: functions that take the place of the real one."""

from dataclasses import replace

from woodpecker.log.rules.segment_life import (
    Effect,
    EndKnown,
    Event,
    Life,
    RetryLater,
    Signal,
    State,
    Step,
    step,
)


def outlives_a_lost_cas(life: Life, event: Event) -> Step:
    """The closing CAS has no answer: the writer goes on in the segment, as if it had failed."""
    if life.state is State.CLOSING and event is Signal.FAILED:
        return replace(life, state=State.OPEN), None
    return step(life, event)


def closes_old_ones_unread(life: Life, event: Event) -> Step:
    """An old segment is closed although the manifest may not be within reach."""
    after, effect = step(life, event)
    if effect is Effect.CONFIRM:
        return replace(after, state=State.DRAINING), Effect.DRAIN
    return after, effect


def rolls_unprepared(life: Life, event: Event) -> Step:
    """A segment closed for its age gets a next one, which nobody made ready."""
    return step(replace(life, opens_next=True) if isinstance(event, EndKnown) else life, event)


def rolls_over_the_end(life: Life, event: Event) -> Step:
    """The next segment is opened though the log has ended."""
    return step(life, EndKnown(is_last=False) if isinstance(event, EndKnown) else event)


def moves_at_once(life: Life, event: Event) -> Step:
    """A segment that is due is rolled though its next one is being made ready."""
    if life.state is State.PREPARING and event is Signal.DUE:
        life = replace(life, state=State.OPEN)
    return step(life, event)


def grows_on(life: Life, event: Event) -> Step:
    """Appends never wait for the metadata store."""
    return (life, None) if event is Signal.OVERGROWN else step(life, event)


def stays_stopped(life: Life, event: Event) -> Step:
    """What has stopped the pump is remembered when the move is over."""
    after, effect = step(life, event)
    if effect is None and life.is_overgrown:
        after = replace(after, is_overgrown=True)
    return after, effect


def waits_for_ever(life: Life, event: Event) -> Step:
    """What waits is not refused."""
    after, effect = step(life, event)
    return after, Effect.WAIT if effect is Effect.REFUSE else effect


def forgets_to_rest(life: Life, event: Event) -> Step:
    """Once all was refused, no other segment is asked for."""
    return (life, None) if event is Signal.REFUSED else step(life, event)


def refuses_at_once(life: Life, event: Event) -> Step:
    """A store that is away for a moment fails what waits."""
    if isinstance(event, RetryLater):
        event = replace(event, timeout_ms=0)
    return step(life, event)


def closes_undrained(life: Life, event: Event) -> Step:
    """The end is chosen while blocks are in flight."""
    after, effect = step(life, event)
    return step(after, EndKnown(is_last=False)) if effect is Effect.DRAIN else (after, effect)


def goes_on_leaving(life: Life, event: Event) -> Step:
    """A writer that is closed makes the next segment ready."""
    return step(replace(life, is_leaving=False), event)
