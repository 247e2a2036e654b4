"""The worlds in which ``transactions.py`` is explored, and the mutants that it must catch."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import Any

from msgspec import structs
from tests.kit.model import cases
from tests.kit.stream_model.transactions import (
    GROUP,
    HOME,
    OFFSETS,
    RULES,
    A,
    B,
    Setup,
    TransactionsModel,
)

from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.refusals import Refusal
from woodpecker.streaming.core.tables.transactional_ids import Phase, TransactionalId
from woodpecker.streaming.core.txn import coordinator, participant, spares
from woodpecker.streaming.core.txn.coordinator import Decision, Holder
from woodpecker.streaming.core.txn.records import IdRecord, Participant, TxnDecision
from woodpecker.streaming.core.txn.spares import Spare, Spares

A_AGAIN = Participant("b", "a", 3)  # a later topic of the same name
NEAR, NEAR_OFFSETS = Participant(HOME, "near", 4), Participant(HOME, GROUP)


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


def forgets_to_store(
    row: TransactionalId, left: Spares, who: Holder, wanted: Sequence[Participant], *, log_id: str
) -> tuple[Decision, Spares]:
    """Keep the spares in memory only, so that a successor does not know a claimed one."""
    decision, after = spares.add(row, left, who, wanted, log_id=log_id)
    if row.phase is not Phase.OPEN:
        return coordinator.add_participants(row, who, wanted, log_id=log_id), after
    return () if after != left else decision, after


def forgets_claims(row: TransactionalId | None, _earlier: Spares) -> Spares:
    """Let a successor ignore all participants but the one for which the transaction was opened."""
    return () if row is None else tuple(Spare(one, row.number) for one in row.participants[1:])


def keeps_earlier_spares(
    row: TransactionalId, left: Spares, *more: Any, log_id: str
) -> tuple[Decision, Spares]:
    """Open a transaction with all that the last one has left still counted as unclaimed."""
    decision, after = spares.add(row, left, *more, log_id=log_id)
    return decision, after if row.phase is Phase.OPEN else left


def verifies_spares(row: TransactionalId, left: Spares, *more: Any) -> tuple[Decision, Spares]:
    """Admit a write to a spare that was not claimed."""
    return coordinator.verify_write(row, *more), left


def verifies_without_claim(
    row: TransactionalId, left: Spares, *more: Any
) -> tuple[Decision, Spares]:
    """Admit a write to the later topic of an added name, and leave it an unclaimed spare."""
    return spares.verify(row, left, *more)[0], left


def trusts_claims(
    row: TransactionalId, left: Spares, who: Holder, wanted: Sequence[Participant]
) -> tuple[Decision, Spares]:
    """In a transaction with spares, admit a write of any epoch to a claimed participant."""
    return spares.verify(row, left, structs.replace(who, epoch=row.epoch) if left else who, wanted)


def left_by_abort(row: TransactionalId, left: Spares) -> Spares:
    """Leave spares after an abort too."""
    return spares.left_by(structs.replace(row, is_commit=True), left)


def holds_by_name(_fold: Fold, pchannel: str, participants: Sequence[Participant]) -> bool:
    """Mark early wherever routing begins at the coordinator's log, although a child is reached."""
    return all(one.pchannel == pchannel for one in participants)


def _world(setup: Setup, *, is_large: bool = False) -> cases.World:
    make, goal = partial(TransactionsModel, setup), TransactionsModel.is_at_rest
    return cases.World(name=str(setup), make=make, is_large=is_large, goal=goal)


def _mutant(name: str, setup: Setup, **rules: Any) -> cases.Mutant:
    return cases.Mutant(name=name, make=partial(TransactionsModel, setup, replace(RULES, **rules)))


FAILOVER = Setup(participants=(A, OFFSETS), replacements=1, timeouts=1)
RECONNECT = Setup(transactions=(2,), reconnects=1)
RECOVERY = Setup(transactions=(2,), timeouts=1, recovers=True)
RIVALS = Setup(participants=(A,), transactions=(1, 1), timeouts=1, recovers=True)
SPARES = Setup(participants=(A, OFFSETS), transactions=(2,), skips=True, replacements=1)
THREE_TIMES = replace(SPARES, transactions=(3,))
UNADDED = Setup(transactions=(2,), skips=True, forgets=True)
RECREATED = replace(UNADDED, participants=(A, A_AGAIN))
STRAYS = Setup(transactions=(2,), skips=True, strays=True, replacements=1)
ZOMBIE = Setup(transactions=(1, 2), skips=True)
ONE_LOG = Setup(participants=(NEAR, NEAR_OFFSETS), replacements=1, timeouts=1)
SPLIT = Setup(participants=(NEAR, NEAR_OFFSETS), replacements=1, splits=1)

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
        _world(SPARES),
        _world(UNADDED),
        _world(RECREATED),
        _world(STRAYS),
        _world(SPLIT),
        _world(replace(SPARES, participants=(NEAR, OFFSETS))),
        _world(ONE_LOG),
        _world(ZOMBIE, is_large=True),
        _world(replace(SPLIT, timeouts=1), is_large=True),
        _world(replace(ONE_LOG, transactions=(2,), skips=True, timeouts=0), is_large=True),
        _world(THREE_TIMES, is_large=True),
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
        _mutant("spares are not stored", SPARES, add=forgets_to_store),
        _mutant("a successor forgets the claims", SPARES, inherit=forgets_claims),
        _mutant(
            "spares outlive their leader",
            replace(SPARES, replacements=2),
            inherit=lambda _, earlier: earlier,
        ),
        _mutant("an unclaimed spare accepts a write", UNADDED, verify=verifies_spares),
        _mutant("spares outlive their transaction", SPARES, add=keeps_earlier_spares),
        _mutant("an abort leaves spares", STRAYS, left_by=left_by_abort),
        _mutant("a claim admits a zombie's write", ZOMBIE, verify=trusts_claims),
        _mutant("a claim needs no proof", THREE_TIMES, proves_claims=False),
        _mutant("a recreated topic stays unclaimed", RECREATED, verify=verifies_without_claim),
        _mutant(
            "an early marker reaches a child", replace(SPLIT, timeouts=1), holds_all=holds_by_name
        ),
        _mutant("an early marker reaches another log", FAILOVER, holds_all=lambda *_: True),
        _mutant("refused early markers are not sent", ONE_LOG, notices_refusal=False),
        _mutant("readers trust a marker in flight", ONE_LOG, reads_durable=False),
        _mutant("early markers precede the decision", ONE_LOG, decides_first=False),
    ),
)
