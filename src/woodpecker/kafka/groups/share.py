"""The rules for the members of a share group (KIP-932). Pure.

Every member gets all partitions of its topics, so members do not affect each other and need no
fencing. They are therefore kept only in memory. A new coordinator admits each member with its next
heartbeat, in which clients repeat their subscription after any error.
"""

from collections.abc import Iterable, Mapping
from functools import lru_cache

from woodpecker.kafka.groups.consumer import JOIN, Consumers
from woodpecker.kafka.groups.share_settings import EARLIEST
from woodpecker.kafka.groups.subscriptions import as_classic
from woodpecker.kafka.groups.values import LiveGroup
from woodpecker.streaming.core.groups.members import GroupMember, MatchedTopic, Partition
from woodpecker.streaming.core.groups.records import Committed
from woodpecker.streaming.core.groups.records import Group as StoredGroup
from woodpecker.streaming.core.groups.share import ShareGroup

SHARE = "share"  # the type and the protocol type of such a group
ASSIGNOR = "simple"  # Kafka's name for its only assignor
EPOCH_MAX = 0x7FFFFFFF


def assignment_of(topics: Iterable[MatchedTopic], group: ShareGroup) -> tuple[Partition, ...]:
    """Return those partitions of a member's topics that have their queue [C93]."""
    counts = tuple(
        (vcid, stored.partitions)
        for name, vcid, _ in topics
        if (stored := group.topics.get(name)) is not None and stored.vcid == vcid
    )
    return _partitions(counts)


@lru_cache(maxsize=64)
def _partitions(counts: tuple[tuple[int, int], ...]) -> tuple[Partition, ...]:
    """Members share the result, or a group would take memory for members times partitions."""
    return tuple((vcid, index) for vcid, count in counts for index in range(count))


def next_epoch(known: GroupMember, epoch: int, assigned: tuple[Partition, ...]) -> int:
    """Return the epoch for a member that has sent ``epoch``. It changes with the assignment."""
    is_unchanged = JOIN != epoch == known.epoch and assigned == known.assigned
    return epoch if is_unchanged else max(epoch, known.epoch) % EPOCH_MAX + 1


def starts_of(ready: int, partitions: int, start: int) -> dict[int, int]:
    """Return where a missing queue begins in each partition, if ``ready`` had theirs before.

    Partitions that were added since then are read from their beginning, because producers may have
    used them before the group learned of them [C93].
    """
    return {index: EARLIEST if 0 < ready <= index else start for index in range(partitions)}


def as_consumers(
    members: Mapping[str, GroupMember], vcids: Iterable[int]
) -> tuple[LiveGroup, StoredGroup]:
    """Show a share group as a consumer group, so that the same permissions apply to both."""
    target = {key: member.assigned for key, member in members.items()}
    offsets = tuple((vcid, Committed(offset=0, leader_epoch=-1, metadata="")) for vcid in vcids)
    return as_classic(Consumers(members=members, target=target)), StoredGroup(offsets=offsets)
