"""Lets a busy producer register its participants with one write for each transaction.

A participant is a partition or a group that a transaction writes to, and the coordinator must store
it before the first write. Kafka's clients add participants as they come to them, and each addition
would wait for a write to the log. But a producer mostly uses the same ones again, so they are
stored in advance. If one transaction has used A and B, the next one goes like this:

    request   record written   unclaimed spares
    add A     A and B          B
    add B     none             none

- [C340] After a commit, the record that opens the same producer's next transaction also lists the
  participants that it used recently. These *spares* are stored like all others. An abort leaves
  none, because a write that was given up could join the next transaction through a spare.
- [C341] Adding a spare *claims* it, which passes the usual checks and writes nothing. It needs a
  proof of ownership. A replaced coordinator would let the next transaction's writes begin before
  the markers of the last one, and they would join that one [C66].
- [C342] The coordinator that opened a transaction ignores the spares that are not claimed: they
  may accept no write, and get no marker. Its successors do not know the claims, and mark them all.

The coordinator keeps the unclaimed spares in memory. ``add`` and ``verify`` also return those that
are left, and the caller takes them over in the step in which it writes the records.
"""

from collections.abc import Sequence
from typing import NamedTuple

from msgspec.structs import replace

from woodpecker.streaming.core.refusals import Refusal
from woodpecker.streaming.core.tables.transactional_ids import Phase, TransactionalId
from woodpecker.streaming.core.txn import coordinator
from woodpecker.streaming.core.txn.coordinator import Decision, Holder
from woodpecker.streaming.core.txn.records import Participant, TxnAdd, in_parts

SPARES_MAX = 256
# A successor must reach the log of every spare, so it should not depend on logs long out of use.
# A transaction's number is the time of its start, so the difference of two numbers is an age.
KEPT_US = 60_000_000


class Spare(NamedTuple):
    """An unclaimed participant, and the number of the last transaction that used it."""

    participant: Participant
    number: int


Spares = tuple[Spare, ...]
"""The unclaimed spares of an id's unfinished transaction, most recently used first."""


def without(row: TransactionalId, spares: Spares) -> TransactionalId:
    """Return the row with only the participants that its producer has added [C342]."""
    if not spares:
        return row
    unclaimed = {spare.participant.key for spare in spares}
    used = tuple(
        participant for participant in row.participants if participant.key not in unclaimed
    )
    return replace(row, participants=used)


def left_by(row: TransactionalId | None, spares: Spares) -> Spares:
    """Return the spares for the next transaction, given the row just before completion [C340].

    A new epoch gets none, because it begins with an abort or after a completion.
    """
    if row is None or row.phase is not Phase.ENDING or not row.is_commit:
        return ()
    used = (
        Spare(participant, row.number)
        for participant in without(row, spares).participants[:SPARES_MAX]
    )
    return (*used, *(spare for spare in spares if row.number - spare.number < KEPT_US))


def add(
    row: TransactionalId | None,
    spares: Spares,
    who: Holder,
    participants: Sequence[Participant],
    *,
    log_id: str,
) -> tuple[Decision, Spares]:
    """Decide AddPartitionsToTxn or AddOffsetsToTxn [C340] [C341].

    Args:
        spares: those of the open transaction. If none is open, those that the last one has left.
    """
    decision = coordinator.add_participants(row, who, participants, log_id=log_id)
    if row is None or isinstance(decision, Refusal):
        return decision, spares
    left = _unclaimed(spares, participants)
    # The spares of an open transaction are stored already, so ``decision`` leaves them out.
    if row.phase is Phase.OPEN or not left:
        return decision, left
    return _open_with_spares(who, participants, left) or (decision, ())


def _open_with_spares(
    who: Holder, participants: Sequence[Participant], spares: Spares
) -> tuple[Decision, Spares] | None:
    """Return the record that opens a transaction and the spares in it, or None if none fits.

    Spares exist to save writes, so those that would need a second record are dropped.
    """
    wanted = list({participant.key: participant for participant in participants}.values())
    listed = [*wanted, *(spare.participant for spare in spares[:SPARES_MAX])]
    first = next(in_parts(listed, coordinator.size_of))
    if not wanted or len(first) <= len(wanted):
        return None
    record = TxnAdd(transactional_id=who.transactional_id, participants=first)
    return (record,), spares[: len(first) - len(wanted)]


def verify(
    row: TransactionalId | None, spares: Spares, who: Holder, participants: Sequence[Participant]
) -> tuple[Decision, Spares]:
    """Decide whether participants may accept writes [C68] [C342].

    A channel that has replaced an added one of the same name is added here. If it is a spare, it
    must be claimed, or it would get no marker.
    """
    # The producer has not added the unclaimed spares, so they must not make a write valid.
    decision = coordinator.verify_write(row and without(row, spares), who, participants)
    if isinstance(decision, Refusal) or not decision:
        return decision, spares
    # A channel was replaced. The whole row decides what to store, because it may list the new one.
    return coordinator.verify_write(row, who, participants), _unclaimed(spares, participants)


def _unclaimed(spares: Spares, participants: Sequence[Participant]) -> Spares:
    claimed = {participant.key for participant in participants}
    return tuple(spare for spare in spares if spare.participant.key not in claimed)
