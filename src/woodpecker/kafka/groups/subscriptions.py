"""The topics to which a group's members subscribe, read from the metadata that they joined with. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from woodpecker.kafka.groups.values import Group, Member
from woodpecker.kafka.wire.tables import Int16, Malformed, Text, decode, message

CONSUMER = "consumer"  # the protocol type of consumers; Kafka Connect, for example, has another


@message
class Subscription:
    """How every version of a consumer's metadata begins."""

    version: Int16 = 0
    topics: Sequence[Text]


def topics_of(member: Member) -> frozenset[str] | None:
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


def is_subscribed(group: Group, topic: str) -> bool:
    """Whether a member of a group of consumers reads the topic, or may do so for all that is known."""
    subscriptions = map(topics_of, group.members.values())
    return any(topics is None or topic in topics for topics in subscriptions)
