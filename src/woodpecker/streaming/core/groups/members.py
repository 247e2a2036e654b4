"""The stored members of groups that use Kafka's consumer protocol (KIP-848), and their records.

Such a group keeps its offsets in the same row as a classic one (``core/groups/records.py``). The rules that
decide what is recorded are in ``kafka/groups/consumer.py``. The fields below are a stored format.
"""

from collections.abc import Iterator
from math import ceil

from msgspec import Struct
from msgspec.structs import replace

AWAY = -2  # the epoch of a static member that has stopped and may come back
# With these limits, a record whose other texts take 15 KiB stays below the 64 KiB of a column.
TOPICS_PER_RECORD = 40
PARTITIONS_PER_RECORD = 800

Partition = tuple[int, int]  # the vcid of its topic's partition 0, and its index
MatchedTopic = tuple[str, int, int]  # its name, the vcid of its partition 0, and its partitions


class GroupMember(Struct, frozen=True, kw_only=True, array_like=True):
    """Holds all that the next coordinator has to know about one group member.

    Attributes:
        instance: The name of a static member, or "".
        epoch: Changes whenever the member gains or releases partitions.
        previous_epoch: The epoch that the member still has if it missed the last response.
        oldest_epoch: The member has released nothing since it got this epoch.
        names, pattern: Its subscription.
        topics: The existing topics that its subscription matches and its user may read.
        assigned: The partitions that it owns and may keep, in order.
        revoking: Those that it owns and must release.
    """

    id: str
    instance: str = ""
    client: str = ""
    host: str = ""
    rack: str = ""
    rebalance_timeout_ms: int = 0
    assignor: str = ""
    epoch: int = 0
    previous_epoch: int = 0
    oldest_epoch: int = 0
    pattern: str = ""
    names: tuple[str, ...] = ()
    topics: tuple[MatchedTopic, ...] = ()
    assigned: tuple[Partition, ...] = ()
    revoking: tuple[Partition, ...] = ()


class ConsumerGroup(Struct, frozen=True, kw_only=True, array_like=True):
    """One row of the table.

    Attributes:
        epoch: The highest epoch that any member was ever given.
        members: By id. The dictionary is never changed.
        partial: What has been written so far of a member that takes several records.
    """

    epoch: int = 0
    members: dict[str, GroupMember] = {}
    partial: GroupMember | None = None


class SetMember(Struct, frozen=True, kw_only=True):
    """Adds or replaces a member. A large one takes several records, and changes with the last."""

    group: str
    member: GroupMember
    part: int = 0
    parts: int = 1


class RemoveMember(Struct, frozen=True, kw_only=True):
    """Removes a member, which frees its partitions."""

    group: str
    member: str


MemberRecord = SetMember | RemoveMember


def member_records(group: str, member: GroupMember) -> Iterator[SetMember]:
    """Yield the records that store a member, each small enough for a column."""
    parts = max(
        ceil(max(len(member.names), len(member.topics), 1) / TOPICS_PER_RECORD),
        ceil(max(len(member.assigned), len(member.revoking)) / PARTITIONS_PER_RECORD),
    )
    for part in range(parts):
        topics = slice(part * TOPICS_PER_RECORD, (part + 1) * TOPICS_PER_RECORD)
        partitions = slice(part * PARTITIONS_PER_RECORD, (part + 1) * PARTITIONS_PER_RECORD)
        piece = replace(
            member,
            names=member.names[topics],
            topics=member.topics[topics],
            assigned=member.assigned[partitions],
            revoking=member.revoking[partitions],
        )
        yield SetMember(group=group, member=piece, part=part, parts=parts)


def after_record(before: ConsumerGroup, record: MemberRecord) -> ConsumerGroup:
    """Return the row after a record. The parts of one member follow each other in the log."""
    if isinstance(record, RemoveMember):
        members = before.members.copy()
        members.pop(record.member, None)
        return ConsumerGroup(epoch=before.epoch, members=members)
    member, begun = record.member, before.partial
    if record.part and begun is not None:
        member = replace(
            member,
            names=begun.names + member.names,
            topics=begun.topics + member.topics,
            assigned=begun.assigned + member.assigned,
            revoking=begun.revoking + member.revoking,
        )
    if record.part + 1 < record.parts:
        return replace(before, partial=member)
    members = before.members | {member.id: member}
    return ConsumerGroup(epoch=max(before.epoch, member.epoch), members=members)
