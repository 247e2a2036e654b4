"""Handles the requests that describe, reset and delete the offsets of share groups."""

from collections.abc import Mapping, Sequence

from woodpecker.base.runtime.waves import in_pool
from woodpecker.kafka.api import share_groups
from woodpecker.kafka.api.group_access import (
    GROUPS_AT_ONCE,
    GroupAccess,
    sees_offsets,
    topic_error,
)
from woodpecker.kafka.api.group_owners import check_owner, check_queues
from woodpecker.kafka.api.login import note
from woodpecker.kafka.api.refusals import group_error_of
from woodpecker.kafka.backend.queues import QueueProgress
from woodpecker.kafka.context import RequestContext
from woodpecker.kafka.group_coordinator.share_coordinator import RunningShareGroup
from woodpecker.kafka.topics.topic_ids import topic_id
from woodpecker.kafka.topics.values import Topic
from woodpecker.kafka.wire import share_groups_api as api
from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.kafka.wire.tables import NO_UUID
from woodpecker.streaming.core.access.permissions import Action
from woodpecker.streaming.core.groups.share import DeleteShareGroup

TOPICS_AT_ONCE = 64
_MESSAGES: dict[int, str] = {
    Error.UNKNOWN_TOPIC_OR_PARTITION: "the topic or partition is missing, or not one of this group",
    Error.TOPIC_AUTHORIZATION_FAILED: "this user lacks the permission for the topic",
    Error.OFFSET_OUT_OF_RANGE: "an offset cannot be negative",
}


async def _topics(context: RequestContext, names: list[str]) -> dict[str, Topic]:
    return {topic.name: topic for topic in await context.topics.find(names)}


def _id_of(context: RequestContext, topic: Topic | None) -> bytes:
    if topic is None:
        return NO_UUID
    return topic_id(context.brokers.cluster_id, topic.partitions[0].vcid)


def _error_of(context: RequestContext, name: str, topic: Topic | None) -> Error:
    return topic_error(context, name) or (Error.NONE if topic else Error.UNKNOWN_TOPIC_OR_PARTITION)


async def _has_workers(group: RunningShareGroup) -> bool:
    topics = dict(group.stored.topics)

    async def has_workers_in(name: str) -> bool:
        try:
            found = await group.queues.progress(group.name, name, topics[name].vcid)
        except KafkaRefusal as refused:
            if refused.reason is not Error.UNKNOWN_TOPIC_OR_PARTITION:
                raise
            return False
        return any(progress.workers for progress in found.values())

    return any(await in_pool(has_workers_in, list(topics), TOPICS_AT_ONCE))


async def _check_empty(group: RunningShareGroup) -> None:
    # Members are not stored. Until they have found a new coordinator, only the queues know of them.
    if (not group.state.has_had_members and await _has_workers(group)) or group.state.members:
        raise KafkaRefusal(
            Error.NON_EMPTY_GROUP, f"group {group.name!r} has members: stop them first"
        )


# ------------------------------------------------------------------------------------ describing


async def describe_offsets(
    context: RequestContext, request: api.DescribeShareOffsetsRequest
) -> api.DescribeShareOffsetsResponse:
    """Return the first unfinished offset and the lag in each partition."""
    access = GroupAccess(context)

    async def describe(asked: api.AskedShareGroup) -> api.ShareGroupOffsets:
        answer = api.ShareGroupOffsets(group_id=asked.group_id)
        try:
            answer.topics = await _offsets(context, asked, access)
        except KafkaRefusal as refused:
            answer.error_code, answer.error_message = group_error_of(refused), refused.message
        return answer

    groups = await in_pool(describe, request.groups, GROUPS_AT_ONCE)
    return api.DescribeShareOffsetsResponse(groups=groups)


async def _offsets(
    context: RequestContext, asked: api.AskedShareGroup, access: GroupAccess
) -> list[api.ShareTopicOffsets]:
    group = await share_groups.proven(context, asked.group_id, access, Action.SEE_GROUP)
    wanted: Mapping[str, Sequence[int] | None]
    if asked.topics is None:
        wanted = {name: None for name in group.stored.topics if sees_offsets(context, name)}
    else:
        wanted = {requested.topic_name: requested.partitions for requested in asked.topics}
    topics, answers = await _topics(context, list(wanted)), []
    errors = {name: topic_error(context, name, Action.READ_OFFSETS) for name in wanted}

    async def progress_in(name: str) -> Mapping[int, QueueProgress]:
        if name not in topics or errors[name]:
            return {}
        return await group.queues.progress(group.name, name, topics[name].partitions[0].vcid)

    progress = await in_pool(progress_in, list(wanted), TOPICS_AT_ONCE)
    for (name, indexes), found in zip(wanted.items(), progress, strict=True):
        topic, error = topics.get(name), errors[name]
        partitions = []
        for index in sorted(found) if indexes is None else indexes:
            answer = api.SharePartitionOffset(
                partition_index=index, error_code=error, error_message=_MESSAGES.get(error)
            )
            if topic is not None and index in found:
                answer.start_offset, answer.lag = found[index].start, found[index].lag
                # The topic may have gained this partition since it was looked up.
                if index < len(topic.partitions):
                    answer.leader_epoch = topic.partitions[index].leader_epoch
            partitions.append(answer)
        if partitions:
            known = _id_of(context, topic)
            answers.append(
                api.ShareTopicOffsets(topic_name=name, topic_id=known, partitions=partitions)
            )
    return answers


# ------------------------------------------------------------------------------------- resetting


async def alter_offsets(
    context: RequestContext, request: api.AlterShareOffsetsRequest
) -> api.AlterShareOffsetsResponse:
    """Let a group without members begin again at the given offsets. A missing one is created."""
    access = GroupAccess(context)
    try:
        group = await share_groups.proven(context, request.group_id, access, Action.USE_GROUP)
        topics = await _topics(context, [topic.topic_name for topic in request.topics])
        async with group.state.lock:
            if group.stored.is_created:
                share_groups.check_exists(group, access)
                check_owner(context, Action.USE_GROUP, group.name, topics)
            await check_queues(context, Action.RESET_SUBSCRIPTION, group.name, topics.values())
            await _check_empty(group)
            responses = [
                await _alter(context, group, topic, topics.get(topic.topic_name))
                for topic in request.topics
            ]
    except KafkaRefusal as refused:
        error = group_error_of(refused)
        return api.AlterShareOffsetsResponse(error_code=error, error_message=refused.message)
    return api.AlterShareOffsetsResponse(responses=responses)


async def _alter(
    context: RequestContext,
    group: RunningShareGroup,
    asked: api.NewShareStarts,
    topic: Topic | None,
) -> api.AlteredShareTopic:
    name, error = asked.topic_name, _error_of(context, asked.topic_name, topic)
    answers, offsets = [], {}
    for partition in asked.partitions:
        answer = api.AlteredSharePartition(
            partition_index=partition.partition_index, error_code=error
        )
        answers.append(answer)
        if topic is None or error:
            continue
        if not 0 <= partition.partition_index < len(topic.partitions):
            answer.error_code = Error.UNKNOWN_TOPIC_OR_PARTITION
        elif partition.start_offset < 0:
            answer.error_code = Error.OFFSET_OUT_OF_RANGE
        else:
            offsets[partition.partition_index] = partition.start_offset
    for answer in answers:
        answer.error_message = _MESSAGES.get(answer.error_code)
    if topic is not None and offsets:
        vcid = topic.partitions[0].vcid
        await share_groups.create(context, group, has_topics=True)
        await group.note_topic(name, vcid)
        await group.queues.reset(group.name, name, vcid, offsets, group.owner)
        note(context, f"set offsets in {name} of group", group.name)
    return api.AlteredShareTopic(
        topic_name=name, topic_id=_id_of(context, topic), partitions=answers
    )


# -------------------------------------------------------------------------------------- deleting


async def delete_offsets(
    context: RequestContext, request: api.DeleteShareOffsetsRequest
) -> api.DeleteShareOffsetsResponse:
    """Delete the queues that a group without members has in the named topics."""
    access, responses = GroupAccess(context), []
    try:
        group = await share_groups.proven(context, request.group_id, access, Action.DELETE_GROUP)
        topics = await _topics(context, [topic.topic_name for topic in request.topics])
        async with group.state.lock:
            share_groups.check_exists(group, access)
            check_owner(context, Action.DELETE_GROUP, group.name, topics)
            await check_queues(context, Action.DELETE_SUBSCRIPTION, group.name, topics.values())
            await _check_empty(group)
            for name in [topic.topic_name for topic in request.topics]:
                error = _error_of(context, name, topics.get(name))
                if not error and name not in group.stored.topics:
                    error = Error.UNKNOWN_TOPIC_OR_PARTITION
                if not error:
                    await _delete_topic(group, name)
                    note(context, f"delete offsets in {name} of group", group.name)
                known = _id_of(context, topics.get(name))
                responses.append(
                    api.DeletedShareTopic(
                        topic_name=name,
                        topic_id=known,
                        error_code=error,
                        error_message=_MESSAGES.get(error),
                    )
                )
    except KafkaRefusal as refused:
        error = group_error_of(refused)
        return api.DeleteShareOffsetsResponse(error_code=error, error_message=refused.message)
    return api.DeleteShareOffsetsResponse(responses=responses)


async def delete_group(context: RequestContext, name: str, access: GroupAccess) -> None:
    """Delete a share group with its queues and settings, after a proof. Raises: KafkaRefusal."""
    group = await share_groups.find(context, name, Action.DELETE_GROUP)
    async with group.state.lock:
        share_groups.check_exists(group, access)
        if not access.reads_all(*group.as_consumers()):
            text = "it reads topics that this user may not read"
            note(context, "delete group", name, refused=text)
            raise KafkaRefusal(Error.GROUP_AUTHORIZATION_FAILED, text)
        check_owner(context, Action.DELETE_GROUP, name)
        topics = await _topics(context, list(group.stored.topics))
        await check_queues(context, Action.DELETE_SUBSCRIPTION, name, topics.values())
        await _check_empty(group)
        for topic in list(group.stored.topics):
            await _delete_topic(group, topic)
        await group.log.record_shares([DeleteShareGroup(group=name)])
    note(context, "delete group", name)


async def _delete_topic(group: RunningShareGroup, name: str) -> None:
    try:
        await group.queues.delete(group.name, name, group.stored.topics[name].vcid)
    except KafkaRefusal as refused:
        # The queues of a deleted topic are gone with it.
        if refused.reason is not Error.UNKNOWN_TOPIC_OR_PARTITION:
            raise
    await group.set_topic(name, None)
