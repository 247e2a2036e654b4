"""Handles FindCoordinator, JoinGroup, SyncGroup, Heartbeat and LeaveGroup."""

import asyncio
from collections.abc import Callable
from functools import partial

from woodpecker.base.runtime.scheduler import Kind
from woodpecker.base.runtime.waves import in_pool
from woodpecker.kafka.api.group_access import GROUPS_AT_ONCE, all_topics, check_newcomer
from woodpecker.kafka.api.group_owners import check_owner
from woodpecker.kafka.api.login import check, check_group, is_admitted, refusal
from woodpecker.kafka.api.refusals import group_error_of
from woodpecker.kafka.api.transactions import transactions_for, txn_error_of
from woodpecker.kafka.connection.request_costs import REQUEST_US
from woodpecker.kafka.context import RequestContext
from woodpecker.kafka.group_coordinator.topic_matching import LOOKUP_WAIT_S
from woodpecker.kafka.groups.values import Beat, Join, Joined, Leave, Sync, Synced
from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.kafka.wire.groups_api import (
    Coordinator,
    FindCoordinatorRequest,
    FindCoordinatorResponse,
    HeartbeatRequest,
    HeartbeatResponse,
    JoinedMember,
    JoinGroupRequest,
    JoinGroupResponse,
    LeaveGroupRequest,
    LeaveGroupResponse,
    LeavingMember,
    LeftMember,
    SyncGroupRequest,
    SyncGroupResponse,
)
from woodpecker.streaming.core.access.permissions import Action
from woodpecker.streaming.core.groups.members import MatchedTopic

GROUP, TRANSACTION = 0, 1
# FindCoordinator waits for a moving coordinator, because some clients would pass the error on to
# their application. It looks again when the map changes, and otherwise after growing pauses, because
# thousands of waiting clients must leave the time to open the log.
MOVE_MS, LOOK_MS = 5_000.0, 250.0
# From this version of JoinGroup on, a new member first gets its id and then joins with it, so that
# a lost response leaves no ghost member.
ID_FIRST_VERSION = 4
MANY_KEYS_VERSION = 4  # of FindCoordinator
NULL_PROTOCOL_VERSION = 7  # of JoinGroup
NAMED_PROTOCOL_VERSION = 5  # of SyncGroup
MEMBERS_AT_ONCE = 64
OF_ONE_MEMBER = (Error.NONE, Error.UNKNOWN_MEMBER_ID, Error.FENCED_INSTANCE_ID)


async def find_coordinator(
    context: RequestContext, request: FindCoordinatorRequest
) -> FindCoordinatorResponse:
    """Return the broker that coordinates a group or a transactional id, or one for each of many."""
    until_ms = context.runtime.monotonic_ms() + MOVE_MS
    if context.session.version < MANY_KEYS_VERSION:
        return await _find_patiently(context, request, until_ms)

    async def find(key: str) -> Coordinator:
        key_request = FindCoordinatorRequest(key=key, key_type=request.key_type)
        found = await _find_patiently(context, key_request, until_ms)
        return Coordinator(
            key=key, node_id=found.node_id, host=found.host, port=found.port,
            error_code=found.error_code, error_message=found.error_message,
        )  # fmt: skip

    return FindCoordinatorResponse(
        coordinators=await in_pool(find, request.coordinator_keys, GROUPS_AT_ONCE)
    )


async def _find_patiently(
    context: RequestContext, request: FindCoordinatorRequest, until_ms: float
) -> FindCoordinatorResponse:
    if request.key_type not in (GROUP, TRANSACTION):
        text = f"coordinators of type {request.key_type} are not supported"
        context.warn_of("FindCoordinator", Error.INVALID_REQUEST, text)
        return FindCoordinatorResponse(error_code=Error.INVALID_REQUEST, error_message=text)
    pause_ms = 0.0
    while True:
        answer = await _find_home(context, request)
        is_missing = answer.error_code == Error.COORDINATOR_NOT_AVAILABLE
        if request.key_type == GROUP:
            context.session.lacks_coordinator = is_missing
        else:
            context.session.txn_lookup_ms = context.runtime.monotonic_ms()
        if not is_missing:
            return answer
        if (left_ms := until_ms - context.runtime.monotonic_ms()) <= 0:
            break
        pause_ms += LOOK_MS
        await context.wait_for_map(min(pause_ms, left_ms))
        await context.scheduler.turn(Kind.METADATA, REQUEST_US)
    if request.key_type == TRANSACTION:
        # franz-go would fail all buffered records at that error. This broker names itself instead,
        # and answers the next request with NOT_COORDINATOR, after which clients look again.
        return await _point_to(context, context.transactions.node)
    return answer


async def _find_home(
    context: RequestContext, request: FindCoordinatorRequest
) -> FindCoordinatorResponse:
    key, is_group = request.key, request.key_type == GROUP
    try:
        if is_group:
            check(context, Action.SEE_GROUP, key)
        else:
            await transactions_for(context, key, Action.SEE_TRANSACTIONAL_ID)
        # A transactional id has the same coordinator as a group of that name would.
        node = await context.groups.coordinator(key)
    except KafkaRefusal as error:
        code = group_error_of(error) if is_group else txn_error_of(context, key, error)
        return FindCoordinatorResponse(error_code=code, error_message=error.message)
    return await _point_to(context, node)


async def _point_to(context: RequestContext, node: str) -> FindCoordinatorResponse:
    for broker in await context.brokers.all(context.session.listener):
        # The map names a dead member for a few seconds, and franz-go gives up if it is sent there
        # twice.
        if broker.node == node and await context.brokers.answers(node):
            return FindCoordinatorResponse(
                node_id=broker.number, host=broker.host, port=broker.port
            )
    return FindCoordinatorResponse(error_code=Error.COORDINATOR_NOT_AVAILABLE)


async def join_group(context: RequestContext, request: JoinGroupRequest) -> JoinGroupResponse:
    """Join a group. The response waits until all members have joined."""
    session, instance = context.session, request.group_instance_id or ""
    rebalance_ms = request.rebalance_timeout_ms
    fresh_id = f"{instance or session.client}-{context.runtime.token()}"

    def make(call: int) -> Join:
        return Join(
            call=call,
            member=request.member_id,
            fresh_id=fresh_id,
            id_first=session.version >= ID_FIRST_VERSION,
            instance=instance,
            client=session.client,
            host=session.host,
            session_timeout_ms=request.session_timeout_ms,
            rebalance_timeout_ms=rebalance_ms if rebalance_ms >= 0 else request.session_timeout_ms,
            protocol_type=request.protocol_type,
            protocols=tuple((protocol.name, protocol.metadata) for protocol in request.protocols),
        )

    joined = await _ask(
        context,
        request.group_id,
        make,
        lambda error: Joined(error=error),
        request.member_id,
        joins=True,
    )
    no_protocol = None if session.version >= NULL_PROTOCOL_VERSION else ""
    return JoinGroupResponse(
        error_code=joined.error,
        generation_id=joined.generation,
        protocol_type=None if joined.error else request.protocol_type,
        protocol_name=no_protocol if joined.error else joined.protocol,
        leader=joined.leader,
        member_id=joined.member,
        members=[
            JoinedMember(member_id=name, group_instance_id=static or None, metadata=metadata)
            for name, static, metadata in joined.members
        ],
    )


async def _ask[Answer: (Joined, Synced, Error)](
    context: RequestContext,
    group: str,
    make: Callable[[int], Join | Sync | Leave],
    failed: Callable[[Error], Answer],
    changing: str | None = None,
    *,
    staying: str = "",
    joins: bool = False,
) -> Answer:
    """Check permissions, pass an event to the group, and return the reply or ``failed(error)``.

    ``changing`` is the member id in a request that changes the group's membership, and ``staying``
    the one in a request that shows on which connection that member sends its heartbeats.
    """
    if not group:
        return failed(Error.INVALID_GROUP_ID)
    try:
        check_group(context, group)
        if changing is not None:
            await check_newcomer(context, group, changing)
        check_owner(context, Action.USE_GROUP, group, claims=joins)
        running = context.coordinator.find(group)
        running.watch(staying, context.session.heartbeats)
        # Each kind of request has its own type of answer, which only the caller knows.
        answer: Answer = await running.ask(make)  # type: ignore[assignment]
    except KafkaRefusal as error:
        return failed(group_error_of(error))
    if isinstance(answer, Joined):
        # The member's next request may have to wait for its turn on this connection.
        running.watch(answer.member, context.session.heartbeats)
    return answer


async def sync_group(context: RequestContext, request: SyncGroupRequest) -> SyncGroupResponse:
    """Return the member's assignment once the group's leader has sent the assignments."""
    unnamed = "" if context.session.version >= NAMED_PROTOCOL_VERSION else None

    def make(call: int) -> Sync:
        return Sync(
            call=call,
            member=request.member_id,
            instance=request.group_instance_id or "",
            generation=request.generation_id,
            protocol_type=request.protocol_type or unnamed,
            protocol=request.protocol_name or unnamed,
            assignments={
                assignment.member_id: assignment.assignment for assignment in request.assignments
            },
        )

    synced = await _ask(
        context,
        request.group_id,
        make,
        lambda error: Synced(error=error),
        staying=request.member_id,
    )
    return SyncGroupResponse(
        error_code=synced.error,
        protocol_type=synced.protocol_type,
        protocol_name=synced.protocol,
        assignment=synced.assignment,
    )


def heartbeat_at_once(
    context: RequestContext, request: HeartbeatRequest
) -> HeartbeatResponse | None:
    """Answer a heartbeat that only renews a session, or return None for any other."""
    name, member, session = request.group_id, request.member_id, context.session
    if not (name and is_admitted(context)) or refusal(context, Action.USE_GROUP, name):
        return None
    try:
        check_owner(context, Action.USE_GROUP, name)
        running = context.coordinator.find(name)
    except KafkaRefusal:
        return None
    instance, generation = request.group_instance_id or "", request.generation_id
    error = running.renew(Beat(call=0, member=member, instance=instance, generation=generation))
    if error is None:
        return None
    session.was_admitted = True
    running.watch(member, session.heartbeats)
    return HeartbeatResponse(error_code=error)


async def heartbeat(context: RequestContext, request: HeartbeatRequest) -> HeartbeatResponse:
    """Keep the member's session alive. The response tells it when a rebalance is under way."""
    name, member = request.group_id, request.member_id
    topics: tuple[MatchedTopic, ...] = ()

    def make(call: int) -> Beat:
        return Beat(
            call=call,
            member=request.member_id,
            instance=request.group_instance_id or "",
            generation=request.generation_id,
            topics=topics,
        )

    # It joins the group's events before anything is awaited, so it keeps its place among them.
    context.session.free_connection()
    if not name:
        return HeartbeatResponse(error_code=Error.INVALID_GROUP_ID)
    try:
        check_group(context, name)
        check_owner(context, Action.USE_GROUP, name)
        running = context.coordinator.find(name)
        running.watch(member, context.session.heartbeats)
        error = await running.ask(make)
        watched = () if error else running.topics_watched_for(member)
        if watched and (topics := await _look_up(context, watched)):
            error = await context.coordinator.find(name).ask(make)
    except KafkaRefusal as refused:
        error = group_error_of(refused)
    assert isinstance(error, Error)
    return HeartbeatResponse(error_code=error)


async def _look_up(context: RequestContext, watched: tuple[str, ...]) -> tuple[MatchedTopic, ...]:
    """Look up the topics that the coordinator watches, if that is possible now."""
    try:
        async with asyncio.timeout(LOOKUP_WAIT_S):
            found = await context.topic_matcher.match(
                watched, "", all_topics(context), context.runtime, is_new=False
            )
    except KafkaRefusal, TimeoutError:
        return ()
    return tuple(found)


async def leave_group(context: RequestContext, request: LeaveGroupRequest) -> LeaveGroupResponse:
    """Remove one member from the group, or several that an administrator names."""
    leaving = request.members or [LeavingMember(member_id=request.member_id)]
    members = await in_pool(partial(_leave, context, request.group_id), leaving, MEMBERS_AT_ONCE)
    errors = [member.error_code for member in members]
    if request.members:
        # Clients look for a new coordinator only if the whole request has that error.
        errors = [error for error in errors if error not in OF_ONE_MEMBER]
    error = errors[0] if errors else Error.NONE
    return LeaveGroupResponse(error_code=error, members=members)


async def _leave(context: RequestContext, group: str, leaving: LeavingMember) -> LeftMember:
    def make(call: int) -> Leave:
        instance = leaving.group_instance_id or ""
        return Leave(call=call, member=leaving.member_id, instance=instance)

    return LeftMember(
        member_id=leaving.member_id,
        group_instance_id=leaving.group_instance_id,
        error_code=await _ask(context, group, make, Error, leaving.member_id),
    )
