"""Decides whether a channel may be finished, and where its readers then end.

- [C1800] A finish is a record in the channel's log, and admission refuses every later message. So a
  write either precedes the record or is refused. A repeat still gets its first result [C4].
- [C1801] A finish aborts the channel's native transactions, which include large messages. A Kafka
  transaction may span channels, so it keeps its outcome, and the channel ends with its marker.
- [C1802] The condition of a finish holds only if nothing was written beyond its boundary, and no
  transaction is open. It is judged in the step that sequences the record [C5].
- [C1803] A log takes either a finish or a cut of a channel, whichever comes first. A growth that
  meets a finish is undone before anybody has learned of its partitions.
- [C1804] A reader is told of the end only once that is durable, and it has been sent all before it.
- [C1805] A finish waits for the broadcasts that have begun for its channel, and marks the channel's
  record first. A broadcast to a marked channel begins only if its leader says that it is not finished.
"""

from collections.abc import Sequence

from woodpecker.streaming.core.backup.history import History
from woodpecker.streaming.core.batch_meta import AbortTxn, Body
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.refusals import FINISHED, ErrorCode, Refusal
from woodpecker.streaming.core.tables.finishes import Finish
from woodpecker.streaming.core.values import PartitionId, Position
from woodpecker.streaming.core.write import conditions
from woodpecker.streaming.core.write.admission import absent, read_only
from woodpecker.streaming.core.write.condition_columns import Conditions
from woodpecker.streaming.core.write.recent_keys import NEXT_SEQ, end_at


def several_partitions(name: str) -> Refusal:
    """Return the refusal for a channel that has more than one partition, or is getting more."""
    text = (
        f"channel {name!r} has several partitions, and only a channel with one can be finished: "
        "send a barrier to mark its end"
    )
    return Refusal(kind=ErrorCode.INVALID, message=text)


def judge_finish(fold: Fold, vcid: int) -> Sequence[Body] | Refusal:
    """Return the records that finish a channel, of which there are none if it is finished.

    The fold does not know how many partitions a channel was created with, so the caller checks that.
    """
    channel = fold.vchannels.get(vcid)
    if channel is None:
        return absent(fold, vcid)
    if vcid in fold.finished:
        return ()
    if vcid in fold.mirrors:
        return read_only(channel.name, "finish")
    if vcid in fold.growths:
        return several_partitions(channel.topic)
    aborts = [
        AbortTxn(txn=txn_id, reason=FINISHED)
        for txn_id, txn in fold.open.items()
        if txn.vcid == vcid
    ]
    return [*aborts, Finish()]


def has_open_transaction(fold: Fold, vcid: int) -> bool:
    """Return whether a native or a Kafka transaction may still add messages to a channel."""
    return vcid in fold.open_txns or any(txn.vcid == vcid for txn in fold.open.values())


def change_since(
    fold: Fold, vcid: int, history: History, since: Position, origin: PartitionId | None
) -> Refusal | None:
    """Return a refusal unless the boundary ``since`` is still the end of a channel [C1802].

    Args:
        origin: the partition that the boundary came from. None stands for this one.
    """
    origin, name = origin or PartitionId(vcid), fold.vchannels[vcid].name
    if min(since.seq, since.index) < 0 or since.index >= NEXT_SEQ:
        text = "the seq or index of unchanged_since is out of range"
        return Refusal(kind=ErrorCode.INVALID, message=text)
    condition = Conditions(
        seqs=[since.seq], indexes=[since.index], terms=[since.term], vcids=[origin.vcid],
        created_ticks=[origin.created_tick],
    )  # fmt: skip
    if refusal := conditions.misplaced(fold, vcid, history, condition):
        return refusal
    doubts = conditions.doubts_of(fold, vcid, history, conditions.new_table(fold, vcid))
    if has_open_transaction(fold, vcid):
        cause = "a transaction or a large message is being written to it"
    elif origin.vcid != vcid or since.term < doubts.first_term:
        cause = "unchanged_since may be older than a restore"
    elif not doubts.below <= end_at(since.seq, since.index) <= doubts.above:
        cause = "it was written to after unchanged_since"
    else:
        return None
    text = (
        f"channel {name!r} was left as it is, because {cause}: read again, and decide again. "
        "If its last message is from a Kafka transaction, whose commit follows that message, read "
        "up to a read_point() and pass that"
    )
    return Refusal(kind=ErrorCode.CONDITION, message=text)


def end_of(fold: Fold, vcid: int, acked: int) -> int | None:
    """Return the seq of a finished channel's last batch, once that is below ``acked`` [C1804]."""
    last = fold.finished.get(vcid)
    return None if last is None or last >= acked or vcid in fold.open_txns else last
