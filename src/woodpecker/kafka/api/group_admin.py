"""Handles the requests that list, describe and delete groups and their offsets."""

from collections.abc import Iterable, Iterator, Mapping

from woodpecker.base.runtime.waves import in_pool
from woodpecker.kafka.api import share_admin
from woodpecker.kafka.api.commits import all_vcids, topic_errors
from woodpecker.kafka.api.group_access import GROUPS_AT_ONCE, GroupAccess, topic_error
from woodpecker.kafka.api.group_owners import check_owner
from woodpecker.kafka.api.login import check, note, permissions_of, refusal
from woodpecker.kafka.api.operations import group_operations
from woodpecker.kafka.api.refusals import group_error_of
from woodpecker.kafka.backend.groups import LedGroupLog
from woodpecker.kafka.context import RequestContext
from woodpecker.kafka.group_coordinator.coordinator import RunningGroup
from woodpecker.kafka.groups.consumer import state_of
from woodpecker.kafka.groups.share import SHARE, as_consumers
from woodpecker.kafka.groups.subscriptions import CONSUMER, is_subscribed
from woodpecker.kafka.groups.values import LiveGroup, LiveMember, Phase
from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.kafka.wire.groups_api import (
    DeletedGroup,
    DeleteGroupsRequest,
    DeleteGroupsResponse,
    DescribedGroup,
    DescribedMember,
    DescribeGroupsRequest,
    DescribeGroupsResponse,
    ListedGroup,
    ListGroupsRequest,
    ListGroupsResponse,
    OffsetDeleteRequest,
    OffsetDeleteResponse,
)
from woodpecker.streaming.core.access.permissions import Action
from woodpecker.streaming.core.groups.records import Group

CLASSIC, DEAD = "classic", "Dead"
NOT_FOUND_VERSION = 6  # from which DescribeGroups reports a missing group as an error


async def list_groups(context: RequestContext, request: ListGroupsRequest) -> ListGroupsResponse:
    """List the groups that this broker coordinates. Clients ask every broker."""
    groups, permissions = [], permissions_of(context)
    # As in Kafka, an ACL to describe the cluster lists all groups.
    lists_all = permissions.has_only_acls and permissions.allow(Action.DESCRIBE_CLUSTER)
    access = GroupAccess(context)
    try:
        await access.load()
        before = _local_groups(context, access)
        await context.groups.wait_for_coordinators()
    except KafkaRefusal as refused:
        return ListGroupsResponse(error_code=group_error_of(refused), groups=[])
    states = {state.strip().lower() for state in request.states_filter}
    types = {kind.strip().lower() for kind in request.types_filter}
    for group in (before | _local_groups(context, access)).values():
        is_wanted = not states or group.group_state.lower() in states
        is_wanted = is_wanted and (not types or group.group_type in types)
        if is_wanted and (lists_all or refusal(context, Action.SEE_GROUP, group.group_id) is None):
            groups.append(group)
    return ListGroupsResponse(groups=groups)


def _local_groups(context: RequestContext, access: GroupAccess) -> dict[str, ListedGroup]:
    groups = (*_consumer_groups(context, access), *_share_groups(context, access))
    return {group.group_id: group for group in groups}


def _consumer_groups(context: RequestContext, access: GroupAccess) -> Iterator[ListedGroup]:
    for name, running, home in context.coordinator.all():
        known, group = home.groups.get(name), LiveGroup() if running is None else running.group
        if (known is not None or group.members) and not access.is_hidden(group, known):
            yield _listed(name, running, home)


def _share_groups(context: RequestContext, access: GroupAccess) -> Iterator[ListedGroup]:
    for log in context.coordinator.logs():
        for name, stored in sorted(log.share_groups.items()):
            state = context.share_states.of(log, name)
            state.expire(context.runtime.monotonic_ms())
            group, known = as_consumers(state.members, [t.vcid for t in stored.topics.values()])
            if stored.is_created and not access.is_hidden(group, known):
                yield ListedGroup(
                    group_id=name, protocol_type=SHARE, group_state=group.phase, group_type=SHARE
                )


def _listed(name: str, running: RunningGroup | None, home: LedGroupLog) -> ListedGroup:
    """Describe a group in a few words. One that is not running has no members."""
    if name in home.consumer_groups if running is None else running.uses_consumer_protocol:
        state = Phase.EMPTY if running is None else state_of(running.consumers)
        return ListedGroup(
            group_id=name, protocol_type=CONSUMER, group_state=state, group_type=CONSUMER
        )
    known, group = home.groups.get(name), LiveGroup() if running is None else running.group
    kind = _protocol_type(group, known)
    return ListedGroup(
        group_id=name, protocol_type=kind, group_state=group.phase, group_type=CLASSIC
    )


def _protocol_type(group: LiveGroup, stored: Group | None) -> str:
    """A mirror can store a type that the running group does not know."""
    if group.protocol_type or stored is None or stored.generation is None:
        return group.protocol_type
    return stored.generation.protocol_type


async def describe_groups(
    context: RequestContext, request: DescribeGroupsRequest
) -> DescribeGroupsResponse:
    """Describe groups. A missing group is Dead, as in Kafka, and so is a hidden one."""
    access, version = GroupAccess(context), context.session.version

    async def describe(name: str) -> DescribedGroup:
        try:
            check(context, Action.SEE_GROUP, name)
            await access.load()
            running = context.coordinator.find(name)
            await running.log.prove()
            group = _described(name, running, access)
            if group.group_state == DEAD and version >= NOT_FOUND_VERSION:
                group.error_code = Error.GROUP_ID_NOT_FOUND
                group.error_message = f"Group {name[:300]} not found."
                return group
            if request.include_authorized_operations:
                group.authorized_operations = group_operations(context, name)
        except KafkaRefusal as refused:
            return DescribedGroup(group_id=name, error_code=group_error_of(refused))
        return group

    return DescribeGroupsResponse(groups=await in_pool(describe, request.groups, GROUPS_AT_ONCE))


def _described(name: str, running: RunningGroup, access: GroupAccess) -> DescribedGroup:
    group, stored = running.group, running.log.groups.get(name)
    if (not group.members and stored is None) or access.is_hidden(group, stored):
        return DescribedGroup(group_id=name, group_state=DEAD)
    return DescribedGroup(
        group_id=name,
        group_state=group.phase,
        protocol_type=_protocol_type(group, stored),
        protocol_data=group.protocol,
        members=_members(group, access.shown_members(group, stored)),
    )


def _members(group: LiveGroup, members: Iterable[LiveMember]) -> list[DescribedMember]:
    return [
        DescribedMember(
            member_id=member.id,
            group_instance_id=member.instance or None,
            client_id=member.client,
            client_host=f"/{member.host}",
            member_metadata=dict(member.protocols).get(group.protocol, b""),
            member_assignment=member.assignment or b"",
        )
        for member in members
    ]


async def delete_groups(
    context: RequestContext, request: DeleteGroupsRequest
) -> DeleteGroupsResponse:
    """Delete the named groups, except those that have members."""
    names, access = request.groups_names, GroupAccess(context)

    async def delete(name: str) -> DeletedGroup:
        try:
            error = await _delete(context, name, access)
        except KafkaRefusal as refused:
            error = group_error_of(refused)
        return DeletedGroup(group_id=name, error_code=error)

    # A group that is named twice may be reported as missing only once its deletion is durable.
    at_once = GROUPS_AT_ONCE if len(set(names)) == len(names) else 1
    return DeleteGroupsResponse(results=await in_pool(delete, names, at_once))


async def _delete(context: RequestContext, name: str, access: GroupAccess) -> Error:
    running = await proven_group(context, name, access, Action.DELETE_GROUP)
    if running.is_share_group:
        await share_admin.delete_group(context, name, access)
        return Error.NONE
    stored = running.log.groups.get(name)
    if not access.reads_all(running.group, stored):
        note(context, "delete group", name, refused="it reads topics that this user may not read")
        is_hidden = access.is_hidden(running.group, stored)
        return Error.GROUP_ID_NOT_FOUND if is_hidden else Error.GROUP_AUTHORIZATION_FAILED
    if stored is not None or running.group.members:
        check_owner(context, Action.DELETE_GROUP, name)
    if running.group.members:
        return Error.NON_EMPTY_GROUP
    if stored is None:
        return Error.GROUP_ID_NOT_FOUND
    await running.log.forget(name)
    context.coordinator.forget(name)
    note(context, "delete group", name)
    return Error.NONE


async def proven_group(
    context: RequestContext, name: str, access: GroupAccess, action: Action
) -> RunningGroup:
    """Return the group after a proof of ownership. Raises: KafkaRefusal.

    The caller must await nothing between inspecting the group and changing it.
    """
    check(context, action, name)
    await access.load()
    await context.coordinator.find(name).log.prove()
    return context.coordinator.find(name)


async def delete_offsets(
    context: RequestContext, request: OffsetDeleteRequest
) -> OffsetDeleteResponse:
    """Delete committed offsets, except in topics to which a group member subscribes."""
    name, access = request.group_id, GroupAccess(context)
    try:
        known = all_vcids(await context.topics.find([topic.name for topic in request.topics]))
        running = await proven_group(context, name, access, Action.DELETE_GROUP)
        group, stored = running.group, running.log.groups.get(name)
        if (stored is None and not group.members) or access.is_hidden(group, stored):
            return OffsetDeleteResponse(error_code=Error.GROUP_ID_NOT_FOUND)
        check_owner(context, Action.DELETE_GROUP, name, [topic.name for topic in request.topics])
        if group.members and group.protocol_type != CONSUMER:
            return OffsetDeleteResponse(error_code=Error.NON_EMPTY_GROUP)
        errors = _deletion_errors(context, request, group, known)
        allowed = [key for key, error in errors.items() if not error]
        await running.log.forget(name, [known[key] for key in allowed])
    except KafkaRefusal as refused:
        return OffsetDeleteResponse(error_code=group_error_of(refused))
    for topic in sorted({topic for topic, _ in allowed}):
        note(context, f"delete offsets in {topic} of group", name)
    return OffsetDeleteResponse(topics=topic_errors(request.topics, errors, Error.NONE))


def _deletion_errors(
    context: RequestContext,
    request: OffsetDeleteRequest,
    group: LiveGroup,
    known: Mapping[tuple[str, int], int],
) -> dict[tuple[str, int], Error]:
    errors = {}
    for topic in request.topics:
        error = topic_error(context, topic.name)
        if not error and is_subscribed(group, topic.name):
            error = Error.GROUP_SUBSCRIBED_TO_TOPIC
        for partition in topic.partitions:
            key = topic.name, partition.partition_index
            is_final = key in known or error is Error.TOPIC_AUTHORIZATION_FAILED
            errors[key] = error if is_final else Error.UNKNOWN_TOPIC_OR_PARTITION
    return errors
