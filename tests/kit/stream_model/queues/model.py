"""Two workers share a queue. The table of the fold and the rules of delivery are the real ones.

The leader may be replaced at any step, and its records in flight are then lost. It keeps running
but can write nothing, so all that it can still do is hand out messages. Any worker may say anything
about a message that any leader has handed out, at any later time and any number of times. That
covers frames that are lost, repeated or delayed, and workers that hang, die or reconnect.

What must hold:

- A message is finished only after an acknowledgement, or when it is in the dead-letter channel.
- A confirmed acknowledgement is never undone, and a dead letter is not delivered again.
- One leader never lets two workers hold a message, or two messages of one key.
- A key's next message is delivered only when the earlier ones are durably closed.
- A message with a delay is not delivered before its time.
- From every state, well-behaved workers can finish everything under the current leader.
"""

from collections.abc import Iterator
from functools import cache
from typing import Any

from tests.kit.model.checker import Broken, Model
from tests.kit.stream_model.queues import steps
from tests.kit.stream_model.queues.state import (
    GAP,
    LATER_MS,
    NO_ENGINE,
    NOBODY,
    Engines,
    Offsets,
    Setup,
    State,
)
from tests.kit.stream_model.queues.steps import NAME, VCID

from woodpecker.streaming.core.queues.records import (
    Disposition,
    QueueProgress,
    QueueRecord,
    QueueRow,
    StartQueue,
    in_parts,
)
from woodpecker.streaming.core.tables.queues import finished_ranges

Moves = Iterator[tuple[Any, State]]
ACK, NACK, REJECT, EXTEND, RELEASE = Disposition
STATEMENTS = ((ACK, 0), (NACK, 0), (NACK, LATER_MS), (REJECT, 0), (EXTEND, 0), (RELEASE, 0))
NONE: Offsets = frozenset()


class QueueModel(Model[State]):
    """Explores one ``Setup``."""

    def __init__(self, setup: Setup) -> None:
        self.setup = setup
        self._engines = Engines()
        self._offsets = range(len(setup.keys))
        self._workers = range(len(setup.workers))
        self._free = (NOBODY,) * len(setup.keys)
        self._gaps = frozenset(one for one in self._offsets if setup.keys[one] == GAP)
        self._applied = cache(self._apply)
        self._engine_for = cache(self._new_engine)
        self._still_delivered = cache(self._explore_old_leader)
        self.finished = cache(self._finished)

    def starts(self) -> list[State]:
        setup = self.setup
        state = State(0, setup.returns, setup.takeovers, setup.resets, self._free)
        if setup.starts_late:
            return [state]
        return [self._durable(self._starting(state, 0))._replace(end=len(setup.keys))]

    def fault(self, state: State) -> str | None:
        if state.row is None or state.start is None:
            return None
        finished = self.finished(state.row)
        lost = finished - state.acked - state.letters - self._gaps
        if lost and max(lost) >= state.start:
            return "a message is finished that was neither acknowledged nor dead-lettered"
        if not state.confirmed <= finished:
            return "a confirmed acknowledgement is not in the log"
        return None

    def moves(self, state: State) -> Moves:
        if state.end < len(self._offsets):
            yield "a message is written", state._replace(end=state.end + 1)
        if state.writing:
            yield "a record becomes durable", self._durable(state)
        elif state.row is None:
            yield "the queue is created at the latest offset", self._starting(state, state.end)
        if state.engine != NO_ENGINE:
            yield from self._leader_moves(state)
            yield from self._dead_letter_moves(state)
            yield from self._worker_moves(state)
        if not state.is_calm:
            yield from self._faults(state)

    def tell(self, before: State, move: Any, after: State) -> str:
        return move if isinstance(move, str) else str(move[0]).format(*move[1:])

    # --- the log ---

    def _apply(self, row: QueueRow | None, record: QueueRecord) -> QueueRow:
        table = self.setup.table()
        if row is not None:
            table[VCID, NAME] = row
        for part in in_parts(record) if isinstance(record, QueueProgress) else [record]:
            table.apply(part, 1, {VCID})
        return table[VCID, NAME]

    def _finished(self, row: QueueRow) -> Offsets:
        return frozenset(range(row.first)).union(*(range(*one) for one in finished_ranges(row)))

    def _starting(self, state: State, first: int) -> State:
        record = StartQueue(channel=VCID, name=NAME, settings=self.setup.settings, first=first)
        state = state._replace(writing=(*state.writing, (record, NONE)))
        if self.setup.opens_before_start:
            return self._opened(state, self._applied(state.row, record))
        return state

    def _opened(self, state: State, row: QueueRow) -> State:
        """Begin a generation. Creating the queue again does not take back what workers were told."""
        start = row.first if state.start is None or row.generation > 1 else state.start
        return state._replace(
            engine=self._engine_for(row, 0), start=start, holders=self._free,
            acked=NONE, confirmed=NONE, letters=NONE,
        )  # fmt: skip

    def _new_engine(self, row: QueueRow, inherited_end: int) -> int:
        engine = self.setup.deliveries(row, inherited_end=inherited_end, reclaim_until_ms=LATER_MS)
        for worker, terms in enumerate(self.setup.workers):
            engine.attach(worker, terms)
        engine.expire(0)
        return self._engines.add(engine)

    def _durable(self, state: State) -> State:
        record, acked = state.writing[0]
        row = self._applied(state.row, record)
        state = state._replace(row=row, writing=state.writing[1:])
        if not isinstance(record, QueueProgress):
            return state if self.setup.opens_before_start else self._opened(state, row)
        if record.generation != self._engines[state.engine].generation:
            return state
        engine, _ = self._engines.step(state.engine, steps.confirm, record)
        return state._replace(engine=engine, confirmed=state.confirmed | acked)

    # --- the leader ---

    def _leader_moves(self, state: State) -> Moves:
        step, engine = self._engines.step, self._engines[state.engine]
        if self._may_read(state.engine, state.end):
            number, _ = step(state.engine, steps.read, self.setup.keys, self.setup.delayed)
            yield "the leader reads a message", state._replace(engine=number)
        if engine.due_ms <= LATER_MS:
            number, _ = step(state.engine, steps.wait)
            yield "time passes", state._replace(engine=number, is_later=bool(self.setup.delayed))
        is_writing = any(isinstance(record, QueueProgress) for record, _ in state.writing)
        if engine.has_progress and not is_writing:
            number, record = step(state.engine, steps.gather)
            if self.setup.confirms_early:
                number, _ = step(number, steps.confirm, record)
            writing = (*state.writing, (record, state.acked))
            yield "the leader writes a record", state._replace(engine=number, writing=writing)
        elif not state.writing and state.acked != state.confirmed:
            yield "the leader has nothing to write", state._replace(confirmed=state.acked)
        for worker in self._distinct(state):
            for credit in (1, len(self._offsets)):
                number, granted = step(state.engine, steps.deliver, worker, credit)
                if granted:
                    move = ("worker {} gets {}", worker, list(granted))
                    after = state._replace(engine=number)
                    for offset in granted:
                        after = self._granted(after, worker, offset, move)
                    yield move, after

    def _may_read(self, number: int, end: int) -> bool:
        engine = self._engines[number]
        is_known = not engine.unread.overlaps(engine.next_unread, engine.next_unread + 1)
        return engine.next_unread < end and (is_known or engine.unfinished < self.setup.limit)

    def _granted(self, state: State, worker: int, offset: int, move: object) -> State:
        """Check a lock that the leader has given to a worker, and note it."""
        if harm := self._harm_of(state, worker, offset):
            raise Broken(harm, move=move)
        seen = state.seen
        if not state.is_calm:
            seen |= {(self._engines[state.engine].generation, offset)}
        return state._replace(holders=_with(state.holders, offset, worker), seen=seen)

    def _harm_of(self, state: State, worker: int, offset: int) -> str | None:
        keys, row = self.setup.keys, state.row
        if offset in self.setup.delayed and not state.is_later:
            return "a message is delivered before its time"
        if offset in state.confirmed:
            return "a message is delivered after its acknowledgement was confirmed"
        if offset in state.letters and self.setup.settings.dead_letters:
            return "a dead letter is delivered again"
        if state.holders[offset] not in (NOBODY, worker):
            return "two workers hold one message"
        if row is None or not row.settings.is_ordered or keys[offset] is None:
            return None
        closed = self.finished(row).union(*(range(*one[:2]) for one in row.rejected))
        for other in self._offsets:
            if other != offset and keys[other] == keys[offset]:
                if other < offset and other not in closed:
                    return "a key's next message is delivered before the previous is closed"
                if state.holders[other] != NOBODY:
                    return "two messages of one key are running"
        return None

    def _dead_letter_moves(self, state: State) -> Moves:
        engine, setup = self._engines[state.engine], self.setup
        rows = [*engine.rejected, *(engine.rejecting if setup.sends_letters_early else ())]
        for offset in (one for row in rows for one in range(*row[:2])):
            if offset not in state.letters:
                letters = state.letters | {offset}
                yield ("the dead letter {} is durable", offset), state._replace(letters=letters)
            if offset in state.letters or setup.finishes_before_letter:
                number, _ = self._engines.step(state.engine, steps.finish_letter, offset)
                yield ("the leader finishes {} as dead", offset), state._replace(engine=number)

    # --- the workers ---

    def _distinct(self, state: State) -> range:
        """Return the workers, but only one of two that are alike and hold nothing."""
        is_alike = state.holders == self._free and len(set(self.setup.workers)) == 1
        return self._workers[:1] if is_alike else self._workers

    def _worker_moves(self, state: State) -> Moves:
        for offset, worker in enumerate(state.holders):
            if worker != NOBODY:
                for what, delay_ms in STATEMENTS if state.returns else STATEMENTS[:1]:
                    yield from self._say(state, worker, what, offset, delay_ms)
        current = self._engines[state.engine].generation
        for generation, offset in sorted(state.seen):
            if generation != current and not self.setup.ignores_generations:
                continue
            for worker in self._distinct(state):
                if state.holders[offset] == worker:
                    continue
                for what in (ACK, NACK, REJECT, RELEASE):
                    yield from self._say(state, worker, what, offset, is_old=generation != current)
                if generation == current and not self.setup.workers[worker].needs_lock:
                    yield from self._reclaim(state, worker, offset)

    def _say(
        self, state: State, worker: int, what: Disposition, offset: int, delay_ms: int = 0,
        *, is_old: bool = False,
    ) -> Moves:  # fmt: skip
        is_holder = state.holders[offset] == worker
        # Each repeat would lengthen the record that is being gathered, and add nothing to it.
        if offset in state.acked and not is_holder and self._engines[state.engine].has_progress:
            return
        number, is_taken = self._engines.step(
            state.engine, steps.say, worker, what, offset, delay_ms
        )
        move = ("worker {} says {} for {}{}", worker, what, offset, " of before the reset" * is_old)
        if not is_taken:
            if is_holder or number != state.engine:
                raise Broken("a holder is refused, or a refusal has an effect", move=move)
            engine = self._engines[number]
            is_dead = any(
                one.overlaps(offset, offset + 1) for one in (engine.rejecting, engine.rejected)
            )
            # The Work stream confirms every acknowledgement, also one that the rules refuse.
            if what is ACK and not (is_old or is_dead or engine.terms[worker].needs_lock):
                raise Broken("a native worker's late acknowledgement does not count", move=move)
            return
        state = state._replace(engine=number)
        if what is ACK and not is_old:
            state = state._replace(acked=state.acked | {offset})
        if is_holder and what is not EXTEND:
            state = self._unlocked(state, offset, may_be_dead=what in (NACK, REJECT))
            state = state._replace(returns=state.returns - (what is not ACK))
        yield move, state

    def _unlocked(self, state: State, offset: int, *, may_be_dead: bool = True) -> State:
        state = state._replace(holders=_with(state.holders, offset, NOBODY))
        if may_be_dead and not self.setup.settings.dead_letters:
            return state._replace(letters=state.letters | {offset})
        return state

    def _reclaim(self, state: State, worker: int, offset: int) -> Moves:
        limit, move = self.setup.limit, ("worker {} reclaims {}", worker, offset)
        number, is_granted = self._engines.step(state.engine, steps.reclaim, worker, offset, limit)
        if is_granted:
            yield move, self._granted(state._replace(engine=number), worker, offset, move)

    # --- faults ---

    def _faults(self, state: State) -> Moves:
        calm = state._replace(is_calm=True, seen=frozenset(), returns=0, takeovers=0, resets=0)
        yield "all calms down", calm
        if state.takeovers:
            yield "the leader is replaced", self._replaced(state)
        if state.resets and state.row is not None:
            yield "the queue is reset", self._starting(state._replace(resets=state.resets - 1), 0)
        if state.returns:
            yield from self._lost_locks(state._replace(returns=state.returns - 1))

    def _lost_locks(self, state: State) -> Moves:
        for offset, worker in enumerate(state.holders):
            if worker != NOBODY:
                number, _ = self._engines.step(state.engine, steps.expire, worker, offset)
                after = self._unlocked(state._replace(engine=number), offset)
                yield ("the lock of {} expires", offset), after
        for worker in sorted(set(state.holders) - {NOBODY}):
            number, _ = self._engines.step(state.engine, steps.reconnect, worker)
            after = state._replace(engine=number)
            for offset in self._offsets:
                if state.holders[offset] == worker:
                    after = self._unlocked(after, offset)
            yield ("worker {} disappears", worker), after

    def _replaced(self, state: State) -> State:
        row, seen = state.row, state.seen
        if state.engine != NO_ENGINE:
            seen |= self._still_delivered(state.engine, state.end)
            if not state.is_later:
                seen = frozenset(one for one in seen if one[1] not in self.setup.delayed)
        return state._replace(
            engine=NO_ENGINE if row is None else self._engine_for(row, state.end),
            writing=(),
            seen=seen,
            holders=self._free,
            acked=NONE if row is None else state.acked & self.finished(row),
            takeovers=state.takeovers - 1,
        )

    def _explore_old_leader(self, number: int, end: int) -> frozenset[tuple[int, int]]:
        """Return what a replaced leader may still hand out. What is locked was handed out before."""
        step, seen = self._engines.step, set[int]()
        number, _ = step(number, steps.wait)
        while self._engines[number].next_unread < end:
            number, _ = step(number, steps.read, self.setup.keys, self.setup.delayed)
        engine = self._engines[number]
        for first, stop, _ in (*engine.ready, *engine.alone):
            seen.update(range(first, stop))
        return frozenset((engine.generation, offset) for offset in seen)


def _with(holders: tuple[int, ...], offset: int, worker: int) -> tuple[int, ...]:
    return (*holders[:offset], worker, *holders[offset + 1 :])


def is_done(model: QueueModel, state: State) -> bool:
    """Return whether well-behaved workers have finished every message."""
    return state.is_calm and state.row is not None and state.row.first == len(model.setup.keys)
