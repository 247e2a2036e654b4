"""What a restore may use of a copied pchannel, and what it must correct.

- [C45] A backup succeeds only if each trimmed log comes with a checkpoint that lies within the copy.
- [C46] After a restore, no consumer group and no subscription stands beyond the end of what it reads. Logs are
  copied one after another, so a copy may hold a commit of messages that it does not hold. New messages would
  take their offsets, and the consumer would skip them.
- [C85] After a restore or a loss, each queue begins a new generation. A worker may still hold a lost
  message, and its acknowledgement would finish the new message that takes the same offset.
- [C61] A backup succeeds only if it contains every object of the archive that the restored fold names.
  Programs that know nothing of the archive cannot read the checkpoints record of a log that has one.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping
from dataclasses import replace

from msgspec import structs

from woodpecker.streaming.core.archive import name_of
from woodpecker.streaming.core.cursors import CursorRecord
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.groups import Committed, Group
from woodpecker.streaming.core.queue_records import QueueRow
from woodpecker.streaming.core.txn_records import PendingOffset
from woodpecker.streaming.core.values import Position


def is_within(seq: int, *, earliest: int, tail: int) -> bool:
    """Whether a log from ``earliest`` to ``tail`` can be folded from a checkpoint at ``seq`` [C45]."""
    return earliest <= seq <= tail


def can_open(checkpoints: Iterable[int], *, earliest: int, tail: int) -> bool:
    """Whether an owner can open such a log, given the seqs of its checkpoints [C45]."""
    return earliest == 0 or any(is_within(seq, earliest=earliest, tail=tail) for seq in checkpoints)


def missing_objects(fold: Fold, copied: Container[str]) -> list[str]:
    """The names of the archive's objects that the fold lists and a copy lacks [C61]."""
    return [name for name in map(name_of, fold.archive_objects.values()) if name not in copied]


def group_within(group: Group, ends: Mapping[int, int]) -> Group:
    """The group with no offset beyond the end of its partition; ``ends`` is by vcid [C46]."""

    def within(vcid: int, found: Committed) -> Committed:
        end = ends.get(vcid, found.offset)
        return found if found.offset <= end else replace(found, offset=end, leader_epoch=-1)

    return replace(group, offsets=tuple((vcid, within(vcid, one)) for vcid, one in group.offsets))


def pending_within(
    pending: Iterable[PendingOffset], ends: Mapping[int, int]
) -> tuple[PendingOffset, ...]:
    """The same for offsets that a transaction may still commit [C46]."""
    return tuple(
        one
        if one.offset <= ends.get(one.vcid, one.offset)
        else structs.replace(one, offset=ends[one.vcid], leader_epoch=-1)
        for one in pending
    )


def queue_after_loss(row: QueueRow, now_us: int) -> QueueRow:
    """The queue in a generation that no worker knows, not even from a reset that was lost [C85].

    Its offsets need no correction, because its records follow its messages in the same log.
    """
    return structs.replace(row, generation=max(row.generation + 1, now_us))


def subscription_within(record: CursorRecord, fold: Fold) -> CursorRecord:
    """The subscription with nothing acknowledged beyond the end of the folded log [C46]."""
    end = Position(fold.next_seq, low=fold.low)
    done = min(record.done, end)
    return replace(record, done=done, ranges=tuple(one for one in record.ranges if one[1] < end))
