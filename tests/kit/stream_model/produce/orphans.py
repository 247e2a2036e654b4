"""A producer without a name continues after a timeout, and neither repeats nor reorders [C2, C3].

This model runs the client's real ``InFlightWindow``. Its leader only keeps the promises that
``model.py`` checks: it recognizes a repeat by its number [C4], and an expired session stays
expired [C8]. Message ``n`` is a draft of its own, and its deadline is the time ``n``. In some worlds,
the drafts that wait may leave as one batch [C901].
"""

from collections import deque
from collections.abc import Iterator
from functools import partial
from operator import attrgetter
from typing import Any, NamedTuple

from tests.kit.model import cases
from tests.kit.model.checker import Model

from woodpecker.streaming.client.write.in_flight import (
    RETRY_MS,
    BatchVerdict,
    Draft,
    InFlightWindow,
)
from woodpecker.streaming.client.write.merging import MergeLimits
from woodpecker.streaming.core.refusals import ErrorCode, Refusal

MESSAGES = 3
# The size of a draft has bit n set if it holds message n, so merged drafts add up to their union.
_DRAFT_FIELDS = ("size_bytes", "deadline_ms", "sequence", "is_out", "was_cut", "is_orphan")
_WINDOW_FIELDS = ("expected", "is_forgotten", "_next", "_hole_at")
_of_draft, _of_window = attrgetter(*_DRAFT_FIELDS), attrgetter(*_WINDOW_FIELDS)


class Frame(NamedTuple):
    """One attempt to write some messages."""

    session: int
    sequence: int
    messages: tuple[int, ...]


class State(NamedTuple):
    """The producer, the network and the log, and how many faults may still happen."""

    breaks: int
    refusals: tuple[ErrorCode, ...]  # each of these may happen once
    merges: bool = False
    window: tuple[Any, ...] = ()  # empty once the producer has ended
    session: int = 0
    expired: int = -1  # the leader refuses all sessions up to this one
    now: int = -1
    stream: tuple[Frame, ...] = ()
    delayed: frozenset[Frame] = frozenset()  # from broken streams; they may arrive at any time
    log: tuple[Frame, ...] = ()
    acknowledged: frozenset[int] = frozenset()
    not_written: frozenset[int] = frozenset()

    def expected(self, session: int) -> int:
        """Return the sequence number that the leader would write next."""
        return sum(frame.session == session for frame in self.log)

    def admits(self, frame: Frame) -> bool:
        """Return whether the leader would write this frame."""
        return frame.session > self.expired and frame.sequence == self.expected(frame.session)


class OrphanModel(Model[State]):
    """Drives a window as ``ProducerSession`` and ``ProduceLane`` do."""

    def __init__(self, start: State, window: type[InFlightWindow] = InFlightWindow) -> None:
        self._start = start
        self._new_window = window

    def starts(self) -> list[State]:
        window = self._new_window()
        for message in range(MESSAGES):
            window.put(Draft(messages=[], size_bytes=1 << message, deadline_ms=message))
        return [_continued(self._start, window)]

    def fault(self, state: State) -> str | None:
        stored = [message for frame in state.log for message in frame.messages]
        if stored != sorted(set(stored)):
            return f"messages are repeated or out of order: {stored}"
        if not state.acknowledged.issubset(stored):
            return "a message was taken for the retry of another, and is lost"
        if state.not_written.intersection(stored):
            return "a message was reported as not written, but is stored"
        return None

    def moves(self, state: State) -> Iterator[tuple[str, State]]:
        for frame in sorted(filter(state.admits, state.delayed)):
            yield f"{frame} arrives late", _written(state, frame)
        if not state.window:
            return
        yield from self._sends(state)
        if state.now < MESSAGES - 1:
            yield f"message {state.now + 1} is due", self._time_out(state)
        if state.stream:
            yield from self._responses(state._replace(stream=state.stream[1:]), state.stream[0])
        if state.stream and state.breaks:
            window = self._window_in(state)
            window.on_break()
            yield "the stream breaks", _continued(_cut(state, state.breaks - 1), window)

    def _window_in(self, state: State) -> InFlightWindow:
        window = self._new_window()
        vars(window).update(zip(_WINDOW_FIELDS, state.window[0], strict=True))
        for values in state.window[1:]:
            draft = Draft(messages=[], **dict(zip(_DRAFT_FIELDS, values, strict=True)))
            (window.waiting if draft.sequence < 0 else window.flying).append(draft)
        return window

    def _sends(self, state: State) -> Iterator[tuple[str, State]]:
        window = self._window_in(state)
        if window.is_forgotten and window.is_quiet:
            window.begin(0)
            yield "a session begins", _continued(state._replace(session=state.session + 1), window)
            return
        # The first limit lets nothing merge, and each of the others one more message.
        for bits in range(MESSAGES + 1 if state.merges else 1):
            window = self._window_in(state)
            if not (draft := window.next_draft(RETRY_MS)):
                return
            if bits and not window.merge(draft, MergeLimits((1 << bits) - 1, MESSAGES, MESSAGES)):
                continue
            window.sent(draft)
            frame = Frame(state.session, draft.sequence, _messages_of(draft))
            after = state._replace(stream=(*state.stream, frame))
            yield f"{frame} is sent", _continued(after, window)

    def _time_out(self, state: State) -> State:
        window, state = self._window_in(state), state._replace(now=state.now + 1)
        window.orphan_late(state.now)
        late, must_end = window.late(state.now)
        return _ended(state, window) if must_end else _continued(_failed(state, late), window)

    def _responses(self, state: State, frame: Frame) -> Iterator[tuple[str, State]]:
        if frame.session <= state.expired:
            yield self._refuse(state, frame, ErrorCode.EXPIRED)
            return
        for kind in state.refusals:
            after = state._replace(refusals=tuple(one for one in state.refusals if one is not kind))
            if kind is ErrorCode.EXPIRED:
                yield self._refuse(after._replace(expired=frame.session), frame, kind)
            elif state.admits(frame):
                yield self._refuse(after, frame, kind)
        if frame.sequence > state.expected(frame.session):
            yield self._refuse(state, frame, ErrorCode.GAP)
            return
        if state.admits(frame):
            state = _written(state, frame)
        window = self._window_in(state)
        if draft := window.on_ack(frame.sequence):
            state = state._replace(acknowledged=state.acknowledged.union(_messages_of(draft)))
        yield f"{frame} is acknowledged", _continued(state, window)

    def _refuse(self, state: State, frame: Frame, kind: ErrorCode) -> tuple[str, State]:
        window = self._window_in(state)
        refusal = Refusal(kind=kind, message="", expected=state.expected(frame.session))
        draft, verdict = window.on_refused(frame.sequence, refusal, 0, is_anonymous=True)
        if draft and verdict is BatchVerdict.DROP:
            state = _failed(state, [draft])
        after = _ended(state, window) if verdict is BatchVerdict.END else _continued(state, window)
        return f"{frame} is refused with {kind.name}", after


def _messages_of(draft: Draft) -> tuple[int, ...]:
    return tuple(message for message in range(MESSAGES) if draft.size_bytes >> message & 1)


def _written(state: State, frame: Frame) -> State:
    return state._replace(log=(*state.log, frame), delayed=state.delayed - {frame})


def _cut(state: State, breaks: int) -> State:
    return state._replace(breaks=breaks, stream=(), delayed=state.delayed.union(state.stream))


def _failed(state: State, drafts: list[Draft]) -> State:
    certain = [one for one in drafts if not (one.is_out or one.was_cut or one.is_orphan)]
    return state._replace(not_written=state.not_written.union(*map(_messages_of, certain)))


def _ended(state: State, window: InFlightWindow) -> State:
    return _failed(_cut(state, 0), window.end())._replace(window=(), refusals=(), now=MESSAGES)


def _continued(state: State, window: InFlightWindow) -> State:
    if window.is_stuck and not window.leave_hole(may_renew=True):
        return _ended(state, window)
    drafts = map(_of_draft, (*window.flying, *window.waiting))
    return state._replace(window=(_of_window(window), *drafts))


class _ReusesNumber(InFlightWindow):
    def orphan_late(self, now_ms: float) -> list[Draft]:
        orphans = super().orphan_late(now_ms)
        for draft in orphans:
            self.drop(draft)
        return orphans


class _RenewsAtOnce(InFlightWindow):
    def orphan_late(self, now_ms: float) -> list[Draft]:
        orphans = super().orphan_late(now_ms)
        self.is_forgotten |= bool(orphans) and self.flying[-1].is_orphan
        return orphans


class _ResendsInNewSession(InFlightWindow):
    def begin(self, next_sequence: int) -> None:
        flying = deque(self.flying)
        super().begin(next_sequence)
        self.flying = flying
        self._renumber()


class _ExpirySettlesAll(InFlightWindow):
    def on_expired(self) -> None:
        for draft in self.flying:
            draft.was_cut = False


class _IgnoresUnanswered(InFlightWindow):
    def leave_hole(self, *, may_renew: bool) -> bool:
        super().leave_hole(may_renew=may_renew)
        self.is_forgotten = not self.has_cut
        return self.is_forgotten


class _MergesIntoRepeat(InFlightWindow):
    def merge(self, head: Draft, limits: MergeLimits) -> list[tuple[int, Draft]]:
        if head.sequence < 0 or head is not self.flying[-1] or not self.waiting:
            return super().merge(head, limits)
        head.size_bytes += (added := self.waiting.popleft()).size_bytes
        return [(0, added)]


class _SplitsAfterBreak(InFlightWindow):
    def on_break(self) -> list[Draft]:
        if self.flying and (last := self.flying[-1]).size_bytes.bit_count() > 1:
            last.size_bytes -= (bit := 1 << last.size_bytes.bit_length() - 1)
            self.waiting.appendleft(Draft(messages=[], size_bytes=bit, deadline_ms=MESSAGES))
        return super().on_break()


_MERGING = State(breaks=1, refusals=(ErrorCode.LATER, ErrorCode.INVALID), merges=True)
_BUSY = State(breaks=2, refusals=(ErrorCode.LATER,))
_REFUSING = State(breaks=2, refusals=(ErrorCode.EXPIRED, ErrorCode.INVALID))
WORLDS = (
    cases.World(name="timeouts and a busy leader", make=partial(OrphanModel, _BUSY)),
    cases.World(name="timeouts, an expiry and a refusal", make=partial(OrphanModel, _REFUSING)),
    cases.World(name="timeouts and merged calls", make=partial(OrphanModel, _MERGING)),
)
MUTANTS = tuple(
    cases.Mutant(name=name, make=partial(OrphanModel, start, window))
    for name, start, window in (
        ("the next batch takes an orphan's number", _BUSY, _ReusesNumber),
        ("a new session begins while an orphan can arrive", _BUSY, _RenewsAtOnce),
        ("an orphan is sent again in a new session", _REFUSING, _ResendsInNewSession),
        ("an expiry settles batches that are no orphans", _REFUSING, _ExpirySettlesAll),
        ("a session with a hole is left before its orphan is answered", _BUSY, _IgnoresUnanswered),
        ("waiting calls join a batch that is sent again", _MERGING, _MergesIntoRepeat),
        ("a merged batch is split after its stream broke", _MERGING, _SplitsAfterBreak),
    )
)
