"""One writer and its segments, under everything that may come between.

Appends come, blocks are confirmed or not, the segment grows, stores are away, limits are raised, the writer fails or
is closed, all in any order with the steps of ``log/rules/segment_life.py``. What the rules promise is looked at when an
effect begins and when a block is sent.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from typing import NamedTuple

from tests.kit.model.checker import Broken, Model

from woodpecker.log.rules.segment_life import (
    Effect,
    EndKnown,
    Event,
    Life,
    Ready,
    RetryLater,
    Signal,
    State,
    Step,
    Unanswered,
    Wanted,
    step,
)

TIMEOUT = 2  # an append may wait for so many waits of the driver
NONE, EMPTY, NEARLY_FULL, FULL, OVERGROWN, TOO_LARGE = range(-1, 5)  # sizes of the open segment
SLOTS = 2  # blocks in flight


class World(NamedTuple):
    """Time stands at 0: a while that passes moves ``life.waiting_ms`` back."""

    life: Life = Life()
    doing: Effect | None = None
    size: int = NONE
    in_flight: int = 0
    waits: bool = False  # something is in the queue
    is_stuck: bool = False  # the open segment takes no block any more
    is_ahead: bool = False  # the next segment is ready
    is_read: bool = False  # the manifest was, in this move
    is_chosen: bool = False  # the end of the open segment is
    has_end: bool = False  # the last block sent ends the log
    stopped: int = 0  # whiles passed since nothing can be sent
    is_futile: bool = False  # there is no room for a segment
    is_leaving: bool = False
    is_gone: bool = False

    @property
    def is_stopped(self) -> bool:
        return self.is_stuck or not self.life.can_send

    @property
    def has_failed(self) -> bool:
        return self.life.state is State.ENDED


@dataclass(frozen=True, slots=True, kw_only=True)
class Rules:
    """What a mutant may replace."""

    step: Callable[[Life, Event], Step] = step
    can_send: Callable[[Life], bool] = lambda life: life.can_send
    must_end: Callable[[Life], bool] = lambda life: life.is_choosing_end


RULES = Rules()


class SegmentModel(Model[World]):
    """``may_fail``: a block or a CAS may fail for good; without it, whatever waits must be able to get through."""

    def __init__(self, *, may_fail: bool, rules: Rules = RULES) -> None:
        self.may_fail = may_fail
        self.rules = rules

    def starts(self) -> list[World]:
        return [World()]

    def fault(self, _state: World) -> str | None:
        return None  # what breaks a rule is a move

    def tell(self, before: World, move: str, after: World) -> str:
        doing = f", begins to {after.doing}" if after.doing not in {None, before.doing} else ""
        return f"{move}   [{before.life.state} -> {after.life.state}{doing}]"

    def moves(self, at: World) -> Iterator[tuple[str, World]]:
        if at.is_gone:
            return
        if not (at.waits or at.is_leaving or at.has_failed or at.has_end):
            yield "an append waits", at._replace(waits=True)
        if at.waits and not at.has_failed and self.rules.can_send(at.life):
            yield from self._pump(at)
        if at.in_flight:
            yield "a block is confirmed", at._replace(in_flight=at.in_flight - 1)
            if self.may_fail:
                yield "a block fails", self._fail(at)
        if at.size >= EMPTY and not at.has_failed:
            yield from self._asked(at)
        yield from self._leave(at)
        if at.doing is not None:
            yield from self._outcomes(at, at.doing)

    # --- the pump ---

    def _pump(self, at: World) -> Iterator[tuple[str, World]]:
        if at.size == NONE:
            if at.doing is None:
                yield "a segment is wanted", self._told(at, Wanted(0))
        elif at.in_flight < SLOTS and not at.is_stuck:
            yield "a block is sent", self._send(at, has_end=False)
            yield "the end of the log is sent", self._send(at, has_end=True)

    def _send(self, at: World, *, has_end: bool) -> World:
        size = at.size + 1
        if at.is_chosen or size > TOO_LARGE:
            wrong = "to a segment whose end is chosen" if at.is_chosen else "without bound"
            raise Broken(f"blocks are sent {wrong}", move="a block is sent")
        at = at._replace(size=size, in_flight=at.in_flight + 1, waits=False, has_end=has_end)
        if at.doing is not None:
            return self._told(at, Signal.OVERGROWN) if size >= OVERGROWN else at
        if size >= FULL:
            return self._told(at, Signal.DUE)
        return self._told(at, Signal.NEARLY_FULL) if size == NEARLY_FULL else at

    # --- from outside ---

    def _asked(self, at: World) -> Iterator[tuple[str, World]]:
        """Told whatever is under way."""
        if not at.is_stuck:
            stuck = at._replace(is_stuck=True)
            yield "the segment takes no more blocks", self._told(stuck, Signal.DUE)
        yield "somebody wants the next segment", self._told(at, Signal.DUE)
        if at.size > EMPTY:
            yield "the segment is old", self._told(at, Signal.AGED)

    def _leave(self, at: World) -> Iterator[tuple[str, World]]:
        """All was flushed; what has begun to close a segment is waited for, all else broken off."""
        if at.has_failed or at.is_leaving:
            if at.doing is None:
                yield "the writer lets go", at._replace(is_gone=True)
        elif not at.waits and not at.in_flight:
            leaving = self._told(at._replace(is_leaving=True), Signal.LEAVING)
            if at.doing is not None and not self.rules.must_end(at.life):
                if at.doing in {Effect.ROLL, Effect.CLOSE}:
                    text = "the closing of a segment is broken off"
                    raise Broken(text, move="the writer is closed")
                leaving = leaving._replace(doing=None)
            yield "the writer is closed", leaving

    def _fail(self, at: World) -> World:
        """Everything in the queue and in flight is told."""
        return self._told(at._replace(in_flight=0, waits=False), Signal.FAILED)

    # --- effects ---

    def _told(self, at: World, event: Event) -> World:
        life, effect = self.rules.step(at.life, event)
        at = at._replace(life=life)
        if not at.is_stopped:
            at = at._replace(stopped=0)
        if effect is None:
            return at
        wrong = self._wrong(at, effect)
        if wrong is not None:
            raise Broken(wrong, move=f"begin to {effect}")
        is_chosen = at.is_chosen or effect in {Effect.ROLL, Effect.CLOSE}
        # Looking for the end has its own time.
        stopped = 0 if effect is Effect.DRAIN else at.stopped
        return at._replace(doing=effect, is_chosen=is_chosen, stopped=stopped)

    def _wrong(self, at: World, effect: Effect) -> str | None:  # noqa: PLR0911  one answer a rule
        """What must be so when it begins."""
        if at.doing is not None:
            return "two things are done at once"
        match effect:
            case Effect.OPEN if at.size != NONE:
                return "two segments are open"
            case Effect.OPEN | Effect.PREPARE if at.is_leaving:
                return "a writer that is closed goes on"
            case Effect.DRAIN if not at.is_read:
                return "an end is chosen though the metadata store may be away"
            case Effect.ROLL | Effect.CLOSE if at.in_flight:
                return "a segment is closed with blocks in flight"
            case Effect.ROLL if not at.is_ahead:
                return "the next segment is not ready"
            case Effect.ROLL if at.has_end:
                return "a segment follows the end of the log"
            case Effect.REFUSE if at.stopped < TIMEOUT and not at.is_futile:
                return "an append is refused too early"
            case Effect.WAIT if at.waits and at.stopped > TIMEOUT + 1:
                return "an append waits for longer than it may"
        return None

    def _outcomes(self, at: World, effect: Effect) -> Iterator[tuple[str, World]]:
        match effect:
            case Effect.OPEN:
                opened = at._replace(size=EMPTY, is_ahead=False)
                yield "a segment is open", self._after(opened, Signal.OPENED)
                yield "there is no room", self._not_now(at._replace(is_futile=True))
                yield "a store is away", self._not_now(at)
            case Effect.PREPARE:
                ready = at._replace(is_ahead=True, is_read=True)
                yield "the next one is ready", self._after(ready, Ready(_is_due(at)))
                raised = ready._replace(size=min(at.size, EMPTY))
                yield "it is ready, the limits are raised", self._after(raised, Ready(at.is_stuck))
                yield "a store is away", self._not_now(at)
            case Effect.CONFIRM:
                yield "it is read", self._after(at._replace(is_read=True), Signal.CONFIRMED)
                ready = at._replace(is_ahead=True, is_read=True)
                yield "it is read, the next one is ready", self._after(ready, Ready(is_due=True))
                yield "a store is away", self._not_now(at)
            case Effect.WAIT:
                yield "a while passes", self._after(_later(at), Signal.WAITED)
            case Effect.REFUSE:
                refused = at._replace(waits=False, stopped=0, is_futile=False)
                yield "what waits is refused", self._after(refused, Signal.REFUSED)
            case Effect.GIVE_UP:
                yield "the writer ends", self._fail(at._replace(doing=None))
            case _:
                yield from self._ends(at, effect)

    def _ends(self, at: World, effect: Effect) -> Iterator[tuple[str, World]]:
        """Steps to the end of a segment."""
        match effect:
            case Effect.DRAIN if at.in_flight:
                yield "blocks have no answer", self._after(at, Unanswered(0))
            case Effect.DRAIN:
                yield "all is confirmed", self._after(at, EndKnown(at.has_end))
            case Effect.RECOVER:
                kept = at._replace(in_flight=0)
                yield "all lie below the end", self._after(kept, EndKnown(at.has_end))
                anew = kept._replace(waits=True, has_end=False)
                yield "some lie above the end", self._after(anew, EndKnown(is_last=False))
                after = self._not_now(at)
                if self.may_fail or after.doing is not Effect.GIVE_UP:
                    yield "too few members answer", after
            case _:
                is_open = effect is Effect.ROLL
                after = at._replace(
                    size=EMPTY if is_open else NONE, is_ahead=at.is_ahead and not is_open,
                    is_chosen=False, is_stuck=False,
                )  # fmt: skip
                yield "the CAS is answered", self._after(after, Signal.CLOSED)
                if is_open:
                    late = after._replace(size=NONE)
                    yield "the replicas were first", self._after(late, Signal.NOT_ROLLED)
                if self.may_fail:
                    yield "the CAS has no answer", self._fail(at._replace(doing=None))

    def _not_now(self, at: World) -> World:
        told = RetryLater(
            now_ms=0, timeout_ms=TIMEOUT,
            is_due=_is_due(at), is_stuck=at.is_stuck, is_futile=at.is_futile,
        )  # fmt: skip
        return self._after(at, told)

    def _after(self, at: World, event: Event) -> World:
        """The outcome is told; if that leaves nothing to do, the driver looks whether the segment is due."""
        at = self._told(at._replace(doing=None), event)
        if at.doing is not None:
            return at
        at = at._replace(is_read=False)
        return self._told(at, Signal.DUE) if _is_due(at) else at


def _is_due(at: World) -> bool:
    return at.size >= FULL or (at.is_stuck and at.size >= EMPTY)


def _later(at: World) -> World:
    """A while has passed."""
    since = at.life.waiting_ms
    life = at.life if since is None else replace(at.life, waiting_ms=since - 1)
    return at._replace(life=life, stopped=at.stopped + at.is_stopped)


def gets_through(_model: SegmentModel, at: World) -> bool:
    """Nothing waits, or the writer is gone."""
    return at.is_gone or at.has_failed or not (at.waits or at.in_flight or at.doing)
