"""The questions about a single group of the source that its listing does not answer."""

from collections import defaultdict
from collections.abc import Iterable

from woodpecker.kafka.groups.subscriptions import CONSUMER, topics_in
from woodpecker.kafka.wire import groups_api, share_groups_api
from woodpecker.kafka.wire.errors import Error
from woodpecker.tools.mirror.core.facts import Key
from woodpecker.tools.mirror.source import Source, SourceGroup, require

PENDING = -2


async def find_group(source: Source, name: str) -> SourceGroup:
    """Return a group by its name alone. It need not exist."""
    answer = await source.router.ask_any(groups_api.FindCoordinatorRequest(key=name))
    require(answer.error_code, f"name the coordinator of group {name}")
    return SourceGroup(
        name=name, coordinator=answer.node_id, state="", is_share_group=False, subscribes=False
    )


async def stable_offsets(source: Source, group: SourceGroup, keys: Iterable[Key]) -> dict[Key, int]:
    """Return the offset in each of these partitions, which may also be -1 or ``PENDING``.

    A request for all offsets leaves out hidden topics, and first commits that are still pending.
    """
    numbers = defaultdict[str, list[int]](list)
    for name, number in keys:
        numbers[name].append(number)
    if not numbers:
        return {}
    topics = [
        groups_api.OffsetFetchTopic(name=name, partition_indexes=own)
        for name, own in numbers.items()
    ]
    request = groups_api.OffsetFetchRequest(
        group_id=group.name,
        topics=topics,
        groups=[groups_api.OffsetFetchGroup(group_id=group.name, topics=topics)],
        require_stable=True,
    )
    answer = await source.router.ask(group.coordinator, request)
    (answer,) = answer.groups or [answer]
    action = f"return the offsets of group {group.name}"
    if answer.error_code == Error.GROUP_ID_NOT_FOUND:
        return {(name, number): -1 for name, own in numbers.items() for number in own}
    require(answer.error_code, action)
    found = {}
    for topic in answer.topics:
        for partition in topic.partitions:
            is_pending = partition.error_code == Error.UNSTABLE_OFFSET_COMMIT
            require(0 if is_pending else partition.error_code, action)
            found[topic.name, partition.partition_index] = (
                PENDING if is_pending else partition.committed_offset
            )
    return found


async def subscribed_topics(source: Source, group: SourceGroup) -> frozenset[str] | None:
    """Return the topics of a group's members, or None if the source does not show them.

    Kafka hides them during a rebalance, and for groups that use the consumer protocol.
    """
    request = groups_api.DescribeGroupsRequest(groups=[group.name])
    (found,) = (await source.router.ask(group.coordinator, request)).groups
    if found.error_code or found.protocol_type != CONSUMER or not found.members:
        return None
    topics = [topics_in(bytes(member.member_metadata)) for member in found.members]
    return None if None in topics else frozenset(name for own in topics for name in own or ())


async def shared_topics(source: Source, group: SourceGroup) -> frozenset[str]:
    """Return the topics in which a share group has a position."""
    asked = share_groups_api.AskedShareGroup(group_id=group.name)
    request = share_groups_api.DescribeShareOffsetsRequest(groups=[asked])
    (found,) = (await source.router.ask(group.coordinator, request)).groups
    if found.error_code != Error.GROUP_ID_NOT_FOUND:
        require(found.error_code, f"return the offsets of share group {group.name}")
    return frozenset(topic.topic_name for topic in found.topics)
