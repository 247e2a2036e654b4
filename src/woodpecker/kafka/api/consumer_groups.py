"""Handles ConsumerGroupHeartbeat and ConsumerGroupDescribe, the consumer protocol of KIP-848."""

import asyncio
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any

from woodpecker.base.runtime.waves import in_pool
from woodpecker.kafka.api.group_access import (
    GROUPS_AT_ONCE,
    GroupAccess,
    all_topics,
    check_newcomer,
    may_subscribe,
)
from woodpecker.kafka.api.group_admin import proven_group
from woodpecker.kafka.api.group_owners import check_owner
from woodpecker.kafka.api.login import check_group
from woodpecker.kafka.api.operations import group_operations
from woodpecker.kafka.api.refusals import LoggedRefusal, group_error_of
from woodpecker.kafka.context import RequestContext
from woodpecker.kafka.group_coordinator.coordinator import IS_SHARE_GROUP
from woodpecker.kafka.group_coordinator.topic_matching import LOOKUP_WAIT_S, matcher
from woodpecker.kafka.groups.assignors import ASSIGNORS, assignor_of
from woodpecker.kafka.groups.consumer import JOIN, Answer, Consumers, Heartbeat, state_of
from woodpecker.kafka.groups.locality import LeaderZones
from woodpecker.kafka.groups.subscriptions import by_topic
from woodpecker.kafka.groups.values import MEMBERS_MAX
from woodpecker.kafka.topics.topic_ids import topic_id, vcid_in
from woodpecker.kafka.topics.values import is_name
from woodpecker.kafka.wire.consumer_groups_api import (
    Assignment,
    ConsumerDescribeRequest,
    ConsumerDescribeResponse,
    ConsumerHeartbeatRequest,
    ConsumerHeartbeatResponse,
    DescribedConsumer,
    DescribedConsumerGroup,
    NamedAssignment,
    NamedPartitions,
    TopicPartitions,
)
from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.streaming.core.access.permissions import Action
from woodpecker.streaming.core.groups.members import AWAY, GroupMember, MatchedTopic, Partition

SUBSCRIBED_MAX_COUNT = 10_000
# Together these fit into every record of a member.
IDS_MAX_BYTES, PATTERN_MAX_BYTES = 5 << 10, 10 << 10
# Clients treat these errors as fatal, so the operator finds them in the log too.
_EXPLANATIONS = {
    Error.GROUP_MAX_SIZE_REACHED: f"a group may have at most {MEMBERS_MAX} members",
    Error.UNRELEASED_INSTANCE_ID: "a running member has the same group.instance.id: stop it, "
    "or wait until its session has ended",
    Error.GROUP_ID_NOT_FOUND: "the group has members with group.protocol=classic: stop them all "
    "before the first one starts with group.protocol=consumer",
}
# Clients recover from these by themselves, so they are not logged.
_REJOIN = {
    Error.UNKNOWN_MEMBER_ID: "the group does not have this member: join again",
    Error.FENCED_MEMBER_EPOCH: "the member's epoch is not current: join again",
}


# ------------------------------------------------------------------------------------ heartbeats


async def heartbeat(
    context: RequestContext, request: ConsumerHeartbeatRequest
) -> ConsumerHeartbeatResponse:
    """Let a member join, leave or continue, and tell it its partitions."""
    try:
        return await _heartbeat(context, request)
    except LoggedRefusal as rejected:
        context.warn_of(f"group {request.group_id!r}", rejected.reason, rejected.message)
        return ConsumerHeartbeatResponse(error_code=rejected.reason, error_message=rejected.message)
    except KafkaRefusal as refused:
        error = group_error_of(refused)
        return ConsumerHeartbeatResponse(error_code=error, error_message=refused.message)


async def _heartbeat(
    context: RequestContext, request: ConsumerHeartbeatRequest
) -> ConsumerHeartbeatResponse:
    """Raises: KafkaRefusal."""
    name, cluster = request.group_id, context.brokers.cluster_id
    _validate(context, request)
    check_group(context, name)
    # From version 1 on, clients choose their ids.
    member = request.member_id or context.runtime.token()
    await check_newcomer(context, name, member)
    if context.coordinator.find(name).is_share_group:
        raise LoggedRefusal(Error.GROUP_ID_NOT_FOUND, IS_SHARE_GROUP)
    settings = _settings(context, request)
    topics, zones = await _topics(context, request, settings)
    owned = None
    if request.topic_partitions is not None:
        owned = frozenset(
            (vcid_in(cluster, topic.topic_id), index)
            for topic in request.topic_partitions
            for index in topic.partitions
        )

    def make(call: int) -> Heartbeat:
        return Heartbeat(
            call=call,
            member=member,
            epoch=request.member_epoch,
            instance=request.instance_id or "",
            settings=settings,
            topics=topics,
            zones=zones,
            owned=owned,
        )

    check_owner(context, Action.USE_GROUP, name, claims=request.member_epoch == JOIN)
    running = context.coordinator.find(name)
    answer = await running.ask(make)
    running.watch(member, context.session.heartbeats)
    assert isinstance(answer, Answer)
    if answer.error in _EXPLANATIONS:
        raise LoggedRefusal(answer.error, _EXPLANATIONS[answer.error])
    assignment = [
        TopicPartitions(topic_id=topic_id(cluster, vcid), partitions=indexes)
        for vcid, indexes in by_topic(answer.assigned or ()).items()
    ]
    return ConsumerHeartbeatResponse(
        error_code=answer.error,
        error_message=_REJOIN.get(answer.error),
        member_id=None if answer.error else member,
        member_epoch=answer.epoch,
        heartbeat_interval_ms=answer.interval_ms,
        assignment=None if answer.assigned is None else Assignment(topic_partitions=assignment),
    )


def _validate(context: RequestContext, request: ConsumerHeartbeatRequest) -> None:
    """Raise LoggedRefusal if the request can never succeed."""
    if problem := _problem(context, request):
        raise LoggedRefusal(Error.INVALID_REQUEST, problem)
    if request.server_assignor is not None and request.server_assignor not in ASSIGNORS:
        text = f"there is no assignor {request.server_assignor[:100]!r}: use uniform or range"
        raise LoggedRefusal(Error.UNSUPPORTED_ASSIGNOR, text)
    if request.subscribed_topic_regex:
        try:
            matcher(request.subscribed_topic_regex)
        except KafkaRefusal as refused:
            raise LoggedRefusal(refused.reason, refused.message) from None


def _problem(context: RequestContext, request: ConsumerHeartbeatRequest) -> str:
    is_joining, names = request.member_epoch == JOIN, request.subscribed_topic_names
    pattern = request.subscribed_topic_regex
    ids = (request.group_id, request.member_id, request.instance_id, request.rack_id)
    ids_bytes = len("".join(filter(None, (*ids, context.session.client))).encode())
    problems = {
        "the group id is empty": not request.group_id,
        "the member id is empty": not request.member_id and not is_joining,
        "the instance id is empty": request.instance_id == "",
        f"{request.member_epoch} is not a member epoch": request.member_epoch < AWAY,
        "a joining member must send a rebalance timeout": is_joining
        and request.rebalance_timeout_ms < 0,
        "a joining member must send a subscription": is_joining
        and names is None
        and pattern is None,
        "a joining member must not own partitions": is_joining and bool(request.topic_partitions),
        f"a member may subscribe to at most {SUBSCRIBED_MAX_COUNT} topics": len(names or ())
        > SUBSCRIBED_MAX_COUNT,
        f"a member's ids may take at most {IDS_MAX_BYTES} bytes together": ids_bytes
        > IDS_MAX_BYTES,
        f"a pattern may take at most {PATTERN_MAX_BYTES} bytes": len((pattern or "").encode())
        > PATTERN_MAX_BYTES,
    }
    return next((text for text, is_true in problems.items() if is_true), "")


def _settings(context: RequestContext, request: ConsumerHeartbeatRequest) -> dict[str, Any]:
    """Return what the request says about its member, by the names of ``GroupMember``'s fields."""
    names, timeout_ms = request.subscribed_topic_names, request.rebalance_timeout_ms
    given: dict[str, Any] = {
        "rebalance_timeout_ms": None if timeout_ms < 0 else timeout_ms,
        "assignor": request.server_assignor,
        "pattern": request.subscribed_topic_regex,
        "names": None if names is None else tuple(sorted(set(filter(is_name, names)))),
    }
    if request.member_epoch == JOIN:
        session = context.session
        given |= {"client": session.client, "host": session.host, "rack": request.rack_id}
    return {name: value for name, value in given.items() if value is not None}


async def _topics(
    context: RequestContext, request: ConsumerHeartbeatRequest, settings: Mapping[str, Any]
) -> tuple[tuple[MatchedTopic, ...] | None, LeaderZones]:
    """Return the topics that the member should read, or None to keep them, and where they are led.

    Raises: KafkaRefusal.
    """
    running = context.coordinator.find(request.group_id)
    known = running.consumers.members.get(request.member_id)
    if request.member_epoch == JOIN:
        known = GroupMember(id="")
    elif known is None or request.member_epoch < JOIN:
        return None, {}
    names, pattern = settings.get("names", known.names), settings.get("pattern", known.pattern)
    is_new = (names, pattern) != (known.names, known.pattern)
    match = partial(
        context.topic_matcher.match, names, pattern, all_topics(context), context.runtime
    )
    try:
        async with asyncio.timeout(None if is_new else LOOKUP_WAIT_S):
            found = await match(is_new=is_new)
            # A member with another subscription may have had a newer lookup [C654].
            expected = running.consumers.expected.get(known.id)
            if expected is not None and expected != tuple(found):
                found = await match(is_new=True)
    except KafkaRefusal, TimeoutError:
        if is_new:
            raise
        return None, {}  # the group goes on while the store is unreachable
    topics = tuple(topic for topic in found if may_subscribe(context, topic[0], names))
    if not request.rack_id and not running.has_racks:
        return topics, {}
    zones = await _leader_zones(context, names, pattern)
    return topics, {vcid: zones[vcid] for _, vcid, _ in topics if vcid in zones}


async def _leader_zones(
    context: RequestContext, names: tuple[str, ...], pattern: str
) -> LeaderZones:
    """Return where a subscription's topics are led, unless that would delay the heartbeat."""

    async def zones_of_nodes() -> dict[str, str]:
        brokers = await context.brokers.all(context.session.listener)
        return {broker.node: broker.zone for broker in brokers if broker.zone}

    try:
        async with asyncio.timeout(LOOKUP_WAIT_S):
            return await context.topic_matcher.leader_zones(names, pattern, zones_of_nodes)
    except TimeoutError:
        return {}


# ------------------------------------------------------------------------------------ describing


async def describe(
    context: RequestContext, request: ConsumerDescribeRequest
) -> ConsumerDescribeResponse:
    """Describe groups. A classic one is not found, after which tools send DescribeGroups."""
    access = GroupAccess(context)

    async def describe_one(name: str) -> DescribedConsumerGroup:
        try:
            group = await _described(context, name, access)
            if request.include_authorized_operations:
                group.authorized_operations = group_operations(context, name)
        except KafkaRefusal as refused:
            error, text = group_error_of(refused), refused.message
            return DescribedConsumerGroup(group_id=name, error_code=error, error_message=text)
        return group

    return ConsumerDescribeResponse(
        groups=await in_pool(describe_one, request.group_ids, GROUPS_AT_ONCE)
    )


async def _described(
    context: RequestContext, name: str, access: GroupAccess
) -> DescribedConsumerGroup:
    """Raises: KafkaRefusal."""
    running = await proven_group(context, name, access, Action.SEE_GROUP)
    group, stored = running.consumers, running.log.groups.get(name)
    if not running.uses_consumer_protocol or access.is_hidden(running.group, stored):
        text = f"there is no group {name[:300]!r} with group.protocol=consumer"
        raise KafkaRefusal(Error.GROUP_ID_NOT_FOUND, text)
    access.check_sees_topics(running.group)
    shown = access.shown_members(running.group, stored)
    return DescribedConsumerGroup(
        group_id=name,
        group_state=state_of(group),
        group_epoch=group.epoch,
        assignment_epoch=group.epoch,
        assignor_name=assignor_of(group.members.values()),
        members=[_consumer(context, group, group.members[member.id]) for member in shown],
    )


def _consumer(context: RequestContext, group: Consumers, member: GroupMember) -> DescribedConsumer:
    cluster, names = context.brokers.cluster_id, {vcid: name for name, vcid, _ in member.topics}

    def named(partitions: Sequence[Partition]) -> NamedAssignment:
        return NamedAssignment(
            topic_partitions=[
                NamedPartitions(
                    topic_id=topic_id(cluster, vcid), topic_name=names[vcid], partitions=indexes
                )
                for vcid, indexes in by_topic(partitions).items()
                if vcid in names
            ]
        )

    return DescribedConsumer(
        member_id=member.id,
        instance_id=member.instance or None,
        rack_id=member.rack or None,
        member_epoch=member.epoch,
        client_id=member.client,
        client_host=f"/{member.host}",
        subscribed_topic_names=member.names,
        subscribed_topic_regex=member.pattern or None,
        assignment=named(member.assigned),
        target_assignment=named(group.target[member.id]),
    )
