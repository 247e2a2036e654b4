"""Where a backup without a cut ends the logs, so that no Kafka transaction is restored in part.

- [C220] A committed transaction passes through four stages, and each begins only when the one before
  it is durable in all logs, or lies before it in the same log [C343]. If the copies contain a record
  of one stage, they contain all records of the earlier stages. A restored coordinator then finds
  what it could have found after a crash: it sends the missing markers [C70], or the transaction is
  aborted everywhere [C67] [C74].
- [C221] The backup reads all tails in rounds, one round after another. Whatever a record below one
  round's tails depends on lies below the next round's tails. So the ends begin at the second round,
  and only the records from the first round on are examined. The ends are final when a further round
  does not move them.

An end moves only to include a record that is older than one which is included already. It therefore
never passes what was durable after the second round, however busy the logs are. The one exception is
a client that commits while a write is still unanswered, which can cost another round.
"""

from collections.abc import Mapping, Sequence
from enum import IntEnum
from typing import NamedTuple

from woodpecker.streaming.core.batch_meta import Body, TxnRecords
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.tables.transactional_ids import TransactionalId
from woodpecker.streaming.core.txn.records import (
    GroupMarker,
    Marker,
    TxnComplete,
    TxnDecision,
    TxnOffsets,
)

Transaction = tuple[int, int]  # a producer id and a number


class Stage(IntEnum):
    """The stages of a committed transaction, in order."""

    WRITE = 0
    DECISION = 1
    MARKER = 2
    COMPLETION = 3


class Step(NamedTuple):
    """A record of a transaction. ``end`` is the end of its block, because copies split no block."""

    log: str
    end: int
    transaction: Transaction
    stage: Stage


def stage_of(body: Body, rows: Mapping[str, TransactionalId]) -> tuple[Transaction, Stage] | None:
    """Return a record's transaction and stage, or None if it cannot contribute to a commit.

    Args:
        rows: the transactional ids of the record's log, with the record applied.
    """
    if isinstance(body, TxnRecords | TxnOffsets):
        return (body.producer, body.number), Stage.WRITE
    if isinstance(body, Marker | GroupMarker) and body.is_commit:
        return (body.producer, body.number), Stage.MARKER
    if isinstance(body, TxnDecision | TxnComplete):
        row = rows[body.transactional_id]
        if row.is_commit:
            stage = Stage.DECISION if isinstance(body, TxnDecision) else Stage.COMPLETION
            return (row.opened_by[0], row.number), stage
    return None


def missing_steps(ends: Mapping[str, int], steps: Sequence[Step]) -> list[Step]:
    """Return the steps beyond the ends that a step within them depends on [C220]."""
    reached: dict[Transaction, int] = {}
    for step in steps:
        if step.end <= ends[step.log]:
            reached[step.transaction] = max(step.stage, reached.get(step.transaction, Stage.WRITE))
    beyond = (step for step in steps if step.end > ends[step.log])
    return [step for step in beyond if step.stage < reached.get(step.transaction, Stage.WRITE)]


def extended(ends: Mapping[str, int], steps: Sequence[Step]) -> dict[str, int]:
    """Return the lowest ends, from the given ones on, at which no step is missing [C220]."""
    result = dict(ends)
    while missing := missing_steps(result, steps):
        for step in missing:
            result[step.log] = max(result[step.log], step.end)
    return result


def may_have_committed(fold: Fold, *, since_tick: int) -> bool:
    """Return whether a log may have a stage other than a write from this tick on."""
    return any(row.tick >= since_tick for row in fold.transactional_ids.values()) or any(
        closed.tick >= since_tick for closed in fold.closed_txns.values()
    )
