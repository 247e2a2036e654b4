"""Core functions with one rule left out, for the mutants of the model of producing."""

from msgspec import structs
from tests.kit.stream_model.produce.rules import Claim, Verdict, judged

from woodpecker.streaming.core.batch_meta import BatchMeta, TableLimits
from woodpecker.streaming.core.features import BOUNDED_DELETIONS
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.tables.channels import MOST_DELETED, ChannelTable
from woodpecker.streaming.core.tables.producers import ProducerTable, order_of
from woodpecker.streaming.core.tables.transactions import TransactionTable
from woodpecker.streaming.core.values import Position
from woodpecker.streaming.core.write.admission import Asked, Refuse, gone


def every_claim(_standing: Claim | None, _new: Claim) -> bool:
    """Whoever opens the log gets it."""
    return True


def channel_first(fold: Fold, asked: Asked, tick: int) -> Verdict:
    """The channel is judged before the session."""
    if asked.vcid not in fold.vchannels:
        return Refuse(refusal=gone(asked.vcid), rests_on=fold.next_seq)
    return judged(fold, asked, tick)


def transaction_first(fold: Fold, asked: Asked, tick: int) -> Verdict:
    """The transaction is judged before the session: a repeated commit finds it decided."""
    session = fold.sessions.get(asked.producer)
    if session is not None and not asked.begin and asked.number >= 0 and not session.open:
        asked = structs.replace(asked, sequence=session.last_sequence + 1)
    return judged(fold, asked, tick)


def late_first_batch(fold: Fold, asked: Asked, tick: int) -> Verdict:
    """Nobody remembers that sessions were forgotten."""
    fold = fold.copy()
    fold.sessions.forgotten_tick = -1
    return judged(fold, asked, tick)


def gaps_admitted(fold: Fold, asked: Asked, tick: int) -> Verdict:
    """A batch after a gap is taken as the next one."""
    session = fold.sessions.get(asked.producer)
    expected = 0 if session is None else session.last_sequence + 1
    if asked.sequence > expected:
        asked = structs.replace(asked, sequence=expected)
    return judged(fold, asked, tick)


class CountedEpochs(ProducerTable):
    """An epoch is one more than the one before, if that is known."""

    def grant(self, meta: BatchMeta, producer: str, limits: TableLimits) -> None:
        known = self.get(producer)
        super().grant(meta, producer, limits)
        epoch = 1 if known is None else known.epoch + 1
        self[producer] = structs.replace(self[producer], epoch=epoch)


class ForgetsYoung(ProducerTable):
    """A full table forgets whoever was idle longest, however short that was."""

    def _evictable(self, tick: int, limits: TableLimits) -> str | None:
        return next(iter(self), None) if tick >= 0 else None


class LateAborts(TransactionTable):
    """An abort that comes after the commit wins."""

    def decide(
        self,
        txn_id: int,
        sessions: ProducerTable,
        position: Position | None = None,
        reason: str = "",
    ) -> None:
        txn = self.get(txn_id)
        super().decide(txn_id, sessions, position, reason)
        if txn is None:
            return
        session = sessions[txn.producer]
        verdicts = {order_of(verdict): verdict for verdict in session.verdicts}
        sessions[txn.producer] = structs.replace(session, verdicts=tuple(verdicts.values()))
        if position is not None:
            self[txn_id] = txn


class ForgetsDeleted(ChannelTable):
    """A deleted channel leaves nothing behind."""

    def delete(self, vcid: int, level: int) -> None:
        self.pop(vcid, None)


class ManyDeleted(ChannelTable):
    """The real rules, in a table so full of higher vcids that a deleted one drops out [C11]."""

    def delete(self, vcid: int, level: int) -> None:
        self.deleted.update(range(vcid + 1, vcid + 1 + MOST_DELETED))
        super().delete(vcid, BOUNDED_DELETIONS)


class RefusesOnlyListed(ManyDeleted):
    """A vcid that has dropped out of the table can get a channel again."""

    def is_retired(self, vcid: int) -> bool:
        return vcid in self.deleted
