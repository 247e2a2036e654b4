"""The state machine that opens, rolls and closes a writer's segments.

The states run EMPTY -> OPENING -> OPEN -> PREPARING or ROLLING -> DRAINING -> CLOSING -> OPEN, and
so on until ENDED. Blocks are sent only while ``Life.can_send`` is true. The driver carries out one
effect at a time and reports its outcome as the next event. Other events may arrive at any time.
When a step returns no effect, the driver checks again whether a roll is due.

[L7] From the choice of a segment's end until the outcome of the closing CAS is known, nothing is
sent, and nothing in that segment is acknowledged or made visible. Whatever the outcome, nothing is
ever sent to that segment again. A delayed CAS may still succeed, and would cut off anything
acknowledged since.
"""

from dataclasses import replace
from enum import StrEnum

from woodpecker.base.lazy_dataclasses import dataclass


class State(StrEnum):
    """What the writer is doing with its segments."""

    EMPTY = "empty"  # no segment is open; one is opened when an entry is waiting
    OPENING = "opening"
    OPEN = "open"  # blocks are sent, and nothing else happens
    PREPARING = "preparing"  # the next segment is made ready ahead of time
    ROLLING = "rolling"  # the segment is closed as soon as the next one is ready
    AGEING = "ageing"  # the segment is closed if the manifest can be read, even without a next one
    DRAINING = "draining"  # blocks in flight are awaited, so that the end can be chosen
    RECOVERING = "recovering"  # the blocks got no response, so find the end as a takeover would
    CLOSING = "closing"  # the end is chosen; the CAS is under way
    ENDED = "ended"  # by the first failure


_SENDING = frozenset({State.EMPTY, State.OPEN, State.PREPARING, State.ROLLING, State.AGEING})
_CHOOSING = frozenset({State.DRAINING, State.RECOVERING, State.CLOSING})


@dataclass(frozen=True, slots=True, kw_only=True)
class Life:
    """The state of one writer.

    Attributes:
        is_overgrown: the segment is too big to keep growing while it waits for the metadata store.
        opens_next: the CAS that closes this segment opens the next one.
        is_leaving: the writer is closing. Work in progress may finish, but nothing new starts.
        waiting_ms: the monotonic time since which appends have been blocked, or None.
    """

    state: State = State.EMPTY
    is_overgrown: bool = False
    opens_next: bool = False
    is_leaving: bool = False
    waiting_ms: float | None = None

    @property
    def can_send(self) -> bool:
        """Whether the committer may send blocks. In EMPTY it finds no segment and asks for one."""
        return self.state in _SENDING and not self.is_overgrown

    @property
    def is_choosing_end(self) -> bool:
        """Whether the segment is being ended, which must not be interrupted."""
        return self.state in _CHOOSING


class Signal(StrEnum):
    """The events that carry no data."""

    NEARLY_FULL = "nearly full"  # it is time to make the next segment ready
    DUE = "due"  # the segment is full or old, or should be replaced for another reason
    OVERGROWN = "overgrown"  # see ``Life.is_overgrown``
    AGED = "aged"  # the segment has data and is old, and no new block has triggered a roll
    LEAVING = "leaving"  # the writer is being closed
    FAILED = "failed"  # a block or an effect has failed permanently
    OPENED = "opened"  # this and the following are outcomes of effects
    CONFIRMED = "confirmed"  # the manifest was read, and is ours
    WAITED = "waited"
    REFUSED = "refused"
    CLOSED = "closed"
    NOT_ROLLED = "not rolled"  # the replicas had closed the segment first, so none is open [L58]


@dataclass(frozen=True, slots=True)
class Wanted:
    """Entries are waiting, and no segment is open."""

    now_ms: float


@dataclass(frozen=True, slots=True)
class Ready:
    """We still own the log, and the next segment is ready. ``is_due`` says whether to roll now."""

    is_due: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class RetryLater:
    """An effect must be retried, usually because a store is unreachable.

    Attributes:
        timeout_ms: how long an append may wait.
        is_due: the open segment is now due to roll.
        is_stuck: the open segment accepts no more blocks.
        is_futile: waiting is pointless, because there is no space or no entry is waiting.
    """

    now_ms: float
    timeout_ms: float
    is_due: bool = False
    is_stuck: bool = False
    is_futile: bool = False


@dataclass(frozen=True, slots=True)
class Unanswered:
    """Blocks in flight have no answer, and will not have one soon."""

    now_ms: float


@dataclass(frozen=True, slots=True)
class EndKnown:
    """All blocks are acknowledged, or the end of the fenced segment was found. ``is_last``: the log ends there."""

    is_last: bool


Event = Signal | Wanted | Ready | RetryLater | Unanswered | EndKnown


class Effect(StrEnum):
    """What the driver must do, with the possible outcomes. Each may also fail permanently."""

    OPEN = "open a segment"  # -> OPENED, RetryLater
    PREPARE = "make the next segment ready"  # -> Ready, RetryLater
    # For a staged segment (``rolling.py``), this also tries to make the next one ready.
    CONFIRM = "read the manifest"  # -> CONFIRMED, Ready, RetryLater
    WAIT = "wait"  # for an unreachable store -> WAITED
    REFUSE = "refuse what waits"  # those entries were never sent -> REFUSED
    DRAIN = "await the blocks in flight"  # -> EndKnown, Unanswered
    RECOVER = "find the end"  # ignore further responses, and fence -> EndKnown, RetryLater
    GIVE_UP = "give up"  # -> FAILED
    ROLL = "close and open the next"  # one CAS -> CLOSED, NOT_ROLLED
    CLOSE = "close"  # one CAS -> CLOSED


Step = tuple[Life, Effect | None]


def step(life: Life, event: Event) -> Step:
    """Return the next state and effect. There are no more effects once the writer has ended."""
    if life.state is State.ENDED:
        return life, None
    match event:
        case Signal.FAILED:
            return replace(life, state=State.ENDED), None
        case Signal.LEAVING:
            return replace(life, is_leaving=True), None
        case Signal.OVERGROWN:
            return replace(life, is_overgrown=True), None
        case Signal.NEARLY_FULL | Signal.DUE | Signal.AGED | Wanted():
            return (life, None) if life.is_leaving else _asked(life, event)
    if life.state is State.OPENING:
        return _opening(life, event)
    return _closing(life, event) if life.is_choosing_end else _preparing(life, event)


def _asked(life: Life, event: Event) -> Step:
    """Start a requested operation, but only if no other is in progress."""
    match life.state, event:
        case State.EMPTY, Wanted(now_ms):
            return replace(life, state=State.OPENING, waiting_ms=now_ms), Effect.OPEN
        case State.OPEN, Signal.NEARLY_FULL:
            return replace(life, state=State.PREPARING), Effect.PREPARE
        case State.OPEN, Signal.DUE:
            return replace(life, state=State.ROLLING), Effect.PREPARE
        case State.OPEN, Signal.AGED:
            return replace(life, state=State.AGEING), Effect.CONFIRM
    return life, None


def _opening(life: Life, event: Event) -> Step:
    """Retry opening a segment for as long as an append may wait."""
    match event:
        case Signal.OPENED:
            return _reset_to(life, State.OPEN), None
        case RetryLater():
            return life, Effect.REFUSE if event.is_futile or _is_late(life, event) else Effect.WAIT
        case Signal.WAITED:
            return life, Effect.OPEN
        case Signal.REFUSED:
            return _reset_to(life, State.EMPTY), None
    raise _unexpected(life, event)


def _preparing(life: Life, event: Event) -> Step:
    """Prepare a roll while blocks are still sent.

    No end is chosen while the metadata store is unreachable.
    """
    is_rolling = life.state is State.ROLLING
    match event:
        case Ready(is_due) if is_rolling or is_due:
            return replace(life, state=State.DRAINING, opens_next=True), Effect.DRAIN
        case Signal.CONFIRMED:
            return replace(life, state=State.DRAINING), Effect.DRAIN
        case RetryLater(is_due=is_due) if is_rolling or (is_due and life.state is State.PREPARING):
            return _not_ready(replace(life, state=State.ROLLING), event)
        case Ready() | RetryLater():
            return _reset_to(life, State.OPEN), None
        case Signal.WAITED:
            return life, Effect.PREPARE
        case Signal.REFUSED:
            return life, Effect.WAIT
    raise _unexpected(life, event)


def _not_ready(life: Life, event: RetryLater) -> Step:
    """Keep using the open segment.

    Once it cannot grow, refuse the queued entries each time that they have waited too long.
    """
    if life.waiting_ms is None:
        if not (life.is_overgrown or event.is_stuck):
            return life, Effect.WAIT
        life = replace(life, waiting_ms=event.now_ms)
    if _is_late(life, event):
        return replace(life, waiting_ms=None), Effect.REFUSE
    return life, Effect.WAIT


def _closing(life: Life, event: Event) -> Step:
    """Find the segment's end and close it. Nothing is sent until the CAS has a result."""
    match event:
        case EndKnown(is_last):
            opens_next = life.opens_next and not is_last and not life.is_leaving
            life = replace(life, state=State.CLOSING, opens_next=opens_next)
            return life, Effect.ROLL if opens_next else Effect.CLOSE
        case Unanswered(now_ms):
            return replace(life, state=State.RECOVERING, waiting_ms=now_ms), Effect.RECOVER
        case RetryLater():
            return life, Effect.GIVE_UP if _is_late(life, event) else Effect.WAIT
        case Signal.WAITED:
            return life, Effect.RECOVER
        case Signal.CLOSED:
            return _reset_to(life, State.OPEN if life.opens_next else State.EMPTY), None
        case Signal.NOT_ROLLED:
            return _reset_to(life, State.EMPTY), None
    raise _unexpected(life, event)


def _unexpected(life: Life, event: Event) -> AssertionError:
    return AssertionError(f"{event!r} while {life.state}")


def _reset_to(life: Life, state: State) -> Life:
    return Life(state=state, is_leaving=life.is_leaving)


def _is_late(life: Life, event: RetryLater) -> bool:
    """Whether the waiting appends have reached their timeout."""
    assert life.waiting_ms is not None
    return event.now_ms - life.waiting_ms >= event.timeout_ms
