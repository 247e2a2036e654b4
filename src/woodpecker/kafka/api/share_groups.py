"""Handles ShareGroupHeartbeat and ShareGroupDescribe, and finds share groups for other handlers."""

import asyncio
from functools import partial

from msgspec import structs

from woodpecker.base.runtime.waves import in_pool
from woodpecker.kafka.api.group_access import (
    GROUPS_AT_ONCE,
    GroupAccess,
    all_topics,
    is_readable,
    may_subscribe,
)
from woodpecker.kafka.api.group_owners import check_owner, check_queues
from woodpecker.kafka.api.login import check, note, permissions_of
from woodpecker.kafka.api.operations import group_operations
from woodpecker.kafka.api.refusals import LoggedRefusal, group_error_of
from woodpecker.kafka.backend.queues import ShareQueues
from woodpecker.kafka.context import RequestContext
from woodpecker.kafka.group_coordinator.share_coordinator import RunningShareGroup
from woodpecker.kafka.groups.consumer import JOIN, LEAVE, WAITING_HEARTBEAT_MS
from woodpecker.kafka.groups.share import ASSIGNOR, assignment_of, next_epoch
from woodpecker.kafka.groups.share_settings import HEARTBEAT_MS, SESSION_MS, number_of
from woodpecker.kafka.groups.subscriptions import by_topic
from woodpecker.kafka.groups.values import MEMBERS_MAX, Phase
from woodpecker.kafka.topics.topic_ids import topic_id
from woodpecker.kafka.topics.values import is_name
from woodpecker.kafka.wire.consumer_groups_api import (
    Assignment,
    NamedAssignment,
    NamedPartitions,
    TopicPartitions,
)
from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.kafka.wire.share_groups_api import (
    DescribedShareGroup,
    DescribedShareMember,
    ShareDescribeRequest,
    ShareDescribeResponse,
    ShareHeartbeatRequest,
    ShareHeartbeatResponse,
)
from woodpecker.streaming.core.access.permissions import Action
from woodpecker.streaming.core.groups.members import GroupMember, MatchedTopic
from woodpecker.streaming.core.groups.share import CreateShareGroup, room_problem
from woodpecker.streaming.core.queues.records import NAME_MAX_BYTES

SUBSCRIBED_MAX_COUNT = 10_000
ID_MAX_CHARS = 1000
# A heartbeat waits only this long for a lookup of its topics, and for their queues.
WAIT_MS = 1_000
# After these, the group goes on with the queues that it has, and the next heartbeat tries again.
_PASSING = (
    Error.LEADER_NOT_AVAILABLE,
    Error.REQUEST_TIMED_OUT,
    Error.UNKNOWN_TOPIC_OR_PARTITION,
)


async def queues_for(context: RequestContext, name: str, action: Action) -> ShareQueues:
    """Return the queues of share groups if the client may do this to one. Raises: KafkaRefusal."""
    if not 0 < len(name.encode()) <= NAME_MAX_BYTES:
        text = f"the id of a share group takes 1 to {NAME_MAX_BYTES} bytes"
        raise LoggedRefusal(Error.INVALID_REQUEST, text)
    check(context, action, name)
    return context.queues


async def find(context: RequestContext, name: str, action: Action) -> RunningShareGroup:
    """Return the group, which may not be created yet, if it is coordinated here. Raises: KafkaRefusal."""
    queues = await queues_for(context, name, action)
    log = context.groups.log_of(name)
    context.share_states.expire(context.runtime.monotonic_ms())
    state, defaults = context.share_states.of(log, name), context.settings.share_defaults
    return RunningShareGroup(name, log, state, queues, context.runtime, defaults)


async def proven(
    context: RequestContext, name: str, access: GroupAccess, action: Action
) -> RunningShareGroup:
    """Return the group after a proof of ownership. Raises: KafkaRefusal."""
    await queues_for(context, name, action)
    await access.load()
    await context.groups.log_of(name).prove()
    return await find(context, name, action)


async def create(context: RequestContext, group: RunningShareGroup, *, has_topics: bool) -> None:
    """Create the group unless it exists. Raises: KafkaRefusal: also if it is a consumer group."""
    if group.stored.is_created:
        return
    # Await nothing between this check and the write, or a consumer could join in between.
    other = context.coordinator.find(group.name)
    if group.name in other.log.groups or not other.is_idle:
        await other.log.prove()
        text = (
            f"{group.name!r} is a consumer group, so it cannot be a share group: choose another "
            "group.id, or run `woodpecker group delete`"
        )
        raise LoggedRefusal(Error.GROUP_ID_NOT_FOUND, text)
    if problem := room_problem(group.log.share_groups, group.name, has_topics=has_topics):
        raise LoggedRefusal(Error.INVALID_REQUEST, problem)
    check_owner(context, Action.USE_GROUP, group.name, claims=True)
    await group.log.record_shares([CreateShareGroup(group=group.name)])


def state_of(group: RunningShareGroup) -> Phase:
    """Return the group's state by the name that Kafka's tools show."""
    return Phase.STABLE if group.state.members else Phase.EMPTY


# ------------------------------------------------------------------------------------ heartbeats


async def heartbeat(
    context: RequestContext, request: ShareHeartbeatRequest
) -> ShareHeartbeatResponse:
    """Let a member join, leave or continue, and tell it its partitions."""
    try:
        return await _heartbeat(context, request)
    except LoggedRefusal as rejected:
        context.warn_of(
            f"share group {request.group_id[:300]!r}", rejected.reason, rejected.message
        )
        return ShareHeartbeatResponse(error_code=rejected.reason, error_message=rejected.message)
    except KafkaRefusal as refused:
        error = group_error_of(refused)
        return ShareHeartbeatResponse(error_code=error, error_message=refused.message)


async def _heartbeat(
    context: RequestContext, request: ShareHeartbeatRequest
) -> ShareHeartbeatResponse:
    """Raises: KafkaRefusal."""
    group = await find(context, request.group_id, Action.USE_GROUP)
    if problem := _problem(request):
        raise LoggedRefusal(Error.INVALID_REQUEST, problem)
    group.log.check_ownership()
    state, key = group.state, request.member_id
    if key not in state.members:
        await _check_newcomer(context, group)
    if group.stored.is_created:
        check_owner(context, Action.USE_GROUP, group.name)
    if request.member_epoch == LEAVE:
        state.remove(key)
        return ShareHeartbeatResponse(member_id=key, member_epoch=LEAVE)
    member = await _updated(context, request, state.members.get(key))
    if added := [name for name, _, _ in member.topics if name not in group.stored.topics]:
        await _check_added(context, group, added)
    await create(context, group, has_topics=bool(member.topics))
    # Another user may have created it during the waits.
    check_owner(context, Action.USE_GROUP, group.name, claims=True)
    _admit(context, group, member)
    is_ready = await _open_queues(group, member)
    assigned = assignment_of(member.topics, group.stored)
    epoch = next_epoch(member, request.member_epoch, assigned)
    if key in state.members:
        state.members[key] = structs.replace(member, epoch=epoch, assigned=assigned)
    interval_ms = number_of(group.settings, HEARTBEAT_MS)
    response = ShareHeartbeatResponse(
        member_id=key,
        member_epoch=epoch,
        heartbeat_interval_ms=interval_ms if is_ready else min(interval_ms, WAITING_HEARTBEAT_MS),
    )
    if epoch != request.member_epoch or request.subscribed_topic_names is not None:
        topics = [
            TopicPartitions(topic_id=topic_id(context.brokers.cluster_id, vcid), partitions=indexes)
            for vcid, indexes in by_topic(assigned).items()
        ]
        response.assignment = Assignment(topic_partitions=topics)
    return response


async def _check_added(context: RequestContext, group: RunningShareGroup, names: list[str]) -> None:
    """Keep a group from taking over the queues that another user has under its name."""
    if not permissions_of(context).is_unlimited:
        topics = await context.topics.find(names)
        await check_queues(context, Action.USE_SUBSCRIPTION, group.name, topics)


def _problem(request: ShareHeartbeatRequest) -> str:
    names, epoch = request.subscribed_topic_names, request.member_epoch
    problems = {
        f"a member id has 1 to {ID_MAX_CHARS} characters": not (
            0 < len(request.member_id) <= ID_MAX_CHARS
        ),
        f"{epoch} is not a member epoch": epoch < LEAVE,
        "a joining member must send a subscription": epoch == JOIN and names is None,
        f"a member may subscribe to at most {SUBSCRIBED_MAX_COUNT} topics": len(names or ())
        > SUBSCRIBED_MAX_COUNT,
    }
    return next((text for text, is_true in problems.items() if is_true), "")


async def _check_newcomer(context: RequestContext, group: RunningShareGroup) -> None:
    """Keep a client out of a running group that is hidden from it. Raises: KafkaRefusal."""
    access = GroupAccess(context)
    if group.state.members and not access.is_unlimited:
        # The first member decides the usual case, without a pass over all of them.
        members = group.state.members.values()
        if any(is_readable(context, name) for member in members for name in member.names):
            return
        await access.load()
        if access.is_hidden(*group.as_consumers()):
            text = "its members read only topics that this user may not read: use another group.id"
            note(context, "use group", group.name, refused=text)
            raise KafkaRefusal(Error.TOPIC_AUTHORIZATION_FAILED, text)


async def _updated(
    context: RequestContext, request: ShareHeartbeatRequest, known: GroupMember | None
) -> GroupMember:
    """Return the member with its subscription and the topics that it should read now."""
    named, session = request.subscribed_topic_names, context.session
    if known is None and named is None:
        raise KafkaRefusal(Error.UNKNOWN_MEMBER_ID, "the coordinator does not know this member")
    member = known or GroupMember(
        id=request.member_id, client=session.client, host=session.host, rack=request.rack_id or ""
    )
    names = member.names if named is None else tuple(sorted(set(filter(is_name, named))))
    is_new = names != member.names
    found: list[MatchedTopic] = list(member.topics)
    try:
        async with asyncio.timeout(None if is_new else WAIT_MS / 1000):
            found[:] = await context.topic_matcher.match(
                names, "", all_topics(context), context.runtime, is_new=is_new
            )
    except KafkaRefusal, TimeoutError:
        # A member that has its topics goes on while the store is unreachable.
        if is_new:
            raise
    topics = tuple(topic for topic in found if may_subscribe(context, topic[0], names))
    return structs.replace(member, names=names, topics=topics)


def _admit(context: RequestContext, group: RunningShareGroup, member: GroupMember) -> None:
    state = group.state
    if member.id not in state.members and len(state.members) >= MEMBERS_MAX:
        raise LoggedRefusal(
            Error.GROUP_MAX_SIZE_REACHED, f"a group may have at most {MEMBERS_MAX} members"
        )
    if not state.members:
        # Queues are most likely to have been deleted while nobody was using them.
        state.openings.clear()
    state.members[member.id], state.has_had_members = member, True
    state.renew(member.id, context.runtime.monotonic_ms(), number_of(group.settings, SESSION_MS))
    state.held_until[member.id] = partial(
        context.session.heartbeats.held_until_ms, group.name, member.id
    )


async def _open_queues(group: RunningShareGroup, member: GroupMember) -> bool:
    """Return whether all the member's partitions have their queue. Raises: KafkaRefusal."""
    try:
        return await group.open_queues(member.topics, WAIT_MS)
    except KafkaRefusal as refused:
        if refused.reason in _PASSING:
            return False
        if refused.reason is Error.NOT_LEADER_OR_FOLLOWER:
            raise
        group.state.remove(member.id)
        raise LoggedRefusal(Error.INVALID_REQUEST, refused.message) from None


# ------------------------------------------------------------------------------------ describing


async def describe(context: RequestContext, request: ShareDescribeRequest) -> ShareDescribeResponse:
    """Describe share groups and their members."""
    access = GroupAccess(context)

    async def describe_one(name: str) -> DescribedShareGroup:
        try:
            group = await _described(context, name, access)
            if request.include_authorized_operations:
                group.authorized_operations = group_operations(context, name)
        except KafkaRefusal as refused:
            error, text = group_error_of(refused), refused.message
            return DescribedShareGroup(group_id=name, error_code=error, error_message=text)
        return group

    return ShareDescribeResponse(
        groups=await in_pool(describe_one, request.group_ids, GROUPS_AT_ONCE)
    )


def check_exists(group: RunningShareGroup, access: GroupAccess) -> None:
    """Raise KafkaRefusal (GROUP_ID_NOT_FOUND) if the group is missing or hidden from the client."""
    if not group.stored.is_created or access.is_hidden(*group.as_consumers()):
        raise KafkaRefusal(Error.GROUP_ID_NOT_FOUND, f"there is no share group {group.name!r}")


async def _described(
    context: RequestContext, name: str, access: GroupAccess
) -> DescribedShareGroup:
    """Raises: KafkaRefusal."""
    group = await proven(context, name, access, Action.SEE_GROUP)
    check_exists(group, access)
    access.check_sees_topics(group.as_consumers()[0])
    members = group.state.members
    epoch = max((member.epoch for member in members.values()), default=0)
    return DescribedShareGroup(
        group_id=name,
        group_state=state_of(group),
        group_epoch=epoch,
        assignment_epoch=epoch,
        assignor_name=ASSIGNOR,
        members=[
            _member(context, members[member.id])
            for member in access.shown_members(*group.as_consumers())
        ],
    )


def _member(context: RequestContext, member: GroupMember) -> DescribedShareMember:
    cluster, assigned = context.brokers.cluster_id, by_topic(member.assigned)
    topics = [
        NamedPartitions(
            topic_id=topic_id(cluster, vcid), topic_name=name, partitions=assigned[vcid]
        )
        for name, vcid, _ in member.topics
        if vcid in assigned
    ]
    return DescribedShareMember(
        member_id=member.id,
        rack_id=member.rack or None,
        member_epoch=member.epoch,
        client_id=member.client,
        client_host=f"/{member.host}",
        subscribed_topic_names=member.names,
        assignment=NamedAssignment(topic_partitions=topics),
    )
