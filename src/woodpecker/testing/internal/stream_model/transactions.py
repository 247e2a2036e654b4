"""A model of Kafka's transactions over the real fold and rules [C66] to [C75].

It has a coordinator, up to two partitions and a consumer group in logs of their own, and up to two
producers with one transactional id. A producer writes once to every participant in each transaction.

The coordinator's records become durable in a step of their own. It may be replaced, which loses
what was not durable, and the replaced one keeps answering. Markers may arrive at any time and any
number of times. A checked write and an EndTxn may be delayed for as long as the model runs.
Participants write durably at once, because ``records.py`` covers the change of their leaders.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cache, partial
from itertools import pairwise
from typing import Any, NamedTuple

from msgspec import structs

from woodpecker.streaming.core.batch_meta import Body, Create, Term, TxnRecords
from woodpecker.streaming.core.features import KAFKA_TRANSACTIONS
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.refusals import ErrorCode, Refusal
from woodpecker.streaming.core.tables.transactional_ids import Phase, TransactionalId
from woodpecker.streaming.core.txn import coordinator, participant
from woodpecker.streaming.core.txn.coordinator import Holder
from woodpecker.streaming.core.txn.participant import Verified
from woodpecker.streaming.core.txn.records import (
    IdRecord,
    Participant,
    PendingOffset,
    Target,
    TxnComplete,
    TxnDecision,
    TxnOffsets,
)
from woodpecker.streaming.core.write.admission import meta_of
from woodpecker.testing.internal.model import cases
from woodpecker.testing.internal.model.checker import Model
from woodpecker.testing.internal.stream_model.logs import EMPTY, Logs

ID, PRODUCER, LOG_ID, GROUP, INPUT = "id", 7, "log", "group", 9
A, B, OFFSETS = Participant("a", "a", 1), Participant("b", "b", 2), Participant("g", GROUP)
OPEN, COMMITTED, ABORTED = "open", "committed", "aborted"
TERM = Term(incarnation="", features=KAFKA_TRANSACTIONS)

Label = tuple[int, int]
"""A transaction as its producer sees it: the epoch, and how many transactions came before it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Setup:
    """The size of a world. ``transactions`` has the number for each producer.

    With ``recovers``, a producer that was refused aborts or initializes again, and continues.
    """

    participants: tuple[Participant, ...] = (A, B)
    transactions: tuple[int, ...] = (1,)
    replacements: int = 0
    timeouts: int = 0
    reconnects: int = 0
    recovers: bool = False

    def __str__(self) -> str:
        names = "+".join(one.name for one in self.participants)
        faults = ("replacements", "timeouts", "reconnects")
        counts = [f"{getattr(self, name)} {name}" for name in faults if getattr(self, name)]
        counts += ["recovering"] if self.recovers else []
        return ", ".join([names, f"transactions {self.transactions}", *counts])


@dataclass(frozen=True, slots=True, kw_only=True)
class Rules:
    """The rules that mutants replace."""

    number_of_write: Callable[..., int | Refusal] = participant.number_of_write
    time_out: Callable[..., Sequence[IdRecord]] = coordinator.time_out
    end: Callable[..., coordinator.Decision] = coordinator.end_transaction
    init: Callable[..., coordinator.Decision] = coordinator.init_producer
    is_abandoned: Callable[..., bool] = coordinator.is_abandoned
    marks_when_durable: bool = True
    proves_before_abort: bool = True


RULES = Rules()


class Producer(NamedTuple):
    """One producer. Even steps add a participant, odd ones write to it, and the last one ends."""

    epoch: int = -1
    txn: int = 0
    step: int = 0
    connection: int = 0
    is_commit: bool | None = None  # the outcome that it has asked for
    is_done: bool = False


class State(NamedTuple):
    """The whole world. Logs are numbers of ``Logs``."""

    log: int  # the coordinator's durable log
    view: int  # the same with what is not durable yet
    stale: int  # the view of a replaced coordinator
    parts: tuple[int, ...]
    producers: tuple[Producer, ...]
    replacements: int
    timeouts: int
    reconnects: int
    newest: tuple[int, int, int] | None = None
    writes: frozenset[tuple[int, Label, Verified | None]] = frozenset()
    ends: frozenset[tuple[int, bool, int]] = frozenset()  # epoch, is_commit, connection
    markers: frozenset[tuple[int, int, bool]] = frozenset()  # participant, number, is_commit
    asked: frozenset[Label] = frozenset()  # producers asked to commit these
    told: frozenset[Label] = frozenset()  # and were told that these are committed


Moves = Iterator[tuple[Any, State]]


class TransactionsModel(Model[State]):
    """Checks that commits are whole, that outcomes agree, and that nothing stays open."""

    def __init__(self, setup: Setup, rules: Rules = RULES) -> None:
        self.setup, self.rules, self.logs = setup, rules, Logs()
        self._outcomes = cache(self._find_outcomes)
        self._append = cache(self._appended)

    def starts(self) -> list[State]:
        setup, log = self.setup, self._append(EMPTY, TERM)
        parts = tuple(
            self._append(log, Create(name=one.name), one.vcid) if one.vcid else log
            for one in setup.participants
        )
        producers = tuple(Producer() for _ in setup.transactions)
        faults = setup.replacements, setup.timeouts, setup.reconnects
        return [State(log, log, EMPTY, parts, producers, *faults)]

    def moves(self, state: State) -> Moves:
        yield from self._coordinate(state)
        yield from self._deliver(state)
        for at, producer in enumerate(state.producers):
            if not producer.is_done:
                for move, after, changed in self._produce(state, at, producer):
                    producers = (*after.producers[:at], changed, *after.producers[at + 1 :])
                    yield f"producer {at} {move}", after._replace(producers=producers)

    def fault(self, state: State) -> str | None:
        found = [self._outcomes(at, log) for at, log in enumerate(state.parts)]
        for label in {label for outcomes in found for label in outcomes}:
            outcomes = {one.get(label) for one in found}
            if COMMITTED in outcomes and label not in state.asked:
                return f"transaction {label} is committed before its producer has finished it"
            if ABORTED in outcomes and (COMMITTED in outcomes or label in state.told):
                return f"transaction {label} is both committed and aborted"
        row = self._row(state.log)
        for replaced, successor in pairwise(state.producers):
            if row is not None and successor.epoch >= 0 and replaced.epoch >= row.epoch:
                return "a producer that was replaced holds the transactional id again"
        for at, log in enumerate(state.parts):
            txn = self.logs.fold(log).open_txns.of(self._target(at), PRODUCER)
            if txn is not None and not coordinator.is_unfinished(row, PRODUCER, txn.number):
                return f"transaction {txn.number} is open at a participant and will get no marker"
        return None

    def is_at_rest(self, state: State) -> bool:
        """Return whether all producers have finished and no transaction is left unfinished."""
        row = self._row(state.log)
        return all(one.is_done for one in state.producers) and not (row and row.is_unfinished)

    # --- logs ---

    def _appended(self, log: int, body: Body, vcid: int = 0) -> int:
        fold = self.logs.fold(log)
        # A new term begins above every tick that the last one may have used [C13].
        is_term = isinstance(body, Term)
        tick, term = fold.last_tick + (100 if is_term else 1), fold.term + is_term
        return self.logs.add(log, meta_of(fold, body, tick=tick, limit=9999, term=term, vcid=vcid))

    def _row(self, log: int) -> TransactionalId | None:
        return self.logs.fold(log).transactional_ids.get(ID)

    def _target(self, at: int) -> Target:
        return self.setup.participants[at].target

    def _find_outcomes(self, at: int, log: int) -> dict[Label, str]:
        """Return what readers conclude about each transaction from a participant's tables."""
        found, fold, target = {}, self.logs.fold(log), self._target(at)
        txn = fold.open_txns.of(target, PRODUCER)
        for meta in self.logs.batches(log):
            body = meta.column.body
            if isinstance(body, TxnRecords):
                is_aborted = (target, PRODUCER, body.number) in fold.aborted_txns
                outcome = ABORTED if is_aborted else COMMITTED
                label = body.epoch, body.sequence
            elif isinstance(body, TxnOffsets):
                outcome, label = ABORTED, divmod(body.offsets[0].offset, 10)
            else:
                if group := self.logs.fold(self.logs.cut(log, meta.end)).groups.get(GROUP):
                    found[divmod(group.offsets[0][1].offset, 10)] = COMMITTED
                continue
            found[label] = OPEN if txn is not None and txn.number == body.number else outcome
        return found

    # --- the coordinator ---

    def _sequence(self, state: State, records: Sequence[IdRecord]) -> State:
        view = state.view
        for record in records:
            view = self._append(view, record)
        state = state._replace(view=view)
        return state if self.rules.marks_when_durable else self._send_markers(state, view)

    def _send_markers(self, state: State, log: int) -> State:
        row = self._row(log)
        if row is None or row.phase is not Phase.ENDING:
            return state
        places = map(self.setup.participants.index, row.participants)
        sent = {(at, row.number, row.is_commit) for at in places}
        return state._replace(markers=state.markers | sent)

    def _flush(self, state: State) -> State:
        return self._send_markers(state._replace(log=state.view), state.view)

    def _coordinate(self, state: State) -> Moves:
        if state.replacements:
            log = self._append(state.log, TERM)
            after = state._replace(log=log, view=log, stale=state.log, newest=None)
            # The connections to the old coordinator do not reach the new one.
            after = after._replace(ends=frozenset(), replacements=state.replacements - 1)
            yield "the coordinator is replaced", after
        if state.view != state.log:
            yield "the coordinator's records become durable", self._flush(state)
            return
        row = self._row(state.log)
        if row is None:
            return
        if row.phase is Phase.OPEN and state.timeouts:
            after = self._sequence(state, self.rules.time_out(ID, row))
            yield "the transaction times out", after._replace(timeouts=state.timeouts - 1)
        if row.phase is Phase.ENDING and all(
            self._marked(state, self.setup.participants.index(one), row.number, is_commit=False)
            is state
            for one in row.participants
        ):
            after = self._sequence(state, [TxnComplete(transactional_id=ID)])
            yield "all markers are durable", self._flush(after)
        for epoch, is_commit, connection in sorted(state.ends):
            who = Holder(ID, PRODUCER, epoch)
            decision = self.rules.end(row, who, is_commit=is_commit, log_id=LOG_ID)
            is_abandoned = self.rules.is_abandoned(state.newest, who, connection)
            if not is_abandoned and not isinstance(decision, Refusal):
                yield "a delayed EndTxn arrives", self._sequence(state, decision)

    # --- participants ---

    def _with(self, state: State, at: int, body: Body) -> State:
        log = self._append(state.parts[at], body, self.setup.participants[at].vcid)
        return state._replace(parts=(*state.parts[:at], log, *state.parts[at + 1 :]))

    def _marked(self, state: State, at: int, number: int, *, is_commit: bool) -> State:
        fold = self.logs.fold(state.parts[at])
        marker = participant.marker_for(
            fold, self._target(at), PRODUCER, number, is_commit=is_commit
        )
        return state if marker is None else self._with(state, at, marker)

    def _deliver(self, state: State) -> Moves:
        for at, number, is_commit in sorted(state.markers):
            yield (
                f"marker {number} reaches {at}",
                self._marked(state, at, number, is_commit=is_commit),
            )
        for write in sorted(state.writes, key=repr):
            at, label, answer = write
            after = self._write(state._replace(writes=state.writes - {write}), at, label, answer)
            yield f"the write of {label} reaches {at}", after
        for at, log in enumerate(state.parts):
            txn = self.logs.fold(log).open_txns.of(self._target(at), PRODUCER)
            asked = state.view if self.rules.proves_before_abort else state.stale or state.view
            if txn and not coordinator.is_unfinished(self._row(asked), PRODUCER, txn.number):
                yield f"{at} aborts by itself", self._marked(state, at, txn.number, is_commit=False)

    def _write(self, state: State, at: int, label: Label, answer: Verified | None) -> State:
        (epoch, txn), fold = label, self.logs.fold(state.parts[at])
        who = Holder(ID, PRODUCER, epoch)
        number = self.rules.number_of_write(fold, self._target(at), who, answer, 0)
        if isinstance(number, Refusal) or label in self._outcomes(at, state.parts[at]):
            return state
        body: Body = TxnRecords(
            count=1, size_bytes=0, newest_ms=0, producer=PRODUCER, epoch=epoch, sequence=txn,
            number=number, transactional_id=ID,
        )  # fmt: skip
        if self._target(at) == GROUP:
            body = TxnOffsets(
                group=GROUP, transactional_id=ID, producer=PRODUCER, epoch=epoch, number=number,
                offsets=(PendingOffset(PRODUCER, INPUT, 10 * epoch + txn),),
            )  # fmt: skip
        return self._with(state, at, body)

    # --- producers ---

    def _produce(
        self, state: State, at: int, me: Producer
    ) -> Iterator[tuple[str, State, Producer]]:
        """A request that writes records is answered by its retry, once they are durable."""
        if state.view != state.log:
            return
        row, who = self._row(state.log), Holder(ID, PRODUCER, me.epoch)
        place, is_writing = divmod(me.step, 2)
        if me.epoch < 0:
            if at == 0 or state.producers[at - 1].epoch >= 0:
                yield from self._init(state, at, me)
        elif me.is_commit is not None:
            yield from self._end(state, at, me)
        elif place == len(self.setup.participants):
            asked = state.asked | {(me.epoch, me.txn)}
            yield "commits", state._replace(asked=asked), me._replace(is_commit=True)
        elif is_writing:
            yield "gives up and aborts", state, me._replace(is_commit=False)
            yield from self._send_write(state, place, me)
        else:
            wanted = [self.setup.participants[place]]
            decision = coordinator.add_participants(row, who, wanted, log_id=LOG_ID)
            yield from self._answered(state, me, "adds", decision, me._replace(step=me.step + 1))

    def _init(self, state: State, at: int, me: Producer) -> Iterator[tuple[str, State, Producer]]:
        who = Holder(ID) if me.epoch < 0 else Holder(ID, PRODUCER, me.epoch)
        decision = self.rules.init(
            self._row(state.log), who, timeout_ms=1, new_producer=PRODUCER, log_id=LOG_ID
        )
        if not isinstance(decision, Refusal):
            after = self._flush(self._sequence(state, decision))
            row = self._row(after.log)
            assert row is not None
            is_done = me.txn >= self.setup.transactions[at]
            yield "initializes", after, me._replace(epoch=row.epoch, is_done=is_done)

    def _answered(
        self, state: State, me: Producer, what: str, decision: coordinator.Decision, then: Producer
    ) -> Iterator[tuple[str, State, Producer]]:
        if not isinstance(decision, Refusal):
            state = state._replace(newest=(PRODUCER, me.epoch, me.connection))
            yield what, self._sequence(state, decision), me if decision else then
        elif decision.kind is not ErrorCode.LATER:
            yield "is refused", state, Producer(me.epoch, is_done=True)
            if self.setup.recovers:
                yield "is refused and aborts", state, me._replace(is_commit=False)

    def _end(self, state: State, at: int, me: Producer) -> Iterator[tuple[str, State, Producer]]:
        is_commit, who = bool(me.is_commit), Holder(ID, PRODUCER, me.epoch)
        if state.reconnects:
            ends = state.ends | {(me.epoch, is_commit, me.connection)}
            after = state._replace(ends=ends, reconnects=state.reconnects - 1)
            yield "reconnects", after, me._replace(connection=me.connection + 1)
        decision = self.rules.end(self._row(state.log), who, is_commit=is_commit, log_id=LOG_ID)
        if is_commit and decision == ():
            state = state._replace(told=state.told | {(me.epoch, me.txn)})
        # A write that was given up could join the next transaction of its epoch, as in Kafka.
        then = Producer(me.epoch, is_done=True)
        following = Producer(me.epoch, me.txn + 1, connection=me.connection)
        is_answered = all(write[1] != (me.epoch, me.txn) for write in state.writes)
        may_continue = is_commit or (self.setup.recovers and is_answered)
        if may_continue and following.txn < self.setup.transactions[at]:
            then = following
        if self.setup.recovers and not is_commit:
            yield from self._init(state, at, following)
        yield from self._answered(state, me, "ends", decision, then)

    def _send_write(
        self, state: State, at: int, me: Producer
    ) -> Iterator[tuple[str, State, Producer]]:
        label, who = (me.epoch, me.txn), Holder(ID, PRODUCER, me.epoch)
        fold, target = self.logs.fold(state.parts[at]), self._target(at)
        if label in self._outcomes(at, state.parts[at]):
            yield "has written", state, me._replace(step=me.step + 1)
            return
        if any(write[:2] == (at, label) for write in state.writes):
            return
        answers: list[Verified | None] = [None]
        if participant.needs_check(fold, target, who):
            is_proven = participant.closed_number(fold, target, PRODUCER) is None
            rows = [
                self._row(log) for log in ([state.log] if is_proven else [state.log, state.stale])
            ]
            wanted = [self.setup.participants[at]]
            answers = [
                Verified(row.number, is_proven, 0)
                for row in rows
                if row is not None and coordinator.verify_write(row, who, wanted) == ()
            ]
        for answer in answers:
            yield "sends a write", state._replace(writes=state.writes | {(at, label, answer)}), me


# --------------------------------------------------------------------------------------- mutants


def ignores_markers(fold: Fold, *more: Any) -> int | Refusal:
    """Accept a write without looking at the number of the last marker."""
    return participant.number_of_write(Fold(open_txns=fold.open_txns), *more)


def keeps_epoch(transactional_id: str, _row: TransactionalId) -> Sequence[IdRecord]:
    """Abort without fencing the producer."""
    return [TxnDecision(transactional_id=transactional_id, is_commit=False)]


def mistakes_takeover(
    rule: Callable[..., coordinator.Decision], row: TransactionalId | None, who: Holder, **more: Any
) -> coordinator.Decision:
    """Treat the producer of the previous epoch as timed out, even if another has replaced it."""
    if row is not None and row.epoch == who.epoch + 1:
        row = structs.replace(row, replaces=(row.producer, row.epoch))
    return rule(row, who, **more)


def confirms_late_commit(
    row: TransactionalId, who: Holder, *, is_commit: bool, log_id: str
) -> coordinator.Decision:
    """Answer a commit after a timeout as if it were an abort."""
    is_late = row.replaces == (who.producer, who.epoch + 1)
    return coordinator.end_transaction(row, who, is_commit=is_commit and not is_late, log_id=log_id)


def _world(setup: Setup, *, is_large: bool = False) -> cases.World:
    make, goal = partial(TransactionsModel, setup), TransactionsModel.is_at_rest
    return cases.World(name=str(setup), make=make, is_large=is_large, goal=goal)


def _mutant(name: str, setup: Setup, **rules: Any) -> cases.Mutant:
    return cases.Mutant(name=name, make=partial(TransactionsModel, setup, replace(RULES, **rules)))


FAILOVER = Setup(participants=(A, OFFSETS), replacements=1, timeouts=1)
RECONNECT = Setup(transactions=(2,), reconnects=1)
RECOVERY = Setup(transactions=(2,), timeouts=1, recovers=True)
RIVALS = Setup(participants=(A,), transactions=(1, 1), timeouts=1, recovers=True)

TRANSACTIONS = cases.Part(
    name="stream-transactions",
    worlds=(
        _world(FAILOVER),
        _world(RECONNECT),
        _world(RECOVERY),
        _world(RIVALS),
        _world(replace(RECOVERY, participants=(A,), replacements=1, reconnects=1), is_large=True),
        _world(Setup(participants=(A, OFFSETS), transactions=(1, 1))),
        _world(Setup(participants=(A,), transactions=(2,), replacements=1, timeouts=1)),
        _world(Setup(participants=(A, B, OFFSETS), transactions=(1, 1))),
        _world(replace(FAILOVER, transactions=(2,), reconnects=1)),
        _world(
            Setup(participants=(A, B, OFFSETS), transactions=(1, 1), replacements=1), is_large=True
        ),
        _world(replace(FAILOVER, transactions=(2, 1)), is_large=True),
    ),
    mutants=(
        _mutant("no closed number", Setup(), number_of_write=ignores_markers),
        _mutant("markers before the decision is durable", FAILOVER, marks_when_durable=False),
        _mutant("a timeout keeps the epoch", Setup(timeouts=1), time_out=keeps_epoch),
        _mutant(
            "a replaced producer aborts and continues",
            RIVALS,
            end=partial(mistakes_takeover, RULES.end),
        ),
        _mutant(
            "a replaced producer initializes again",
            RIVALS,
            init=partial(mistakes_takeover, RULES.init),
        ),
        _mutant("a commit after a timeout succeeds", RIVALS, end=confirms_late_commit),
        _mutant("EndTxn on an old connection", RECONNECT, is_abandoned=lambda *_: False),
        _mutant("a participant aborts without a proof", FAILOVER, proves_before_abort=False),
    ),
)
