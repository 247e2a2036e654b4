"""A partition is handed to a child while leaders stall, crash and lose their buffer.

The parent has three leaders in turn. Each runs ``Rules.steps`` and may stall before any step, for a
while or forever, which also covers a write to the store that lands late. The last one does not
split. A request may reach any log at any time, and must get either ``MOVED`` or the answer of a
log that was never split.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import cache
from typing import NamedTuple

from tests.kit.model.checker import Broken, Model
from tests.kit.stream_model.splits.folds import (
    ROOT,
    TERM,
    Cutter,
    fold_of,
    split_off,
    written,
)
from tests.kit.stream_model.splits.requests import (
    MOVING,
    REQUESTS,
    Answer,
    answer,
    never_split,
)

from woodpecker.streaming.core.batch_meta import Close
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.refusals import ErrorCode
from woodpecker.streaming.core.splits import layout as splits
from woodpecker.streaming.core.splits.cutting import child_fold
from woodpecker.streaming.core.splits.layout import Attempt, LayoutRecord, Split
from woodpecker.streaming.core.splits.records import Cede
from woodpecker.streaming.core.splits.slots import Cession

LAST_TERM = 3
OPEN = ("fence", "read_layout", "cancel_attempt", "begin_term")
SPLIT = ("store_attempt", "close", "seal", "create_child", "resign", "decide")
NO_LAYOUT = LayoutRecord()


@dataclass(frozen=True, slots=True, kw_only=True)
class Rules:
    """What a mutant may replace."""

    steps: tuple[str, ...] = (*OPEN, *SPLIT)
    answer: Callable[[Fold, str], Answer] = answer
    cut: Cutter = child_fold
    decided: Callable[[LayoutRecord, str, Sequence[Split]], LayoutRecord] = splits.decided
    deletable: Callable[[LayoutRecord], Sequence[Attempt]] = lambda layout: layout.cancelled
    awaits_close: bool = True
    awaits_cancel: bool = True
    cedes_again: bool = True
    child_awaits_decision: bool = True
    child_continues_terms: bool = True
    map_awaits_splits: bool = True


RULES = Rules()


class Leader(NamedTuple):
    """A leader of the parent, with the log and the layout as it last saw them."""

    term: int
    step: int = 0
    log: bytes = b""
    layout: LayoutRecord = NO_LAYOUT
    child: str = ""


class State(NamedTuple):
    """The store, the leaders, and what clients have been told.

    Attributes:
        fenced: the term of the last leader that has fenced the parent's log.
        safe: the part of that log which survives a lost buffer, and how many requests it has.
        lost: the term in which the buffer was lost, or 0.
        resigned: whether the leader of term ``fenced`` has stopped proving its ownership.
        mapped: the holder according to the coordinator's map.
        acknowledged: the requests that were written, without those of a lost buffer.
        epoch: the newest leader epoch that a client has seen.
    """

    logs: tuple[tuple[str, bytes], ...]
    safe: tuple[bytes, int]
    leaders: tuple[Leader, ...]
    layout: LayoutRecord = NO_LAYOUT
    fenced: int = 1
    lost: int = 0
    resigned: bool = False
    has_ceded: bool = False
    mapped: str = ROOT
    acknowledged: tuple[str, ...] = ()
    epoch: int = 1

    @property
    def holder(self) -> str:
        return splits.holders_of(self.layout).of(ROOT, MOVING)

    @property
    def parent(self) -> bytes:
        return dict(self.logs)[ROOT]

    def may_write(self, term: int) -> bool:
        return self.lost < term == self.fenced

    def serving(self) -> dict[str, bytes]:
        """Return the logs that have a leader which can acknowledge a request."""
        return {
            name: log
            for name, log in self.logs
            if not fold_of(log).is_closed and (name != ROOT or self.may_write(fold_of(log).term))
        }

    def with_log(self, name: str, log: bytes) -> State:
        return self._replace(logs=tuple(sorted({**dict(self.logs), name: log}.items())))


# The result of a leader's step, or None if the step fails and the leader gives up.
_Stepped = tuple[State, Leader] | None
_Moves = Iterator[tuple[str, State]]


class HandoverModel(Model[State]):
    """Only ``writes`` change the logs, but the answers to all requests are checked in each state."""

    def __init__(
        self, rules: Rules = RULES, *, writes: Sequence[str] = (), loses_buffer: bool = False
    ) -> None:
        self.rules, self.writes, self.loses_buffer = rules, writes, loses_buffer

    def starts(self) -> list[State]:
        log = never_split()
        first = Leader(1, self.rules.steps.index("begin_term") + 1, log)
        later = map(Leader, range(2, LAST_TERM + 1))
        return [State(logs=((ROOT, log),), safe=(log, 0), leaders=(first, *later))]

    def is_served(self, state: State) -> bool:
        """Whether the map leads to a leader of the partition. This must stay within reach."""
        return state.mapped == state.holder and state.holder in state.serving()

    def fault(self, state: State) -> str | None:
        holder = state.holder
        if holder not in dict(state.logs):
            return f"C203, C206: the holder {holder} has no log"
        if any(fold_of(state.parent).next_seq < one.seq for one in state.layout.splits):
            return "C202: the parent has lost seqs that its child reads"
        parent = fold_of(state.parent)
        # A closed log takes no writes, but until it is fenced its leader can prove its ownership.
        if parent.is_closed and state.may_write(parent.term) and not state.resigned:
            current = fold_of(never_split(state.acknowledged))
            if _end_of(parent) != _end_of(current):
                return "C204, S10: the parent's read point misses what its child has acknowledged"
        for name, log in state.serving().items():
            if wrong := _wrong_answer(
                self.rules.answer, log, state.acknowledged, is_holder=name == holder
            ):
                return f"{name} {wrong}, and the holder is {holder}"
        return None

    def moves(self, state: State) -> _Moves:
        for leader in state.leaders:
            yield from self._step(state, leader)
        yield from self._clients(state)
        yield from self._coordinator(state)
        for attempt in self.rules.deletable(state.layout):
            logs = tuple(one for one in state.logs if one[0] not in attempt.children)
            yield f"{attempt.children[0]} is deleted", state._replace(logs=logs)
        if self.loses_buffer and not state.lost and state.fenced < LAST_TERM:
            log, count = state.safe
            kept = state.acknowledged[:count] if state.holder == ROOT else state.acknowledged
            after = state.with_log(ROOT, log)._replace(lost=state.fenced, acknowledged=kept)
            yield "the parent loses its buffer", after

    def _clients(self, state: State) -> _Moves:
        serving, holder = state.serving(), state.holder
        for request in self.writes if holder in serving else ():
            if body := answer(fold_of(serving[holder]), request).body:
                after = state.with_log(holder, written(serving[holder], body, MOVING))
                acknowledged = (*state.acknowledged, request)
                yield f"{holder} writes the {request}", after._replace(acknowledged=acknowledged)
        if state.mapped in serving:
            fold = fold_of(serving[state.mapped])
            if fold.ceded and self.rules.map_awaits_splits:
                return
            epoch = fold.term if self.rules.child_continues_terms or not fold.parent else 1
            move = f"a client sees {state.mapped} at epoch {epoch}"
            if epoch < state.epoch:
                raise Broken(f"C206, C208: the leader epoch falls from {state.epoch}", move=move)
            yield move, state._replace(epoch=epoch)

    def _coordinator(self, state: State) -> _Moves:
        yield "the coordinator reads the layout", state._replace(mapped=state.holder)
        for name, log in state.logs:
            fold = fold_of(log)
            is_assigned = name == state.mapped or not self.rules.child_awaits_decision
            if fold.parent and fold.is_closed and is_assigned:
                opened = written(log, TERM, term=fold.term + 1)
                yield f"{name} gets a leader", state.with_log(name, opened)

    def _step(self, state: State, leader: Leader) -> _Moves:
        name = self.rules.steps[leader.step]
        if name in SPLIT and (leader.term == LAST_TERM or fold_of(leader.log).ceded):
            return
        stepped: _Stepped = getattr(self, f"_{name}")(state, leader)
        if stepped is None:
            return
        after, changed = stepped
        changed = changed._replace(step=leader.step + 1)
        leaders = [changed if one is leader else one for one in state.leaders]
        running = tuple(one for one in leaders if one.step < len(self.rules.steps))
        yield f"leader {leader.term}: {name}", after._replace(leaders=running)

    def _fence(self, state: State, leader: Leader) -> _Stepped:
        return (
            (state._replace(fenced=leader.term, resigned=False), leader)
            if state.fenced < leader.term
            else None
        )

    def _read_layout(self, state: State, leader: Leader) -> _Stepped:
        return state, leader._replace(
            layout=LayoutRecord(splits=state.layout.splits, attempts=state.layout.attempts)
        )

    def _cancel_attempt(self, state: State, leader: Leader) -> _Stepped:
        attempt = splits.attempt_of(leader.layout, ROOT)
        if attempt is None:
            return state, leader
        layout = splits.cancelled(state.layout, attempt.token)
        known = layout if self.rules.awaits_cancel else leader.layout
        return state._replace(layout=layout), leader._replace(
            layout=LayoutRecord(splits=known.splits)
        )

    def _begin_term(self, state: State, leader: Leader) -> _Stepped:
        if not state.may_write(leader.term):
            return None
        log = written(state.parent, TERM, term=leader.term)
        for split in splits.splits_of(leader.layout, ROOT):
            is_due = self.rules.cedes_again or not state.has_ceded
            if is_due and split.cession not in fold_of(log).ceded:
                log, state = (
                    written(log, Cede(cession=split.cession)),
                    state._replace(has_ceded=True),
                )
        return state.with_log(ROOT, log), leader._replace(log=leader.log or log, layout=NO_LAYOUT)

    def _store_attempt(self, state: State, leader: Leader) -> _Stepped:
        layout = splits.begun(state.layout, ROOT, str(leader.term), 1)
        return state._replace(layout=layout), leader._replace(child=layout.attempts[0].children[0])

    def _close(self, state: State, leader: Leader) -> _Stepped:
        if state.may_write(leader.term):
            log = written(state.parent, Close())
            return state.with_log(ROOT, log), leader._replace(log=log)
        if self.rules.awaits_close:
            return None
        return state, leader._replace(log=written(leader.log, Close()))

    def _seal(self, state: State, leader: Leader) -> _Stepped:
        if leader.term <= state.lost:
            return None
        if self.loses_buffer:
            state = state._replace(safe=(state.parent, len(state.acknowledged)))
        return state, leader

    def _create_child(self, state: State, leader: Leader) -> _Stepped:
        return state.with_log(leader.child, self._split_of(leader)[1]), leader

    def _resign(self, state: State, leader: Leader) -> _Stepped:
        return state._replace(resigned=state.resigned or state.fenced == leader.term), leader

    def _decide(self, state: State, leader: Leader) -> _Stepped:
        layout = self.rules.decided(state.layout, str(leader.term), [self._split_of(leader)[0]])
        return state._replace(layout=layout), leader

    def _split_of(self, leader: Leader) -> tuple[Split, bytes]:
        cession = Cession(parent=ROOT, child=leader.child, below=MOVING + 1, slots=(MOVING,))
        return split_off(leader.log, cession, self.rules.cut)


def _end_of(fold: Fold) -> int | None:
    return fold.offsets[MOVING].next if MOVING in fold.offsets else None


@cache
def _wrong_answer(
    rule: Callable[[Fold, str], Answer],
    log: bytes,
    acknowledged: tuple[str, ...],
    *,
    is_holder: bool,
) -> str | None:
    for request in REQUESTS:
        given = rule(fold_of(log), request)
        if not is_holder and given.text == ErrorCode.MOVED:
            continue
        if not is_holder and given.body is not None:
            return f"writes the {request}"
        expected = answer(fold_of(never_split(acknowledged)), request)
        if given != expected:
            return f"answers the {request} with {given} instead of {expected}"
    return None
