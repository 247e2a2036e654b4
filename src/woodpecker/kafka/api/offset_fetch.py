"""Handles OffsetFetch."""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import replace

from woodpecker.base.runtime.retry import Backoff
from woodpecker.base.runtime.waves import in_waves
from woodpecker.kafka.api.group_access import GROUPS_AT_ONCE, all_topics, sees_offsets, topic_error
from woodpecker.kafka.api.login import check, permissions_of
from woodpecker.kafka.api.refusals import group_error_of
from woodpecker.kafka.api.topics_by_id import visible_topics
from woodpecker.kafka.context import RequestContext
from woodpecker.kafka.topics.topic_ids import topic_id
from woodpecker.kafka.topics.values import Topic
from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.kafka.wire.groups_api import (
    FetchedGroup,
    FetchedOffset,
    FetchedOffsets,
    OffsetFetchGroup,
    OffsetFetchRequest,
    OffsetFetchResponse,
)
from woodpecker.streaming.core.access.permissions import Action
from woodpecker.streaming.core.channels.leader_epochs import committed_epoch
from woodpecker.streaming.core.groups.records import Committed

MANY_GROUPS_VERSION, TOPIC_ID_VERSION = 8, 10
PATIENCE_MS = 50_000.0  # librdkafka waits 60 s for a response
PASSING = (Error.NOT_LEADER_OR_FOLLOWER, Error.LEADER_NOT_AVAILABLE, Error.REQUEST_TIMED_OUT)

_Offsets = Mapping[int, Committed | None]  # by vcid; None while a transaction may change it
_Read = Callable[[str], Awaitable[_Offsets]]


async def fetch(context: RequestContext, request: OffsetFetchRequest) -> OffsetFetchResponse:
    """Handle OffsetFetch. A request without topics gets all offsets of the group.

    A partition without a commit has offset -1 and no error. Any broker responds, and it keeps
    retrying while the coordinator moves or the store is unreachable. After an error, librdkafka
    would stay in the group, never ask again and read nothing. Heartbeats that follow on the
    same connection are processed in the meantime.
    """
    version = context.session.version
    context.session.free_connection()
    if version < MANY_GROUPS_VERSION:
        return await _fetch_one(context, request)
    return await _fetch_many(context, request, is_by_id=version >= TOPIC_ID_VERSION)


async def _fetch_one(context: RequestContext, request: OffsetFetchRequest) -> OffsetFetchResponse:
    group = OffsetFetchGroup(group_id=request.group_id, topics=request.topics)
    (found,) = (await _fetch_many(context, replace(request, groups=[group]))).groups
    return OffsetFetchResponse(topics=found.topics, error_code=found.error_code)


async def _fetch_many(
    context: RequestContext, request: OffsetFetchRequest, *, is_by_id: bool = False
) -> OffsetFetchResponse:
    look_up = _look_up_by_id if is_by_id else _look_up
    until_ms = context.runtime.monotonic_ms() + PATIENCE_MS

    async def fetch_group(group: OffsetFetchGroup) -> FetchedGroup:
        left_ms = max(until_ms - context.runtime.monotonic_ms(), 1.0)
        backoff = Backoff(context.runtime, timeout_ms=left_ms)
        while True:
            try:
                check(context, Action.SEE_GROUP, group.group_id)
                read = context.groups.stable if request.require_stable else context.groups.committed
                return await look_up(context, group, read)
            except KafkaRefusal as refused:
                if refused.reason not in PASSING or backoff.is_overdue():
                    named = replace(group, topics=None) if is_by_id else group
                    return _unknown(named, group_error_of(refused))
            await backoff.pause()

    return OffsetFetchResponse(groups=await in_waves(fetch_group, request.groups, GROUPS_AT_ONCE))


def _unknown(request: OffsetFetchGroup, error: Error) -> FetchedGroup:
    failed = {topic.name: dict.fromkeys(topic.partition_indexes) for topic in request.topics or ()}
    topics = _fetched(failed, dict.fromkeys(failed, error))
    return FetchedGroup(group_id=request.group_id, topics=topics, error_code=error)


async def _look_up(context: RequestContext, request: OffsetFetchGroup, read: _Read) -> FetchedGroup:
    """Build the response in one attempt. Raises: KafkaRefusal."""
    return _group(context, request, *await _offsets_and_topics(context, request, read))


async def _offsets_and_topics(
    context: RequestContext, request: OffsetFetchGroup, read: _Read
) -> tuple[_Offsets, Sequence[Topic]]:
    if request.topics is None:
        offsets = await read(request.group_id)
        names = await context.topic_names.of(offsets, all_topics(context))
        return offsets, await context.topics.find(names, for_offsets=True)
    # Topics come first, because older offsets may lack a copy that a mirror says it has [C1102].
    names = list({topic.name: None for topic in request.topics})
    topics = await context.topics.find(names, for_offsets=True)
    return await read(request.group_id), topics


async def _look_up_by_id(
    context: RequestContext, request: OffsetFetchGroup, read: _Read
) -> FetchedGroup:
    """Do what ``_look_up`` does, in a version with topic ids."""
    asked = {topic.topic_id: topic for topic in request.topics or ()}
    if request.topics is None:
        offsets, topics = await _offsets_and_topics(context, request, read)
        found = {
            topic_id(context.brokers.cluster_id, known.partitions[0].vcid): known
            for known in topics
        }
    else:
        found = await visible_topics(context, asked, Action.READ_OFFSETS)
        named = [replace(asked[identity], name=known.name) for identity, known in found.items()]
        request, offsets = replace(request, topics=named), await read(request.group_id)
    ids = {topic.name: identity for identity, topic in found.items()}
    group = _group(context, request, offsets, [*found.values()])
    answers = [replace(answer, topic_id=ids[answer.name]) for answer in group.topics]
    for identity, topic in asked.items():
        if identity not in found:
            unknown = [
                FetchedOffset(partition_index=index, error_code=Error.UNKNOWN_TOPIC_ID)
                for index in topic.partition_indexes
            ]
            answers.append(FetchedOffsets(topic_id=identity, partitions=unknown))
    return replace(group, topics=answers)


def _group(
    context: RequestContext, request: OffsetFetchGroup, offsets: _Offsets, topics: Sequence[Topic]
) -> FetchedGroup:
    asked = {topic.name: list(topic.partition_indexes) for topic in request.topics or ()}
    # Each member of a large group asks for only a few of a topic's partitions.
    vcids = {
        (topic.name, index): topic.partitions[index].vcid
        for topic in topics
        if sees_offsets(context, topic.name)
        for index in asked.get(topic.name, range(len(topic.partitions)))
        if 0 <= index < len(topic.partitions)
    }
    # A topic that grants hide from the client has no offset, like one that does not exist.
    checked = asked if permissions_of(context).has_only_acls else [topic.name for topic in topics]
    errors = {
        name: topic_error(context, name, Action.READ_OFFSETS) for name in checked if name in asked
    }
    if request.topics is None:
        for (name, index), vcid in vcids.items():
            if vcid in offsets:
                asked.setdefault(name, []).append(index)
    found = {
        name: {index: offsets.get(vcids.get((name, index), 0)) for index in indexes}
        for name, indexes in asked.items()
    }
    fetched, partitions = (
        _fetched(found, errors),
        {known.name: known.partitions for known in topics},
    )
    awaiting = {topic.name for topic in topics if topic.awaits_offsets}
    for topic in fetched:
        for partition in topic.partitions:
            vcid = vcids.get((topic.name, partition.partition_index), 0)
            if vcid in offsets and offsets[vcid] is None:
                partition.error_code = Error.UNSTABLE_OFFSET_COMMIT
            elif vcid in offsets:
                first = partitions[topic.name][partition.partition_index].first_epoch
                partition.committed_leader_epoch = committed_epoch(
                    partition.committed_leader_epoch, first
                )
            elif vcid and topic.name in awaiting:
                partition.error_code = Error.UNSTABLE_OFFSET_COMMIT  # Clients ask again [C1102].
    return FetchedGroup(group_id=request.group_id, topics=fetched)


def _fetched(
    found: Mapping[str, Mapping[int, Committed | None]], errors: Mapping[str, Error]
) -> list[FetchedOffsets]:
    nothing = Committed(offset=-1, leader_epoch=-1, metadata="")
    return [
        FetchedOffsets(
            name=name,
            partitions=[
                FetchedOffset(
                    partition_index=index,
                    committed_offset=(offset or nothing).offset,
                    committed_leader_epoch=(offset or nothing).leader_epoch,
                    metadata=(offset or nothing).metadata,
                    error_code=errors.get(name, Error.NONE),
                )
                for index, offset in offsets.items()
            ],
        )
        for name, offsets in found.items()
    ]
