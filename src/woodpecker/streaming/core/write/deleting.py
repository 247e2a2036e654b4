"""Decides the deletions that have a condition: an unchanged end, or a long enough idle time.

- [C1811] The leader judges the condition in the step that sequences the channel's ``Delete``, which
  also ends its writes. So a write is either refused or makes the deletion fail. The order names a
  vcid, and thus never reaches a later channel of the same name.
- [C1812] The coordinator first marks the channel's record, in a write that checks its protection and
  its expiry. Nothing else changes a marked record. Whoever finds the mark asks the leader what became
  of the order, and then completes the deletion or removes the mark.
- [C1813] That question withdraws all earlier orders. Each order has a higher number, and is valid in
  only one term. A delayed one therefore cannot delete a channel after its mark has gone.
"""

from collections.abc import Iterable
from dataclasses import replace

from woodpecker.streaming.core.channels.expiry import due_after_s
from woodpecker.streaming.core.channels.protection import check_deletable
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.records import Life, VchannelRecord
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.core.removal import Limit
from woodpecker.streaming.core.tables.idleness import is_interrupted, served_since_ms
from woodpecker.streaming.core.write.finishing import has_open_transaction

# The epoch of a coordinator, and how many orders it has sent.
type OrderNumber = tuple[int, int]

# --- the coordinator ---


def marked(
    found: VchannelRecord | None, vcid: int, deletion: str, idle_s: int = 0
) -> VchannelRecord | None:
    """Return the record with the mark of a deletion, or None if the channel is gone [C1812].

    Args:
        idle_s: for an expiry, the idle time that its order will ask for.

    Raises: Refused: INVALID; CONDITION if the expiry has changed; LATER if there is another mark.
    """
    if found is None or found.vcid != vcid or found.state is not Life.ACTIVE:
        return None
    if found.pending_deletion != deletion:
        check_unmarked(found)
    check_deletable(found.name, found.attributes)
    if found.partitions > 1 or found.growing_to:
        raise Refused(_several_partitions(found.name))
    if idle_s and due_after_s(found) != idle_s:
        raise Refused(Refusal(kind=ErrorCode.CONDITION, message="its expiry has changed"))
    return replace(found, pending_deletion=deletion)


def is_pending(record: VchannelRecord | None) -> bool:
    """Return whether only a channel's leader knows if it still exists."""
    return record is not None and bool(record.pending_deletion) and record.state is Life.ACTIVE


def check_unmarked(record: VchannelRecord) -> None:
    """Raise Refused (LATER) if a channel must not be changed, because it may be deleted [C1812]."""
    if record.pending_deletion:
        text = f"a deletion of channel {record.name!r} is being decided: try again"
        raise Refused(Refusal(kind=ErrorCode.LATER, message=text, after_ms=200))


def settled(found: VchannelRecord, asked: VchannelRecord, *, is_deleted: bool) -> VchannelRecord:
    """Return the record once the leader has said what became of the mark in ``asked``."""
    mark = asked.vcid, Life.ACTIVE, asked.pending_deletion
    if (found.vcid, found.state, found.pending_deletion) != mark:
        return found
    if is_deleted:
        return replace(found, state=Life.DELETING, deletion=mark[2], pending_deletion="")
    return replace(found, pending_deletion="")


# --- the leader ---


def is_withdrawn(order: OrderNumber, term: int, last_question: OrderNumber, own_term: int) -> bool:
    """Return whether an order for the leader of ``term`` comes too late [C1813]."""
    return order <= last_question or term != own_term


def obstacle(fold: Fold, vcid: int) -> Refusal | None:
    """Return why no condition can be judged for a channel of this log, if that is so."""
    channel = fold.vchannels[vcid]
    if vcid in fold.mirrors:
        text = (
            f"channel {channel.name!r} is a mirror, whose source may have more messages: delete it "
            "without unchanged_since"
        )
        return Refusal(kind=ErrorCode.INVALID, message=text)
    return _several_partitions(channel.topic) if vcid in fold.growths else None


def idle_ms(fold: Fold, vcid: int, unrecorded_ms: int, fork_terms: Iterable[int]) -> int:
    """Return for how long at least a channel could have been written, and was not [C1810]."""
    if is_interrupted(fold.time_marks, fork_terms) or has_open_transaction(fold, vcid):
        return 0
    # A write from below feature level 12 precedes all marks, as its channel's creation does.
    tick = fold.last_writes.get(vcid, fold.vchannels[vcid].tick)
    return served_since_ms(fold.time_marks, tick, unrecorded_ms)


def is_held(fold: Fold, vcid: int, limit: Limit) -> bool:
    """Return whether a holder needs one of a channel's messages [C1420], or has a copy [C1603]."""
    if any(row.settings.holds and row.redrives.copies for row in fold.queues.of_channel(vcid)):
        return True
    offsets = fold.offsets[vcid]
    if offsets.start == offsets.next:
        return False
    # Without a row, the last write precedes the term from which there are rows.
    return limit.keeps(fold.write_ends.get(vcid, (fold.writes_from, 0)), offsets.next)


def _several_partitions(name: str) -> Refusal:
    text = (
        f"channel {name!r} has several partitions, and only a channel with one can be deleted "
        "under a condition: leave out unchanged_since"
    )
    return Refusal(kind=ErrorCode.INVALID, message=text)
