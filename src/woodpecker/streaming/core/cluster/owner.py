"""The state machine that opens and closes one pchannel on a node.

It reconciles the actual state with the coordinator's newest order, which may arrive at any time:

IDLE -> OPENING -> REPLAYING -> SERVING -> CLOSING -> CLOSED or FAILED

One pass through these states is a *life*. The driver runs one task for each pchannel, which carries
out the effect of a step and reports its outcome as the next event. After ``Stop``, the driver drops
the outcomes of earlier effects, and reports ``Stopped`` once nothing of that life is left.

[C24] The log is opened with the claim (term, life) as a fencing token, and the manifest refuses a
smaller claim. Otherwise a late order of an old term would take the log back from its successor.
"""

from dataclasses import replace
from enum import StrEnum

from woodpecker.base.lazy_dataclasses import dataclass


class State(StrEnum):
    """The actual state of a pchannel on this node."""

    IDLE = "idle"
    OPENING = "opening"  # record read, writer being opened
    REPLAYING = "replaying"  # checkpoint, fold, term record
    SERVING = "serving"
    CLOSING = "closing"
    CLOSED = "closed"
    FAILED = "failed"


class SplitState(StrEnum):
    """How far a split has come. The owner stays SERVING, so that its log is not given away."""

    NONE = ""
    PREPARING = "preparing"
    PAUSED = "paused"
    OVER = "over"  # decided or failed; the leader waits for the next term


STOPPED_FOR_SPLIT = frozenset({SplitState.PAUSED, SplitState.OVER})
_RESTING = frozenset({State.IDLE, State.CLOSED, State.FAILED})
_OPENING = frozenset({State.OPENING, State.REPLAYING})
_ALIVE = frozenset({State.REPLAYING, State.SERVING})
REOPENS, REOPEN_WINDOW_MS = 3, 60_000  # under one term, without the coordinator
WRITER_ENDED = "its writer ended"


@dataclass(frozen=True, slots=True, kw_only=True)
class OwnerState:
    """The state of one pchannel on one node.

    Attributes:
        term: the term of the present or last life, or 0 if there was none.
        wanted: the highest term of any order, whether to assign or to release.
        is_wanted: whether that order was to assign.
        reopened_ms: the monotonic times of the last minute's reopenings under ``term``.
    """

    state: State = State.IDLE
    term: int = 0
    wanted: int = 0
    is_wanted: bool = False
    reason: str = ""
    again: bool = False  # CLOSING only to open under the same term again
    reopened_ms: tuple[int, ...] = ()


# ------------------------------------------------------------------------------------- events


@dataclass(frozen=True, slots=True, kw_only=True)
class AssignAsked:
    """The coordinator orders this node to serve the pchannel in this term."""

    term: int


@dataclass(frozen=True, slots=True, kw_only=True)
class ReleaseAsked:
    """This node must not serve in this term or an earlier one.

    This follows from an order, or from seeing the next term anywhere.
    """

    term: int


@dataclass(frozen=True, slots=True, kw_only=True)
class RecordRead:
    """The result of a linearizable read of the pchannel's record.

    Attributes:
        is_mine: whether the record names this term, node and incarnation.
        term: the record's term, or 0 if it has none.
    """

    is_mine: bool
    term: int


@dataclass(frozen=True, slots=True, kw_only=True)
class WriterOpened:
    """The manifest has accepted the claim, and all earlier writers are fenced."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ClaimRefused:
    """The manifest has a larger claim, or another node's claim for the same term."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TermRecorded:
    """The fold has reached the end of the log, and the term's record is acknowledged."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Broke:
    """Opening has failed, because of the clock, the feature level, damage or an outage."""

    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class WriterEnded:
    """The writer was fenced, has timed out, or does not know the outcome of a write.

    ``is_mine`` says whether the manifest still shows this node's claim.
    """

    is_mine: bool
    monotonic_ms: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Stopped:
    """The writer, the streams and the tables of the last life are gone."""


Event = (
    AssignAsked
    | ReleaseAsked
    | RecordRead
    | WriterOpened
    | ClaimRefused
    | TermRecorded
    | Broke
    | WriterEnded
    | Stopped
)


# ------------------------------------------------------------------------------------- effects


@dataclass(frozen=True, slots=True, kw_only=True)
class ReadRecord:
    """Read the record, and check the clock and the features. Report RecordRead or Broke."""

    term: int


@dataclass(frozen=True, slots=True, kw_only=True)
class OpenWriter:
    """Take the log over. Report WriterOpened, ClaimRefused or Broke."""

    term: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Replay:
    """Rebuild the fold, and write the term's record. Report TermRecorded, Broke or WriterEnded."""

    term: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Serve:
    """Admit batches, and restart the timers of open transactions. Report WriterEnded."""

    term: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Stop:
    """Stop serving or opening, and report Stopped.

    If ``graceful``, first drain the queue, write the closing record and a checkpoint, and close the
    writer.
    """

    graceful: bool


Effect = ReadRecord | OpenWriter | Replay | Serve | Stop


def step(owner: OwnerState, event: Event) -> tuple[OwnerState, Effect | None]:
    """Return the next state and its effect. An event that does not fit the state is ignored."""
    match event:
        case AssignAsked(term=term):
            return _on_order(owner, term, is_wanted=True)
        case ReleaseAsked(term=term):
            return _on_order(owner, term, is_wanted=False)
        case WriterEnded() if owner.state in _ALIVE:
            return _on_writer_ended(owner, event)
        case Broke(reason=reason) if owner.state in _OPENING:
            return replace(owner, state=State.CLOSING, reason=reason), Stop(graceful=False)
        case Stopped() if owner.state is State.CLOSING:
            return _on_stopped(owner)
    return _opening(owner, event)


def _opening(owner: OwnerState, event: Event) -> tuple[OwnerState, Effect | None]:
    match owner.state, event:
        case State.OPENING, RecordRead(is_mine=True):
            return owner, OpenWriter(term=owner.term)
        case State.OPENING, RecordRead(term=term) if term < owner.term:
            # A record is stored before its order is sent, so this term was never assigned.
            # Step back, so that an order for the record's term is still obeyed.
            known = max(0, term - 1)
            owner = replace(owner, term=known, wanted=known, is_wanted=False, reopened_ms=())
            return replace(owner, state=State.CLOSING), Stop(graceful=False)
        case State.OPENING, RecordRead() | ClaimRefused():
            owner = replace(owner, is_wanted=owner.wanted > owner.term and owner.is_wanted)
            return replace(owner, state=State.CLOSING), Stop(graceful=False)
        case State.OPENING, WriterOpened():
            return replace(owner, state=State.REPLAYING), Replay(term=owner.term)
        case State.REPLAYING, TermRecorded():
            return replace(owner, state=State.SERVING, reason=""), Serve(term=owner.term)
    return owner, None


def _on_order(owner: OwnerState, term: int, *, is_wanted: bool) -> tuple[OwnerState, Effect | None]:
    """Apply an order, unless it is outdated. Within one term, a release overrides an assign."""
    is_newer = term > owner.wanted or (term == owner.wanted and owner.is_wanted and not is_wanted)
    if not is_newer:
        return owner, None
    owner = replace(owner, wanted=term, is_wanted=is_wanted)
    if owner.state in _RESTING:
        return _begin(owner) if is_wanted else (owner, None)
    if owner.state is State.CLOSING:
        return owner, None
    # A term record without a close record would put the next leader's ticks ahead, as a crash does.
    graceful = owner.state in (State.REPLAYING, State.SERVING)
    return replace(owner, state=State.CLOSING, reason=""), Stop(graceful=graceful)


def _begin(owner: OwnerState) -> tuple[OwnerState, Effect | None]:
    """Begin a life in the term of the newest order."""
    reopened = owner.reopened_ms if owner.term == owner.wanted else ()
    fresh = replace(
        owner, state=State.OPENING, term=owner.wanted, reason="", reopened_ms=reopened, again=False
    )
    return fresh, ReadRecord(term=owner.wanted)


def _on_writer_ended(owner: OwnerState, event: WriterEnded) -> tuple[OwnerState, Effect | None]:
    """Stop this life, and reopen in the same term unless that has happened too often."""
    recent = tuple(at for at in owner.reopened_ms if event.monotonic_ms - at < REOPEN_WINDOW_MS)
    again = event.is_mine and len(recent) < REOPENS
    if again:
        recent = (*recent, event.monotonic_ms)
    reason = "" if again else WRITER_ENDED
    return (
        replace(owner, state=State.CLOSING, again=again, reason=reason, reopened_ms=recent),
        Stop(graceful=False),
    )


def _on_stopped(owner: OwnerState) -> tuple[OwnerState, Effect | None]:
    if owner.is_wanted and (owner.wanted > owner.term or owner.again):
        return _begin(owner)
    failed = owner.reason not in {"", WRITER_ENDED} and owner.is_wanted
    return replace(owner, state=State.FAILED if failed else State.CLOSED, again=False), None
