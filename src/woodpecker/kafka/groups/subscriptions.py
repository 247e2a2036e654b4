"""Reads and writes the metadata in which classic consumers name their topics and partitions. Pure."""

from collections.abc import Iterable, Sequence
from dataclasses import replace

from woodpecker.kafka.groups.assignors import assignor_of
from woodpecker.kafka.groups.consumer import Consumers, state_of
from woodpecker.kafka.groups.values import LiveGroup, LiveMember, Phase
from woodpecker.kafka.wire.tables import (
    Blob,
    Int16,
    Int32,
    Malformed,
    Text,
    decode,
    encode,
    message,
)
from woodpecker.streaming.core.groups.members import GroupMember, Partition

CONSUMER = "consumer"  # the protocol type of consumers; Kafka Connect, for example, has another


@message
class Subscription:
    """How every version of a consumer's metadata begins."""

    version: Int16 = 0
    topics: Sequence[Text]


@message
class _WholeSubscription:
    version: Int16 = 0
    topics: Sequence[Text]
    user_data: Blob | None = None


@message
class _AssignedTopic:
    topic: Text
    partitions: Sequence[Int32]


@message
class _Assignment:
    version: Int16 = 0
    topics: Sequence[_AssignedTopic]
    user_data: Blob | None = None


def by_topic(partitions: Iterable[Partition]) -> dict[int, list[int]]:
    """Return the indexes of these partitions by the vcid of their topic."""
    found: dict[int, list[int]] = {}
    for vcid, index in partitions:
        found.setdefault(vcid, []).append(index)
    return found


def as_classic(group: Consumers) -> LiveGroup:
    """Show a group that uses the consumer protocol as a classic one.

    That way permissions and administration treat both alike, and older tools can describe it.
    """
    if not group.members:
        return LiveGroup(protocol_type=CONSUMER)
    assignor = assignor_of(group.members.values())
    return LiveGroup(
        phase=Phase.STABLE if state_of(group) == Phase.STABLE else Phase.SYNCING,
        generation=group.epoch,
        protocol_type=CONSUMER,
        protocol=assignor,
        members={key: _classic_member(member, assignor) for key, member in group.members.items()},
    )


def _classic_member(member: GroupMember, assignor: str) -> LiveMember:
    names = {vcid: name for name, vcid, _ in member.topics}
    subscription = _WholeSubscription(topics=sorted({*member.names, *names.values()}))
    assigned = [
        _AssignedTopic(topic=names[vcid], partitions=indexes)
        for vcid, indexes in by_topic(member.assigned).items()
        if vcid in names
    ]
    return LiveMember(
        id=member.id,
        instance=member.instance,
        client=member.client,
        host=member.host,
        protocols=((assignor, b"".join(encode(subscription, 0))),),
        assignment=b"".join(encode(_Assignment(topics=assigned), 0)),
    )


def topics_of(member: LiveMember) -> frozenset[str] | None:
    """The topics of a consumer. None: they are unknown, as after a change of coordinator until it joins again."""
    if not member.protocols:
        return None
    topics: set[str] = set()
    for _, metadata in member.protocols:
        named = topics_in(metadata)
        if named is None:
            return None
        topics.update(named)
    return frozenset(topics)


def topics_in(metadata: bytes) -> Sequence[str] | None:
    """Return the topics that a consumer's metadata names, or None if it cannot be read."""
    try:
        return decode(Subscription, 0, memoryview(metadata)).topics
    except Malformed:
        return None


def partitions_in(assignment: bytes) -> list[tuple[str, int]]:
    """Return the topics and indexes in a consumer's assignment, or none if it cannot be read."""
    try:
        topics = decode(_Assignment, 0, memoryview(assignment)).topics
    except Malformed:
        return []
    return sorted((topic.topic, index) for topic in topics for index in topic.partitions)


def known_topics(member: LiveMember) -> frozenset[str]:
    """Return the topics of a consumer's subscription or, if that is unknown, of its assignment."""
    if (topics := topics_of(member)) is not None:
        return topics
    return frozenset(topic for topic, _ in partitions_in(member.assignment or b""))


def with_watched_topics(restored: LiveGroup) -> LiveGroup:
    """Watch the topics for a static leader, which may have returned under the last coordinator."""
    leader = restored.members.get(restored.leader)
    is_whole = all(member.assignment is not None for member in restored.members.values())
    if leader is None or not leader.instance or not is_whole:
        return restored
    return replace(restored, watched=subscribed_topics(restored))


def subscribed_topics(group: LiveGroup) -> tuple[str, ...]:
    """Return the topics that the members of a group of consumers are known to read, in order."""
    members = group.members.values() if group.protocol_type == CONSUMER else ()
    return tuple(sorted({name for member in members for name in known_topics(member)}))


def assigned_partitions(group: LiveGroup) -> set[tuple[str, int]]:
    """Return the topics and indexes that are assigned to any member of a group of consumers."""
    return {
        part
        for member in group.members.values()
        for part in partitions_in(member.assignment or b"")
    }


def is_subscribed(group: LiveGroup, topic: str) -> bool:
    """Whether a member of a group of consumers reads the topic, or may do so for all that is known."""
    subscriptions = map(topics_of, group.members.values())
    return any(topics is None or topic in topics for topics in subscriptions)
