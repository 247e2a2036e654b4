"""A Kafka producer that outlives a restore commits nothing in part, and nothing aborted [C227].

It runs two transactions of two messages each, and commits or aborts them. At any time, the store
is backed up once, and later replaced by that backup. Markers follow a decision at once.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from tests.kit.model.checker import Model

from woodpecker.streaming.core.backup.restoring import abort_kafka_transactions
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.refusals import Refusal
from woodpecker.streaming.core.tables.transactional_ids import (
    Phase,
    TransactionalId,
    TransactionalIdTable,
)
from woodpecker.streaming.core.txn import coordinator
from woodpecker.streaming.core.txn.records import IdRecord, Participant, TxnComplete

NAME, ORIGINAL, RESTORED = "id", "original", "restored"
WHO = coordinator.Holder(NAME, 7, 0)
PARTITION = (Participant("p0", "t", 1),)

Message = tuple[int, int]  # the transaction, and the place in it


class Store(NamedTuple):
    """The coordinator's row, and the messages of the partition."""

    row: TransactionalId = TransactionalId(WHO.producer, WHO.epoch, 1, ORIGINAL)
    pending: frozenset[Message] = frozenset()
    committed: frozenset[Message] = frozenset()


class State(NamedTuple):
    """``just_committed`` is the transaction whose commit has just been confirmed."""

    store: Store = Store()
    backup: Store | None = None
    log_id: str = ORIGINAL
    next_message: Message = (0, 0)
    aborted: frozenset[int] = frozenset()
    just_committed: int | None = None


@dataclass(frozen=True, kw_only=True)
class SurvivorModel(Model[State]):
    """Mutants replace the fields."""

    restore: Callable[[Fold], None] = abort_kafka_transactions
    checks_repeats: bool = True

    def starts(self) -> list[State]:
        return [State()]

    def moves(self, state: State) -> Iterator[tuple[str, State]]:
        state = state._replace(just_committed=None)
        if state.backup is None:
            yield "a backup", state._replace(backup=state.store)
        elif state.log_id == ORIGINAL:
            fold = Fold(transactional_ids=TransactionalIdTable({NAME: state.backup.row}))
            self.restore(fold)
            store = _applied(state.backup._replace(row=fold.transactional_ids[NAME]), ())
            yield "a restore", state._replace(store=store, log_id=RESTORED)
        if state.next_message[0] < 2:
            yield from self._write(state)
            yield from self._end(state)

    def _write(self, state: State) -> Iterator[tuple[str, State]]:
        (number, place), row = state.next_message, state.store.row
        if place == 0:
            decision = coordinator.add_participants(row, WHO, PARTITION, log_id=state.log_id)
        else:
            decision = coordinator.verify_write(row, WHO, PARTITION)
        if place < 2 and not isinstance(decision, Refusal):
            store = _applied(state.store, decision)
            store = store._replace(pending=store.pending | {state.next_message})
            yield "a write", state._replace(store=store, next_message=(number, place + 1))

    def _end(self, state: State) -> Iterator[tuple[str, State]]:
        (number, place), row = state.next_message, state.store.row
        log_id = state.log_id if self.checks_repeats else row.log_id
        for is_commit in (False, True)[:place]:
            decision = coordinator.end_transaction(row, WHO, is_commit=is_commit, log_id=log_id)
            if isinstance(decision, Refusal):
                continue
            after = state._replace(
                store=_applied(state.store, decision), next_message=(number + 1, 0)
            )
            if is_commit:
                yield "a commit", after._replace(just_committed=number)
            else:
                yield "an abort", after._replace(aborted=state.aborted | {number})

    def fault(self, state: State) -> str | None:
        shown = state.store.committed
        for number in {number for number, _ in shown} | {state.just_committed} - {None}:
            if number in state.aborted:
                return f"transaction {number} was aborted, and is committed"
            if not {(number, 0), (number, 1)} <= shown:
                return f"transaction {number} is committed without all its messages"
        return None


def _applied(store: Store, records: Sequence[IdRecord]) -> Store:
    rows = TransactionalIdTable({NAME: store.row})
    for record in records:
        rows.apply(record, 0, 0)
    if rows[NAME].phase is not Phase.ENDING:
        return store._replace(row=rows[NAME])
    committed = store.committed | store.pending if rows[NAME].is_commit else store.committed
    rows.apply(TxnComplete(transactional_id=NAME), 0, 0)
    return Store(rows[NAME], frozenset(), committed)
