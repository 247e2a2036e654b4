"""A model of Kafka's transactions over the real fold and rules [C66] to [C75], [C340] to [C343].

It has a coordinator, up to two partitions and a consumer group, and up to two producers with one
transactional id. A producer writes at most once to every participant in each transaction.

The coordinator's records become durable in a step of their own. It may be replaced, which loses
any end of what was not durable, as a backup would, and the replaced one keeps answering. Markers may
arrive at any time and any number of times. A checked write and an EndTxn may be delayed for as long
as the model runs. Participants are in the coordinator's log or in logs of their own. The latter
write durably at once, because ``records.py`` covers the change of their leaders.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import cache
from itertools import pairwise
from typing import Any, NamedTuple

from tests.kit.model.checker import Broken, Model
from tests.kit.stream_model.logs import EMPTY, Logs

from woodpecker.streaming.core.batch_meta import Body, Create, Term, TxnRecords
from woodpecker.streaming.core.features import LEVEL
from woodpecker.streaming.core.refusals import ErrorCode, Refusal
from woodpecker.streaming.core.splits.records import Cede
from woodpecker.streaming.core.splits.slots import SLOTS, Cession
from woodpecker.streaming.core.tables.transactional_ids import Phase, TransactionalId
from woodpecker.streaming.core.txn import coordinator, participant, spares
from woodpecker.streaming.core.txn.coordinator import Decision, Holder
from woodpecker.streaming.core.txn.participant import Verified
from woodpecker.streaming.core.txn.records import (
    IdRecord,
    Participant,
    PendingOffset,
    Target,
    TxnComplete,
    TxnOffsets,
)
from woodpecker.streaming.core.txn.spares import Spares
from woodpecker.streaming.core.write.admission import meta_of

ID, PRODUCER, LOG_ID, GROUP, INPUT = "id", 7, "log", "group", 9
A, B, OFFSETS = Participant("a", "a", 1), Participant("b", "b", 2), Participant("g", GROUP)
HOME = "home"  # the pchannel of the coordinator
AT_HOME = -1  # stands for the log of a participant that is in the coordinator's log
CEDE = Cede(cession=Cession(parent=HOME, child="child", below=99, slots=tuple(range(SLOTS))))
OPEN, COMMITTED, ABORTED = "open", "committed", "aborted"
TERM = Term(incarnation="", features=LEVEL)

Label = tuple[int, int]
"""A transaction as its producer sees it: the epoch, and how many transactions came before it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Setup:
    """The size of a world. ``transactions`` has the number for each producer.

    Attributes:
        splits: how often the coordinator's log gives its partitions to a child.
        recovers: a producer that was refused aborts or initializes again, and continues.
        skips: a producer may leave participants out of a transaction.
        forgets: in an open transaction, it may write to a participant without adding it.
        strays: a write that it gives up is checked at any later time, while the producer continues.
    """

    participants: tuple[Participant, ...] = (A, B)
    transactions: tuple[int, ...] = (1,)
    replacements: int = 0
    timeouts: int = 0
    reconnects: int = 0
    splits: int = 0
    recovers: bool = False
    skips: bool = False
    forgets: bool = False
    strays: bool = False

    def __str__(self) -> str:
        names = "+".join(
            one.name + " at home" * (one.pchannel == HOME) for one in self.participants
        )
        faults = ("replacements", "timeouts", "reconnects", "splits")
        counts = [f"{getattr(self, name)} {name}" for name in faults if getattr(self, name)]
        counts += [one for one in ("recovers", "skips", "forgets", "strays") if getattr(self, one)]
        return ", ".join([names, f"transactions {self.transactions}", *counts])


@dataclass(frozen=True, slots=True, kw_only=True)
class Rules:
    """The rules that mutants replace."""

    number_of_write: Callable[..., int | Refusal] = participant.number_of_write
    time_out: Callable[..., Sequence[IdRecord]] = coordinator.time_out
    end: Callable[..., coordinator.Decision] = coordinator.end_transaction
    init: Callable[..., coordinator.Decision] = coordinator.init_producer
    is_abandoned: Callable[..., bool] = coordinator.is_abandoned
    add: Callable[..., tuple[Decision, Spares]] = spares.add
    verify: Callable[..., tuple[Decision, Spares]] = spares.verify
    left_by: Callable[..., Spares] = spares.left_by
    holds_all: Callable[..., bool] = participant.holds_all
    # A successor's spares, from its row and from what the coordinator before the last one knew.
    inherit: Callable[[TransactionalId | None, Spares], Spares] = lambda *_: ()
    proves_claims: bool = True
    notices_refusal: bool = True
    reads_durable: bool = True
    decides_first: bool = True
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
    has_written: bool = False
    is_added: bool = False  # whether a current coordinator has added the participant of this step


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
    splits: int
    spares: Spares = ()
    stale_spares: Spares = ()
    is_marked: bool = False  # the coordinator has sequenced all markers behind the decision
    strays: frozenset[tuple[int, Label]] = frozenset()  # writes that are not checked yet
    newest: tuple[int, int, int] | None = None
    writes: frozenset[tuple[int, Label, Verified | None]] = frozenset()
    ends: frozenset[tuple[int, bool, int]] = frozenset()  # epoch, is_commit, connection
    markers: frozenset[tuple[int, int, bool]] = frozenset()  # participant, number, is_commit
    asked: frozenset[Label] = frozenset()  # producers asked to commit these
    told: frozenset[Label] = frozenset()  # somebody was told that these are committed


Moves = Iterator[tuple[Any, State]]
Steps = Iterator[tuple[str, State, Producer]]


class TransactionsModel(Model[State]):
    """Checks that commits are whole, that outcomes agree, and that nothing stays open."""

    def __init__(self, setup: Setup, rules: Rules = RULES) -> None:
        self.setup, self.rules, self.logs = setup, rules, Logs()
        self._outcomes = cache(self._find_outcomes)
        self._append = cache(self._appended)

    def starts(self) -> list[State]:
        setup, log = self.setup, self._append(EMPTY, TERM)
        parts, empty = [], log
        for one in setup.participants:
            part = log if one.pchannel == HOME else empty
            part = self._append(part, Create(name=one.name), one.vcid) if one.vcid else part
            log, part = (part, AT_HOME) if one.pchannel == HOME else (log, part)
            parts.append(part)
        producers = tuple(Producer() for _ in setup.transactions)
        faults = setup.replacements, setup.timeouts, setup.reconnects, setup.splits
        return [State(log, log, EMPTY, tuple(parts), producers, *faults)]

    def moves(self, state: State) -> Moves:
        yield from self._coordinate(state)
        yield from self._deliver(state)
        for at, producer in enumerate(state.producers):
            if not producer.is_done:
                for move, after, changed in self._produce(state, at, producer):
                    producers = (*after.producers[:at], changed, *after.producers[at + 1 :])
                    yield f"producer {at} {move}", after._replace(producers=producers)

    def fault(self, state: State) -> str | None:
        durable = [state.log if log == AT_HOME else log for log in state.parts]
        found = [self._outcomes(at, log) for at, log in enumerate(durable)]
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
        for at, log in enumerate(durable):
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

    def _log_of(self, state: State, at: int) -> int:
        """Return a participant's log as its leader sees it."""
        return state.view if state.parts[at] == AT_HOME else state.parts[at]

    def _target(self, at: int) -> Target:
        return self.setup.participants[at].target

    def _find_outcomes(self, at: int, log: int) -> dict[Label, str]:
        """Return what readers conclude about each transaction from a participant's tables."""
        found, fold, target = {}, self.logs.fold(log), self._target(at)
        txn = fold.open_txns.of(target, PRODUCER)
        for meta in self.logs.batches(log):
            body = meta.column.body
            if meta.column.vcid != self.setup.participants[at].vcid:
                continue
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

    def _decide(self, state: State, records: Sequence[IdRecord]) -> Iterator[State]:
        """Sequence records that may end the transaction, and any number of early markers [C343]."""
        after = self._sequence(state, records)
        before, row = self._row(state.view), self._row(after.view)
        if not (before and row and (before.phase, row.phase) == (Phase.OPEN, Phase.ENDING)):
            yield after
            return
        used = spares.without(row, state.spares).participants
        if not self.rules.holds_all(self.logs.fold(after.view), HOME, used):
            yield after
            return
        for count in range(len(used) + 1):
            marked = after if self.rules.decides_first else state
            for at in map(self.setup.participants.index, used[:count]):
                marked = self._marked(marked, at, row.number, is_commit=row.is_commit)
            marked = marked if self.rules.decides_first else self._sequence(marked, records)
            yield marked._replace(is_marked=count == len(used) or not self.rules.notices_refusal)

    def _places(self, state: State, row: TransactionalId) -> Iterator[int]:
        """Yield the participants that the coordinator has yet to send a marker to."""
        if not state.is_marked:
            used = spares.without(row, state.spares).participants
            yield from map(self.setup.participants.index, used)

    def _send_markers(self, state: State, log: int) -> State:
        row = self._row(log)
        if row is None or row.phase is not Phase.ENDING:
            return state
        sent = {(at, row.number, row.is_commit) for at in self._places(state, row)}
        return state._replace(markers=state.markers | sent)

    def _flush(self, state: State) -> State:
        return self._send_markers(state._replace(log=state.view), state.view)

    def _completed(self, state: State) -> State | None:
        """Sequence the record of completion, or return None if it is not due."""
        row = self._row(state.log)
        if row is None or row.phase is not Phase.ENDING:
            return None
        for at in self._places(state, row):
            if self._marked(state, at, row.number, is_commit=False) is not state:
                return None
        after = self._sequence(state, [TxnComplete(transactional_id=ID)])
        return after._replace(spares=(), is_marked=False)

    def _replace_coordinator(self, state: State) -> Moves:
        # The connections to the old coordinator do not reach the new one.
        state = state._replace(newest=None, ends=frozenset(), replacements=state.replacements - 1)
        kept = state.log
        while True:
            log = self._append(kept, TERM)
            after = state._replace(view=log, stale=kept, stale_spares=state.spares, is_marked=False)
            inherited = self.rules.inherit(self._row(log), state.stale_spares)
            yield "the coordinator is replaced", self._flush(after._replace(spares=inherited))
            if kept == state.view or (kept := self.logs.towards(kept, state.view)) == state.view:
                return

    def _split(self, state: State) -> State:
        """Give the partitions of the coordinator's log to a child, which begins as its copy."""
        parts = tuple(
            state.log if log == AT_HOME and one.vcid else log
            for one, log in zip(self.setup.participants, state.parts, strict=True)
        )
        log = self._append(state.log, CEDE)
        return state._replace(log=log, view=log, parts=parts, splits=state.splits - 1)

    def _coordinate(self, state: State) -> Moves:
        if state.replacements:
            yield from self._replace_coordinator(state)
        if state.view != state.log:
            yield "the coordinator's records become durable", self._flush(state)
            return
        if state.splits:
            yield "the coordinator's log is split", self._split(state)
        row = self._row(state.log)
        if row is None:
            return
        if row.phase is Phase.OPEN and state.timeouts:
            for after in self._decide(state, self.rules.time_out(ID, row)):
                yield "the transaction times out", after._replace(timeouts=state.timeouts - 1)
        if completed := self._completed(state):
            yield "all markers are durable", self._flush(completed)
        for epoch, is_commit, connection in sorted(state.ends):
            who = Holder(ID, PRODUCER, epoch)
            decision = self.rules.end(row, who, is_commit=is_commit, log_id=LOG_ID)
            is_abandoned = self.rules.is_abandoned(state.newest, who, connection)
            if not is_abandoned and not isinstance(decision, Refusal):
                for after in self._decide(state, decision):
                    yield "a delayed EndTxn arrives", after

    def _checks(self, state: State, at: int, label: Label) -> Iterator[State]:
        """Yield the states in which a write is on its way with a coordinator's consent [C68]."""
        who, wanted = Holder(ID, PRODUCER, label[0]), [self.setup.participants[at]]
        fold, target = self.logs.fold(self._log_of(state, at)), self._target(at)
        if not participant.needs_check(fold, target, who):
            yield state._replace(writes=state.writes | {(at, label, None)})
            return
        is_proven = participant.closed_number(fold, target, PRODUCER) is None

        def consent(after: State, row: TransactionalId) -> State:
            write = at, label, Verified(row.number, is_proven, 0)
            return after._replace(writes=after.writes | {write})

        if row := self._row(state.log):
            decision, left = self.rules.verify(row, state.spares, who, wanted)
            if not isinstance(decision, Refusal):
                after = self._sequence(state._replace(spares=left), decision)
                yield consent(self._flush(after) if decision else after, row)
        row = None if is_proven else self._row(state.stale)
        if row and not self.rules.verify(row, state.stale_spares, who, wanted)[0]:
            yield consent(state, row)

    # --- participants ---

    def _with(self, state: State, at: int, body: Body) -> State:
        log = self._append(self._log_of(state, at), body, self.setup.participants[at].vcid)
        if state.parts[at] != AT_HOME:
            return state._replace(parts=(*state.parts[:at], log, *state.parts[at + 1 :]))
        if not self.rules.reads_durable:
            seen = {label for label, one in self._outcomes(at, log).items() if one == COMMITTED}
            state = state._replace(told=state.told | seen)
        return state._replace(view=log)

    def _marked(self, state: State, at: int, number: int, *, is_commit: bool) -> State:
        fold = self.logs.fold(self._log_of(state, at))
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
        for stray in sorted(state.strays) if state.view == state.log else ():
            for after in self._checks(state._replace(strays=state.strays - {stray}), *stray):
                yield f"the write of {stray[1]} to {stray[0]} is checked late", after
        asked = state.view if self.rules.proves_before_abort else state.stale or state.view
        for at in range(len(state.parts)):
            txn = self.logs.fold(self._log_of(state, at)).open_txns.of(self._target(at), PRODUCER)
            if txn and not coordinator.is_unfinished(self._row(asked), PRODUCER, txn.number):
                yield f"{at} aborts by itself", self._marked(state, at, txn.number, is_commit=False)

    def _write(self, state: State, at: int, label: Label, answer: Verified | None) -> State:
        (epoch, txn), log = label, self._log_of(state, at)
        who, fold = Holder(ID, PRODUCER, epoch), self.logs.fold(log)
        number = self.rules.number_of_write(fold, self._target(at), who, answer, 0)
        if isinstance(number, Refusal) or label in self._outcomes(at, log):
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

    def _produce(self, state: State, at: int, me: Producer) -> Steps:
        """A request that writes records is answered by its retry, once they are durable."""
        if state.view != state.log:
            return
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
            if self.setup.skips and (me.has_written or place + 1 < len(self.setup.participants)):
                yield "skips a participant", state, me._replace(step=me.step + 2)
            if self.setup.forgets and me.has_written:
                yield "does not add", state, me._replace(step=me.step + 1)
            # A write that was given up would join a transaction that adds its participant, as in Kafka.
            if any(one[0] == place and one[1][0] == me.epoch for one in self._given_up(state)):
                yield "gives up and aborts", state, me._replace(is_commit=False)
            else:
                yield from self._add(state, place, me)

    def _given_up(self, state: State) -> Iterator[tuple[Any, ...]]:
        if self.setup.strays:
            yield from (*state.strays, *state.writes)

    def _add(self, state: State, at: int, me: Producer) -> Steps:
        who, wanted = Holder(ID, PRODUCER, me.epoch), [self.setup.participants[at]]
        before, then = state.spares, me._replace(step=me.step + 1)
        if completed := self._completed(state):
            before, state = self.rules.left_by(self._row(state.log), before), completed
        decision, left = self.rules.add(self._row(state.view), before, who, wanted, log_id=LOG_ID)
        after = state if isinstance(decision, Refusal) else state._replace(spares=left)
        added = then._replace(is_added=True)
        for move, changed, producer in self._answered(after, me, "adds", decision, added):
            yield move, changed, producer
            # A retry would claim the participant, and hide a first attempt that fails to.
            if changed.view != changed.log and not isinstance(decision, Refusal):
                yield "adds without a retry", self._flush(changed), added
        row = None if self.rules.proves_claims else self._row(state.stale)
        if row and row.phase is Phase.OPEN:
            decision, left = self.rules.add(row, state.stale_spares, who, wanted, log_id=LOG_ID)
            if not decision and left != state.stale_spares:
                yield "claims at the replaced coordinator", state._replace(stale_spares=left), then

    def _init(self, state: State, at: int, me: Producer) -> Steps:
        who = Holder(ID) if me.epoch < 0 else Holder(ID, PRODUCER, me.epoch)
        decision = self.rules.init(
            self._row(state.log), who, timeout_ms=1, new_producer=PRODUCER, log_id=LOG_ID
        )
        if not isinstance(decision, Refusal):
            for after in map(self._flush, self._decide(state, decision)):
                row = self._row(after.log)
                assert row is not None
                is_done = me.txn >= self.setup.transactions[at]
                yield "initializes", after, me._replace(epoch=row.epoch, is_done=is_done)

    def _answered(
        self, state: State, me: Producer, what: str, decision: coordinator.Decision, then: Producer
    ) -> Steps:
        if not isinstance(decision, Refusal):
            state = state._replace(newest=(PRODUCER, me.epoch, me.connection))
            for after in self._decide(state, decision):
                yield what, after, me if decision else then
        elif decision.kind is not ErrorCode.LATER:
            yield "is refused", state, Producer(me.epoch, is_done=True)
            if self.setup.recovers:
                yield "is refused and aborts", state, me._replace(is_commit=False)

    def _end(self, state: State, at: int, me: Producer) -> Steps:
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
        may_continue = is_commit or self.setup.strays or (self.setup.recovers and is_answered)
        if may_continue and following.txn < self.setup.transactions[at]:
            then = following
        if self.setup.recovers and not is_commit:
            yield from self._init(state, at, following)
        yield from self._answered(state, me, "ends", decision, then)

    def _send_write(self, state: State, at: int, me: Producer) -> Steps:
        label = me.epoch, me.txn
        if label in self._outcomes(at, self._log_of(state, at)):
            written = me._replace(step=me.step + 1, has_written=True, is_added=False)
            yield "has written", state, written
            return
        if any(write[:2] == (at, label) for write in state.writes):
            return
        if me.is_added:
            self._expect_consent(state, at, me)
        if self.setup.strays:
            after = state._replace(strays=state.strays | {(at, label)})
            yield "gives a write up and aborts", after, me._replace(is_commit=False)
        for after in self._checks(state, at, label):
            yield "sends a write", after, me

    def _expect_consent(self, state: State, at: int, me: Producer) -> None:
        row, who = self._row(state.log), Holder(ID, PRODUCER, me.epoch)
        if row is not None and row.phase is Phase.OPEN and row.epoch == me.epoch:
            decision, _ = self.rules.verify(row, state.spares, who, [self.setup.participants[at]])
            if isinstance(decision, Refusal):
                raise Broken(f"a write to {at} is refused, although it was added", move="writes")
