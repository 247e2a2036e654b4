"""Handles requests for committed offsets, and those that list, describe and delete groups."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from woodpecker.kafka.api.group_access import GroupAccess, all_topics, is_readable, topic_error
from woodpecker.kafka.api.login import check_group, note
from woodpecker.kafka.api.refusals import group_error_of
from woodpecker.kafka.connection import Later
from woodpecker.kafka.context import RequestContext
from woodpecker.kafka.coordinator import RunningGroup
from woodpecker.kafka.groups.subscriptions import CONSUMER, is_subscribed
from woodpecker.kafka.groups.values import Beat, Group, Member, may_commit
from woodpecker.kafka.ports import Refused, Topic
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.groups_api import (
    CommittedPartition,
    CommittedTopic,
    DeletedGroup,
    DeleteGroupsRequest,
    DeleteGroupsResponse,
    DescribedGroup,
    DescribedMember,
    DescribeGroupsRequest,
    DescribeGroupsResponse,
    FetchedOffset,
    FetchedOffsets,
    ListedGroup,
    ListGroupsRequest,
    ListGroupsResponse,
    OffsetCommitRequest,
    OffsetCommitResponse,
    OffsetDeleteRequest,
    OffsetDeleteResponse,
    OffsetDeleteTopic,
    OffsetFetchRequest,
    OffsetFetchResponse,
    PartitionError,
    TopicErrors,
)
from woodpecker.runtime.retry import Backoff
from woodpecker.streaming.auth.authorizer import Principal
from woodpecker.streaming.core.groups import Committed
from woodpecker.streaming.core.groups import Group as StoredGroup

METADATA_MAX_BYTES = 4096
AUDITED_MAX_COUNT = 10_000  # for each connection
PATIENCE_MS = 50_000.0  # librdkafka waits 60 s for a response
PASSING = (Error.NOT_LEADER_OR_FOLLOWER, Error.LEADER_NOT_AVAILABLE, Error.REQUEST_TIMED_OUT)


def _vcids(topics: Sequence[Topic]) -> dict[tuple[str, int], int]:
    return {(topic.name, one.index): one.vcid for topic in topics for one in topic.partitions}


def _vcids_of(
    wanted: Iterable[tuple[str, int]], topics: Sequence[Topic]
) -> dict[tuple[str, int], int]:
    """Return the vcids of those wanted partitions that exist, without visiting the others."""
    partitions = {topic.name: topic.partitions for topic in topics}
    return {
        (name, index): partitions[name][index].vcid
        for name, index in wanted
        if 0 <= index < len(partitions.get(name, ()))
    }


# --------------------------------------------------------------------------------------- commits


async def commit(context: RequestContext, request: OffsetCommitRequest) -> OffsetCommitResponse:
    """Handle OffsetCommit. The offsets are durable before the response is sent."""
    asked = [(topic.name, one) for topic in request.topics for one in topic.partitions]
    errors: dict[tuple[str, int], Error] = {}
    offsets: dict[int, Committed] = {}
    try:
        topics = await context.topics.find([topic.name for topic in request.topics])
        known = _vcids_of([(name, one.partition_index) for name, one in asked], topics)
        denied = {topic.name: topic_error(context, topic.name) for topic in request.topics}
        for name, one in asked:
            key = (name, one.partition_index)
            errors[key] = denied[name] or _commit_error(key, one, known)
            if not errors[key]:
                offsets[known[key]] = _committed(one)
        error = await _write(context, request, offsets, known)
    except Refused as refused:
        error = group_error_of(refused)
    return OffsetCommitResponse(topics=_errors(request.topics, errors, error))


def _commit_error(
    key: tuple[str, int], one: CommittedPartition, known: Mapping[tuple[str, int], int]
) -> Error:
    if key not in known:
        return Error.UNKNOWN_TOPIC_OR_PARTITION
    if len((one.committed_metadata or "").encode()) > METADATA_MAX_BYTES:
        return Error.OFFSET_METADATA_TOO_LARGE
    return Error.NONE


def _committed(one: CommittedPartition) -> Committed:
    return Committed(
        offset=one.committed_offset,
        leader_epoch=one.committed_leader_epoch,
        metadata=one.committed_metadata or "",
    )


async def _write(
    context: RequestContext,
    request: OffsetCommitRequest,
    offsets: Mapping[int, Committed],
    known: Mapping[tuple[str, int], int],
) -> Error:
    """Write the offsets if the member may commit, and return the error code. Raises: Refused."""
    if not request.group_id:
        return Error.INVALID_GROUP_ID
    check_group(context, request.group_id)
    running = context.coordinator.find(request.group_id)
    member, instance = request.member_id, request.group_instance_id or ""
    generation = request.generation_id_or_member_epoch
    # A commit also counts as a heartbeat.
    if generation >= 0:
        await running.ask(
            lambda call: Beat(call=call, member=member, instance=instance, generation=generation)
        )
    # Await nothing between this check and the write, or a new generation could begin in between.
    error = may_commit(running.group, member, instance, generation)
    if error:
        await running.log.prove()
    elif offsets:
        before = running.log.groups.get(request.group_id)
        await running.log.commit(request.group_id, offsets)
        if generation < 0:
            _audit(context, request.group_id, before, offsets, known)
    return error


def _audit(
    context: RequestContext,
    group: str,
    before: StoredGroup | None,
    offsets: Mapping[int, Committed],
    known: Mapping[tuple[str, int], int],
) -> None:
    """Audit a commit from outside the group, which is how every tool resets a group.

    Consumers that choose their own partitions commit the same way, every few seconds. So only a
    connection's first commit to a topic is recorded, and each one that moves an offset back.
    """
    if context.authorizer.is_open:
        return
    old, audited = dict(() if before is None else before.offsets), context.session.set_offsets
    topics = {
        topic
        for (topic, _), vcid in known.items()
        if vcid in offsets
        and (
            (group, topic) not in audited
            or offsets[vcid].offset < old.get(vcid, offsets[vcid]).offset
        )
    }
    if len(audited) > AUDITED_MAX_COUNT:
        audited.clear()
    for topic in sorted(topics):
        audited.add((group, topic))
        note(context, f"set offsets in {topic} of group", group)


def _errors(
    topics: Sequence[CommittedTopic | OffsetDeleteTopic],
    errors: Mapping[tuple[str, int], Error],
    error: Error,
) -> list[TopicErrors]:
    """Give every partition the error of the whole request, or its own if there is none."""
    return [
        TopicErrors(
            name=topic.name,
            partitions=[
                PartitionError(
                    partition_index=one.partition_index,
                    error_code=error or errors.get((topic.name, one.partition_index), error),
                )
                for one in topic.partitions
            ],
        )
        for topic in topics
    ]


async def fetch(context: RequestContext, request: OffsetFetchRequest) -> Later:
    """Handle OffsetFetch. A request without topics gets all offsets of the group.

    A partition without a commit has offset -1 and no error. Any broker responds, and it keeps
    retrying while the coordinator moves or the store is unreachable. After an error, librdkafka
    would stay in the group, never ask again and read nothing. The work runs in a task, so
    heartbeats that follow on the same connection are processed in the meantime.
    """
    task = context.runtime.spawn(_fetch(context, request), "kafka committed offsets")
    return Later(iter([task]), task.result)


async def _fetch(context: RequestContext, request: OffsetFetchRequest) -> OffsetFetchResponse:
    backoff = Backoff(context.runtime, timeout_ms=PATIENCE_MS)
    while True:
        try:
            return await _look_up(context, request)
        except Refused as refused:
            if refused.reason not in PASSING or backoff.is_overdue():
                return _unknown(request, group_error_of(refused))
        await backoff.pause()


def _unknown(request: OffsetFetchRequest, error: Error) -> OffsetFetchResponse:
    failed = {topic.name: dict.fromkeys(topic.partition_indexes) for topic in request.topics or ()}
    return OffsetFetchResponse(
        topics=_fetched(failed, dict.fromkeys(failed, error)), error_code=error
    )


async def _look_up(context: RequestContext, request: OffsetFetchRequest) -> OffsetFetchResponse:
    """Build the response in one attempt. Raises: Refused."""
    check_group(context, request.group_id)
    asked = {topic.name: list(topic.partition_indexes) for topic in request.topics or ()}
    offsets = await context.groups.committed(request.group_id)
    if request.topics is None:
        topics = await context.topics.find(
            await context.topic_names.of(offsets, all_topics(context))
        )
    else:
        topics = await context.topics.find(list(asked))
    vcids = _vcids([topic for topic in topics if is_readable(context, topic.name)])
    # A topic that is hidden from the client has no offset, like one that does not exist.
    errors = {
        topic.name: topic_error(context, topic.name) for topic in topics if topic.name in asked
    }
    if request.topics is None:
        for (name, index), vcid in vcids.items():
            if vcid in offsets:
                asked.setdefault(name, []).append(index)
    found = {
        name: {index: offsets.get(vcids.get((name, index), 0)) for index in indexes}
        for name, indexes in asked.items()
    }
    return OffsetFetchResponse(topics=_fetched(found, errors))


def _fetched(
    found: Mapping[str, Mapping[int, Committed | None]], errors: Mapping[str, Error]
) -> list[FetchedOffsets]:
    nothing = Committed(offset=-1)
    return [
        FetchedOffsets(
            name=name,
            partitions=[
                FetchedOffset(
                    partition_index=index,
                    committed_offset=(one or nothing).offset,
                    committed_leader_epoch=(one or nothing).leader_epoch,
                    metadata=(one or nothing).metadata,
                    error_code=errors.get(name, Error.NONE),
                )
                for index, one in offsets.items()
            ],
        )
        for name, offsets in found.items()
    ]


# -------------------------------------------------------------------------------- administration


async def list_groups(context: RequestContext, _: ListGroupsRequest) -> ListGroupsResponse:
    """List the groups that this broker coordinates. Clients ask every broker."""
    groups, principal = [], context.session.principal or Principal()
    access = GroupAccess(context)
    try:
        await access.load()
    except Refused as refused:
        return ListGroupsResponse(error_code=group_error_of(refused), groups=[])
    for name, running, home in context.coordinator.all():
        known = home.groups.get(name)
        kind = "" if running is None else running.group.protocol_type
        if not kind and known is not None and known.generation is not None:
            kind = known.generation.protocol_type
        is_there = known is not None or (running is not None and running.group.members)
        members = Group() if running is None else running.group
        is_shown = is_there and not access.is_hidden(members, known)
        if is_shown and context.authorizer.group_refusal(name, principal) is None:
            groups.append(ListedGroup(group_id=name, protocol_type=kind))
    return ListGroupsResponse(groups=groups)


async def describe_groups(
    context: RequestContext, request: DescribeGroupsRequest
) -> DescribeGroupsResponse:
    """Describe groups. A missing group is Dead, as in Kafka, and so is a hidden one."""
    groups, access = [], GroupAccess(context)
    for name in request.groups:
        try:
            check_group(context, name)
            await access.load()
            running = context.coordinator.find(name)
            await running.log.prove()
            groups.append(_described(name, running, access))
        except Refused as refused:
            groups.append(DescribedGroup(group_id=name, error_code=group_error_of(refused)))
    return DescribeGroupsResponse(groups=groups)


def _described(name: str, running: RunningGroup, access: GroupAccess) -> DescribedGroup:
    group, stored = running.group, running.log.groups.get(name)
    if (not group.members and stored is None) or access.is_hidden(group, stored):
        return DescribedGroup(group_id=name, group_state="Dead")
    return DescribedGroup(
        group_id=name,
        group_state=group.phase,
        protocol_type=group.protocol_type,
        protocol_data=group.protocol,
        members=_members(group, access.shown_members(group, stored)),
    )


def _members(group: Group, members: Iterable[Member]) -> list[DescribedMember]:
    return [
        DescribedMember(
            member_id=one.id,
            group_instance_id=one.instance or None,
            client_id=one.client,
            client_host=f"/{one.host}",
            member_metadata=dict(one.protocols).get(group.protocol, b""),
            member_assignment=one.assignment or b"",
        )
        for one in members
    ]


async def delete_groups(
    context: RequestContext, request: DeleteGroupsRequest
) -> DeleteGroupsResponse:
    """Delete the named groups, except those that have members."""
    results, access = [], GroupAccess(context)
    for name in request.groups_names:
        try:
            error = await _delete(context, name, access)
        except Refused as refused:
            error = group_error_of(refused)
        results.append(DeletedGroup(group_id=name, error_code=error))
    return DeleteGroupsResponse(results=results)


async def _delete(context: RequestContext, name: str, access: GroupAccess) -> Error:
    running = await _proven(context, name, access)
    stored = running.log.groups.get(name)
    if not access.reads_all(running.group, stored):
        note(context, "delete group", name, refused="it reads topics that this user may not read")
        is_hidden = access.is_hidden(running.group, stored)
        return Error.GROUP_ID_NOT_FOUND if is_hidden else Error.GROUP_AUTHORIZATION_FAILED
    if running.group.members:
        return Error.NON_EMPTY_GROUP
    if stored is None:
        return Error.GROUP_ID_NOT_FOUND
    await running.log.forget(name)
    context.coordinator.forget(name)
    note(context, "delete group", name)
    return Error.NONE


async def _proven(context: RequestContext, name: str, access: GroupAccess) -> RunningGroup:
    """Return the group after a proof of ownership. Raises: Refused.

    The caller must await nothing between inspecting the group and changing it.
    """
    check_group(context, name)
    await access.load()
    await context.coordinator.find(name).log.prove()
    return context.coordinator.find(name)


async def delete_offsets(
    context: RequestContext, request: OffsetDeleteRequest
) -> OffsetDeleteResponse:
    """Delete committed offsets, except in topics to which a group member subscribes."""
    name, access = request.group_id, GroupAccess(context)
    try:
        known = _vcids(await context.topics.find([topic.name for topic in request.topics]))
        running = await _proven(context, name, access)
        group, stored = running.group, running.log.groups.get(name)
        if (stored is None and not group.members) or access.is_hidden(group, stored):
            return OffsetDeleteResponse(error_code=Error.GROUP_ID_NOT_FOUND)
        if group.members and group.protocol_type != CONSUMER:
            return OffsetDeleteResponse(error_code=Error.NON_EMPTY_GROUP)
        errors = _deletion_errors(context, request, group, known)
        allowed = [key for key, error in errors.items() if not error]
        await running.log.forget(name, [known[key] for key in allowed])
    except Refused as refused:
        return OffsetDeleteResponse(error_code=group_error_of(refused))
    for topic in sorted({topic for topic, _ in allowed}):
        note(context, f"delete offsets in {topic} of group", name)
    return OffsetDeleteResponse(topics=_errors(request.topics, errors, Error.NONE))


def _deletion_errors(
    context: RequestContext,
    request: OffsetDeleteRequest,
    group: Group,
    known: Mapping[tuple[str, int], int],
) -> dict[tuple[str, int], Error]:
    errors = {}
    for topic in request.topics:
        error = topic_error(context, topic.name)
        if not error and is_subscribed(group, topic.name):
            error = Error.GROUP_SUBSCRIBED_TO_TOPIC
        for one in topic.partitions:
            key = topic.name, one.partition_index
            errors[key] = error if key in known else Error.UNKNOWN_TOPIC_OR_PARTITION
    return errors
