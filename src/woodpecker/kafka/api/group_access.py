"""Decides what a client may see and change of a consumer group, by the topics that it may read.

A group's topics are those in which it has offsets and those to which its members subscribe. To a
user who may read none of them, the group does not exist. These checks come on top of the check of
the group's name (``login.check_group``). They do not apply to users who have only ACLs, which name
the groups themselves.
"""

import asyncio
from collections.abc import Iterator, Sequence

from woodpecker.kafka.api.login import SeenTopics, check, note, permissions_of, refusal
from woodpecker.kafka.api.refusals import LoggedRefusal
from woodpecker.kafka.backend.topics import Topics
from woodpecker.kafka.context import RequestContext
from woodpecker.kafka.groups.subscriptions import CONSUMER, known_topics, topics_of
from woodpecker.kafka.groups.values import LiveGroup, LiveMember
from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.streaming.core.access.permissions import Action
from woodpecker.streaming.core.groups.records import Group as StoredGroup

# Groups that one request handles together share a proof of ownership, and a write.
GROUPS_AT_ONCE = 64


def all_topics(context: RequestContext) -> Topics:
    """Return the topics of the service, including those that are hidden from the client."""
    topics = context.topics
    return topics.unfiltered if isinstance(topics, SeenTopics) else topics


def is_readable(context: RequestContext, topic: str) -> bool:
    """Return whether the client may read the topic."""
    return refusal(context, Action.READ, topic) is None


def sees_offsets(context: RequestContext, topic: str) -> bool:
    """Return whether the client may see how far groups have read in the topic."""
    return refusal(context, Action.READ_OFFSETS, topic) is None


def topic_error(context: RequestContext, topic: str, action: Action = Action.READ) -> Error:
    """Return the error code if the client may not do this to the topic, and audit the refusal."""
    try:
        check(context, action, topic)
    except KafkaRefusal as refused:
        return refused.reason
    return Error.NONE


def may_subscribe(context: RequestContext, topic: str, names: Sequence[str]) -> bool:
    """Return whether the user may read the topic. One that is hidden from them does not exist.

    Raises:
        KafkaRefusal: The user names a topic that they see but may not read, or nothing is known yet.
    """
    refused = refusal(context, Action.READ, topic)
    if refused is None:
        return True
    if refused.reason is Error.LEADER_NOT_AVAILABLE:
        raise refused
    if refused.reason is Error.TOPIC_AUTHORIZATION_FAILED and topic in names:
        note(context, Action.READ, topic, refused=refused.message)
        raise LoggedRefusal(refused.reason, refused.message)
    return False


class GroupAccess:
    """Makes the access decisions of one request. Call ``load`` first; no other method waits."""

    def __init__(self, context: RequestContext) -> None:
        self._context = context
        self.is_unlimited = _is_unlimited(context)
        self._names: dict[int, str] | None = None
        self._loading = asyncio.Lock()

    async def load(self) -> None:
        """Map vcids to topic names, because offsets are stored by vcid. Raises: KafkaRefusal."""
        async with self._loading:
            if self._names is None and not self.is_unlimited:
                found = await all_topics(self._context).list()
                self._names = {
                    partition.vcid: topic.name for topic in found for partition in topic.partitions
                }

    def is_hidden(self, group: LiveGroup, stored: StoredGroup | None) -> bool:
        """Return whether the group has topics and the client may read none of them."""
        if self.is_unlimited:
            return False
        topics = {*subscribed(group), *self._committed(stored)}
        return bool(topics) and not any(is_readable(self._context, topic) for topic in topics)

    def reads_all(self, group: LiveGroup, stored: StoredGroup | None) -> bool:
        """Return whether the client may read every topic of the group."""
        return self.is_unlimited or self._reads({*subscribed(group), *self._committed(stored)})

    def shown_members(self, group: LiveGroup, stored: StoredGroup | None) -> list[LiveMember]:
        """Return only the members whose topics the client may all read, as metadata names them."""
        if self.reads_all(group, stored):
            return list(group.members.values())
        return [
            member
            for member in group.members.values()
            if group.protocol_type == CONSUMER
            and (topics := topics_of(member)) is not None
            and self._reads(topics)
        ]

    def check_sees_topics(self, group: LiveGroup) -> None:
        """Raise KafkaRefusal if ACLs hide a topic that the server has assigned to a member."""
        permissions = permissions_of(self._context)
        is_checked = self.is_unlimited and not permissions.is_unlimited
        if is_checked and not all(permissions.allow(Action.SEE, t) for t in subscribed(group)):
            text = "the group reads topics that this user may not describe"
            raise KafkaRefusal(Error.GROUP_AUTHORIZATION_FAILED, text)

    def _reads(self, topics: set[str] | frozenset[str]) -> bool:
        return all(is_readable(self._context, topic) for topic in topics)

    def _committed(self, stored: StoredGroup | None) -> set[str]:
        """Return the topics in which the group has offsets, ignoring deleted topics."""
        assert self._names is not None, "load first"
        offsets = () if stored is None else stored.offsets
        return {self._names[vcid] for vcid, _ in offsets if vcid in self._names}


async def check_newcomer(context: RequestContext, name: str, member_id: str) -> None:
    """Keep a client from joining a running group that is hidden from it, or removing its members.

    As the group's leader it would learn the topics of the others and could leave them without
    partitions.

    Raises:
        KafkaRefusal: TOPIC_AUTHORIZATION_FAILED, NOT_LEADER_OR_FOLLOWER or LEADER_NOT_AVAILABLE.
    """
    running = context.coordinator.find(name)
    consumers = running.consumers.members
    if member_id in consumers or _is_unlimited(context):
        return
    # Showing such a group as a classic one would take a pass over all members for each join.
    if any(
        is_readable(context, topic[0])
        for consumer in consumers.values()
        for topic in consumer.topics
    ):
        return
    group = running.group
    if not group.members or member_id in group.members:
        return
    # The usual case is decided by the first member, without listing topics.
    if any(is_readable(context, topic) for topic in subscribed(group)):
        return
    access = GroupAccess(context)
    await access.load()
    running = context.coordinator.find(name)
    if access.is_hidden(running.group, running.log.groups.get(name)):
        text = "its members read only topics that this user may not read: choose another group.id"
        note(context, "use group", name, refused=text)
        raise KafkaRefusal(Error.TOPIC_AUTHORIZATION_FAILED, text)


def _is_unlimited(context: RequestContext) -> bool:
    permissions = permissions_of(context)
    return permissions.has_only_acls or permissions.reads_everything


def subscribed(group: LiveGroup) -> Iterator[str]:
    """Yield the topics to which the members of a group subscribe."""
    if group.protocol_type == CONSUMER:
        for member in group.members.values():
            yield from known_topics(member)
