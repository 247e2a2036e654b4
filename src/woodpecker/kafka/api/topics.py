"""Handles Metadata, DescribeTopicPartitions, CreateTopics, DeleteTopics and CreatePartitions."""

import asyncio
import logging
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Sequence
from functools import partial
from typing import Any

from woodpecker.base.runtime.scheduler import Kind
from woodpecker.base.runtime.waves import in_waves
from woodpecker.base.text import counted
from woodpecker.kafka.api.broker_configs import default_retention
from woodpecker.kafka.api.described_settings import described_topic
from woodpecker.kafka.api.group_access import all_topics, topic_error
from woodpecker.kafka.api.login import check, forbidden, permissions_of, refusal
from woodpecker.kafka.api.operations import cluster_operations, topic_operations
from woodpecker.kafka.connection.connection import HangUp
from woodpecker.kafka.connection.request_costs import REQUEST_US
from woodpecker.kafka.context import RequestContext
from woodpecker.kafka.topics import topic_settings
from woodpecker.kafka.topics.replicas import (
    Placement,
    check_copies,
    check_replicas,
    declared_factor,
    own_mode,
)
from woodpecker.kafka.topics.topic_ids import FOREIGN, topic_id, vcid_in
from woodpecker.kafka.topics.values import NAME_RULE, BrokerAddress, Topic, is_name
from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.kafka.wire.tables import NO_UUID
from woodpecker.kafka.wire.topics_api import (
    Broker,
    CreatePartitionsRequest,
    CreatePartitionsResponse,
    CreateTopicsRequest,
    CreateTopicsResponse,
    DeletedTopic,
    DeleteTopicsRequest,
    DeleteTopicsResponse,
    DescribedPartition,
    DescribedTopic,
    DescribePartitionsRequest,
    DescribePartitionsResponse,
    GrownTopic,
    GrownTopicResponse,
    MetadataPartition,
    MetadataRequest,
    MetadataResponse,
    MetadataTopicResponse,
    NewTopic,
    NewTopicResponse,
    NewTopicSetting,
    PartitionCursor,
    TopicToDelete,
)
from woodpecker.streaming.core.access.permissions import Action
from woodpecker.streaming.core.access.quotas import channels_problem, limited
from woodpecker.streaming.core.channels.modes import MODE
from woodpecker.streaming.core.channels.protection import PROTECTED
from woodpecker.streaming.core.channels.topic_attributes import POLICY
from woodpecker.streaming.core.records import MOST_PARTITIONS

NULL_NAME_VERSION = 12  # of Metadata
# Each topic costs several round trips to the store, so those of one request are handled together.
TOPICS_AT_ONCE = 64
PARTITIONS_AT_ONCE = 256
# A client that reconnects costs at least the former. With the wait for a leader, the latter stays
# below the 10 s after which clients give up.
RESUME_APART_MS, RESUME_MAX_MS = 0.5, 2_000.0
PAGE_PARTITIONS = 2_000  # Kafka's max.request.partition.size.limit
# These topics are never created automatically. Monitoring tools ask for them, and an empty one
# would tell them that there are no groups.
INTERNAL = frozenset(
    {"__cluster_metadata", "__consumer_offsets", "__share_group_state", "__transaction_state"}
)

_Show = Callable[[Topic], MetadataTopicResponse]

_log = logging.getLogger("woodpecker.kafka")


# -------------------------------------------------------------------------------------- metadata


async def describe(context: RequestContext, request: MetadataRequest) -> MetadataResponse:
    """Describe brokers and topics, creating missing topics if client and settings allow it.

    A member that is starting waits for missing leaders. librdkafka would keep a response without
    them, and its admin client would not ask again.

    A request for named topics also waits for the successor of a leader that has left or died, because
    franz-go asks again only after five seconds. It does not if records would have to wait behind it.
    """
    shown: list[Topic] = []
    response = await _metadata(context, request, shown)
    leaders = {partition.leader for topic in shown for partition in topic.partitions}
    is_patient = bool(request.topics) and not context.session.carries_records
    if await context.wait_for_leaders(leaders) or (
        is_patient and await context.wait_for_successors(leaders)
    ):
        await _take_turns(context, tuple(topic.name for topic in shown))
        return await _metadata(context, request, [])
    return response


async def _take_turns(context: RequestContext, topics: tuple[str, ...]) -> None:
    """Spread out the clients that have waited for the same topics, because each will now reconnect.

    The few clients of one topic then do not stand in line behind the thousands of another.
    """
    ahead = context.resuming[topics]
    context.resuming[topics] += 1
    try:
        await context.runtime.sleep_ms(min(ahead * RESUME_APART_MS, RESUME_MAX_MS))
    finally:
        context.resuming[topics] -= 1
        if not context.resuming[topics]:
            del context.resuming[topics]
    # It has waited in its own queue already, and a second wait there could outlast the client's patience.
    await context.scheduler.turn(Kind.FOLLOW, REQUEST_US)


async def _metadata(
    context: RequestContext, request: MetadataRequest, shown: list[Topic]
) -> MetadataResponse:
    """Return the response, and add the topics that it describes to ``shown``."""
    version = context.session.version
    brokers = await context.brokers.all(context.session.listener)
    placement = Placement(brokers)

    def show(topic: Topic) -> MetadataTopicResponse:
        shown.append(topic)
        return _encoded(context, placement, topic)

    # Version 0 has no null, and asks for all topics with an empty list.
    if request.topics is None or not (request.topics or version):
        topics = [*map(show, await _all(context))]
    else:
        # Some clients send an empty name beside an id, instead of none.
        ids = [wanted.topic_id for wanted in request.topics if wanted.topic_id != NO_UUID]
        names = list(dict.fromkeys(t.name or "" for t in request.topics if t.topic_id == NO_UUID))
        topics = await _named(context, names, show, may_create=request.allow_auto_topic_creation)
        topics += await _identified(context, ids, show) if ids else []
    response = MetadataResponse(
        brokers=[_broker(broker) for broker in brokers],
        cluster_id=context.brokers.cluster_id,
        controller_id=placement.controller,
        topics=topics,
    )
    if request.include_cluster_authorized_operations:
        response.cluster_authorized_operations = cluster_operations(context)
    if request.include_topic_authorized_operations:
        for topic in topics:
            # Permissions depend only on the name, so they do not reveal a hidden topic.
            if topic.name and topic.error_code != Error.TOPIC_AUTHORIZATION_FAILED:
                topic.topic_authorized_operations = topic_operations(context, topic.name)
    return response


async def describe_partitions(
    context: RequestContext, request: DescribePartitionsRequest
) -> DescribePartitionsResponse:
    """Describe one page of partitions, ordered by topic. A request without topics means all."""
    names = sorted({wanted.name for wanted in request.topics})
    cursor = request.cursor or PartitionCursor(topic_name=min(names, default=""), partition_index=0)
    if cursor.partition_index < 0 or (names and cursor.topic_name not in names):
        refused = [DescribedTopic(name=name, error_code=Error.INVALID_REQUEST) for name in names]
        return DescribePartitionsResponse(topics=refused)
    show = partial(_shown, context, Placement(await context.brokers.all(context.session.listener)))
    room = max(1, min(request.response_partition_limit, PAGE_PARTITIONS))
    names = names or sorted(topic.name for topic in await _all(context))
    names = [name for name in names if name >= cursor.topic_name]
    page: list[DescribedTopic] = []
    # Each topic takes at least one place, so the name after these is the latest possible cursor.
    for topic in await _named(context, names[: room + 1], show, may_create=False):
        name = topic.name or ""
        first = cursor.partition_index if name == cursor.topic_name else 0
        partitions = topic.partitions[first:]
        if room and (request.topics or not topic.error_code):
            page.append(_described(context, topic, partitions[:room]))
        if (size := max(len(partitions), 1)) > room:
            following = PartitionCursor(topic_name=name, partition_index=first + room)
            return DescribePartitionsResponse(topics=page, next_cursor=following)
        room -= size
    return DescribePartitionsResponse(topics=page)


def _described(
    context: RequestContext, topic: MetadataTopicResponse, partitions: Sequence[MetadataPartition]
) -> DescribedTopic:
    return DescribedTopic(
        error_code=topic.error_code,
        name=topic.name,
        topic_id=topic.topic_id,
        partitions=[
            DescribedPartition(
                error_code=partition.error_code,
                partition_index=partition.partition_index,
                leader_id=partition.leader_id,
                leader_epoch=partition.leader_epoch,
                replica_nodes=partition.replica_nodes,
                isr_nodes=partition.isr_nodes,
            )
            for partition in partitions
        ],
        topic_authorized_operations=topic_operations(context, topic.name or ""),
    )


def _broker(broker: BrokerAddress) -> Broker:
    return Broker(node_id=broker.number, host=broker.host, port=broker.port, rack=broker.zone)


async def _all(context: RequestContext) -> Sequence[Topic]:
    try:
        return await context.topics.list()
    except KafkaRefusal as error:
        # This request has no error code, and clients would believe an empty list.
        raise HangUp(f"the topics cannot be listed now: {error.message}") from error


async def _named(
    context: RequestContext, names: list[str], show: _Show, *, may_create: bool
) -> list[MetadataTopicResponse]:
    try:
        found = {topic.name: topic for topic in await context.topics.find(names)} if names else {}
    except KafkaRefusal as error:
        return [MetadataTopicResponse(name=name, error_code=error.reason) for name in names]
    shown = {name: show(topic) for name, topic in found.items()}
    missing = [name for name in names if name not in found]

    async def look(name: str) -> MetadataTopicResponse:
        code = Error.UNKNOWN_TOPIC_OR_PARTITION
        if not is_name(name):
            code = Error.INVALID_TOPIC_EXCEPTION
            context.warn(name, code, NAME_RULE)
        elif permissions_of(context).has_only_acls and (
            denied := topic_error(context, name, Action.SEE)
        ):
            code = denied
        elif may_create and context.settings.auto_create and name not in INTERNAL:
            return await _made(context, name, show)
        return MetadataTopicResponse(name=name, error_code=code)

    shown.update(zip(missing, await in_waves(look, missing, TOPICS_AT_ONCE), strict=True))
    return [shown[name] for name in names]


async def _identified(
    context: RequestContext, ids: Sequence[bytes], show: _Show
) -> list[MetadataTopicResponse]:
    """Describe topics by id. An id is unknown only according to stored metadata [C82]."""
    vcids = {vcid_in(context.brokers.cluster_id, identity) for identity in ids} - {FOREIGN}
    found: Sequence[Topic] = ()
    error = Error.UNKNOWN_TOPIC_ID
    try:
        names = await context.topic_names.of_claimed(vcids, all_topics(context))
        found = await context.topics.find(names)
    except KafkaRefusal as refused:
        error = refused.reason
    shown = {topic.topic_id: topic for topic in map(show, found)}
    no_name = None if context.session.version >= NULL_NAME_VERSION else ""
    return [
        shown.get(identity)
        or MetadataTopicResponse(name=no_name, topic_id=identity, error_code=error)
        for identity in dict.fromkeys(ids)
    ]


async def _made(context: RequestContext, name: str, show: _Show) -> MetadataTopicResponse:
    """Create a topic automatically. Another client may have created it first."""
    try:
        made = await context.topics.create(name, context.settings.partitions, {})
        return show(made)
    except KafkaRefusal as error:
        is_there = error.reason is Error.TOPIC_ALREADY_EXISTS
        # After LEADER_NOT_AVAILABLE the client asks again, and then finds the topic.
        code = Error.LEADER_NOT_AVAILABLE if is_there else error.reason
        context.warn(name, code, error.message)
        return MetadataTopicResponse(name=name, error_code=code)


def _shown(context: RequestContext, placement: Placement, topic: Topic) -> MetadataTopicResponse:
    return _with_partitions(context, topic, _partitions(topic, placement, _in_sync(context, topic)))


def _encoded(context: RequestContext, placement: Placement, topic: Topic) -> MetadataTopicResponse:
    """Return what ``_shown`` does, with the partitions encoded for the present request."""
    in_sync, version = _in_sync(context, topic), context.session.version
    describe, key = partial(_partitions, topic, placement, in_sync), (placement.key, in_sync)
    encoded: Any = context.encoded_topics.partitions(topic, version, key, describe)
    return _with_partitions(context, topic, encoded)


def _with_partitions(
    context: RequestContext, topic: Topic, partitions: Sequence[MetadataPartition]
) -> MetadataTopicResponse:
    identity = topic_id(context.brokers.cluster_id, topic.partitions[0].vcid)
    return MetadataTopicResponse(name=topic.name, topic_id=identity, partitions=partitions)


def _in_sync(context: RequestContext, topic: Topic) -> int:
    """Return how many replicas are in sync. A mirror or a change of mode can leave one of three."""
    factor = topic.replication_factor
    return 1 if factor > 1 and context.has_one_disk(own_mode(topic)) else factor


def _partitions(topic: Topic, placement: Placement, in_sync: int) -> list[MetadataPartition]:
    partitions = []
    for partition in topic.partitions:
        leader = placement.numbers.get(partition.leader, -1)
        replicas = placement.replicas(partition.leader, topic.replication_factor)
        partitions.append(
            MetadataPartition(
                error_code=Error.LEADER_NOT_AVAILABLE if leader < 0 else Error.NONE,
                partition_index=partition.index,
                leader_id=leader,
                leader_epoch=partition.leader_epoch,
                replica_nodes=replicas,
                isr_nodes=() if leader < 0 else replicas[:in_sync],
            )
        )
    return partitions


# ------------------------------------------------------------------------------- administration


class DryRun:
    """Checks the limits on partitions for a request with ``validate_only``, which changes nothing.

    It counts the request's topics as if those that passed had been created or grown.
    """

    def __init__(self, context: RequestContext) -> None:
        self._context = context
        self._turn = asyncio.Lock()
        self._counts: dict[str, dict[str, int]] = {}  # partitions by quota and channel

    async def admit(self, name: str, partitions: int) -> None:
        """Check that the topic may have this many partitions in all. Raises: KafkaRefusal."""
        rules = self._context.authorizer.rules
        limits = [] if rules is None else list(limited(rules, name))
        async with self._turn:
            for names, most in limits:
                counts = await self._counts_under(names)
                if sum(counts.values()) - counts.get(name, 0) + partitions > most:
                    raise KafkaRefusal(
                        Error.POLICY_VIOLATION, channels_problem(names, most).message
                    )
            if partitions > MOST_PARTITIONS:
                text = f"{partitions} partitions: give 1 to {MOST_PARTITIONS}"
                raise KafkaRefusal(Error.INVALID_REQUEST, text)
            for names, _ in limits:
                self._counts[names][name] = partitions

    async def _counts_under(self, names: str) -> dict[str, int]:
        # An exact name covers only the topic itself, so it needs no listing.
        if names.endswith("*") and names not in self._counts:
            self._counts[names] = dict(await self._context.topics.partition_counts(names[:-1]))
        return self._counts.setdefault(names, {})


async def create_topics(
    context: RequestContext, request: CreateTopicsRequest
) -> CreateTopicsResponse:
    """Create topics. The replication factor may exceed the brokers if the store replicates."""
    named = Counter(topic.name for topic in request.topics)
    dry_run = DryRun(context) if request.validate_only else None

    async def create(topic: NewTopic) -> NewTopicResponse:
        refused = KafkaRefusal(Error.INVALID_REQUEST, f"{topic.name} is named twice")
        if named[topic.name] == 1:
            try:
                made = await _create(context, topic, dry_run)
                return _created(context, made, _partitions_of(context, topic))
            except KafkaRefusal as error:
                refused = error
        if refused.reason is Error.UNKNOWN_TOPIC_OR_PARTITION and refusal(
            context, Action.CREATE, topic.name
        ):
            # The answer is the same whether or not a hidden topic has this name.
            refused = forbidden(context, Action.CREATE, topic.name)
        context.warn(topic.name, refused.reason, refused.message)
        return NewTopicResponse(
            name=topic.name, error_code=refused.reason, error_message=refused.message
        )

    topics = await in_waves(
        create,
        {topic.name: topic for topic in request.topics}.values(),
        PARTITIONS_AT_ONCE,
        lambda topic: max(_partitions_of(context, topic), 1),
    )
    return CreateTopicsResponse(topics=topics)


def _partitions_of(context: RequestContext, topic: NewTopic) -> int:
    count = len(topic.assignments) or topic.num_partitions
    return context.settings.partitions if count == -1 else count


async def _create(context: RequestContext, topic: NewTopic, dry_run: DryRun | None) -> Topic:
    if not is_name(topic.name):
        raise KafkaRefusal(Error.INVALID_TOPIC_EXCEPTION, f"{topic.name[:300]!r}: {NAME_RULE}")
    count = _partitions_of(context, topic)
    if count < 1:
        raise KafkaRefusal(Error.INVALID_PARTITIONS, f"{count} partitions: give 1 or more")
    if any(setting.name == POLICY and setting.value is None for setting in topic.configs):
        raise KafkaRefusal(Error.INVALID_CONFIG, f"{POLICY} is null: give a value, or leave it out")
    settings = {setting.name: setting.value or "" for setting in topic.configs}
    topic_settings.check(settings)
    factor = declared_factor(topic, is_strict=context.settings.is_for_tests)
    mode = settings.get(MODE, "").strip().lower()
    # Scripts look for this exact text.
    there = KafkaRefusal(Error.TOPIC_ALREADY_EXISTS, f"Topic '{topic.name}' already exists.")
    try:
        check_copies(context.has_one_disk, mode, factor, settings.get(topic_settings.MIN_IN_SYNC))
    except KafkaRefusal as refused:
        # An application that creates its topics at every start must still learn that they exist.
        check(context, Action.CREATE, topic.name)
        raise (there if await all_topics(context).find([topic.name]) else refused) from None
    if dry_run is not None:
        check(context, Action.CREATE, topic.name)
        if await all_topics(context).find([topic.name]):
            raise there
        if mode and (problem := await context.admin.mode_problem(mode)):
            raise KafkaRefusal(Error.INVALID_REQUEST, problem)
        await dry_run.admit(topic.name, count)
        return Topic(
            name=topic.name,
            partitions=(),
            settings=settings,
            inherited_retention_ms=await default_retention(context),
            replication_factor=factor,
        )
    try:
        made = await context.topics.create(topic.name, count, settings, factor)
    except KafkaRefusal as refused:
        is_taken = refused.reason is Error.TOPIC_ALREADY_EXISTS
        is_topic = is_taken and await all_topics(context).find([topic.name])
        # If no such topic exists, it is the name of a partition's channel that is taken.
        raise (there if is_topic else refused) from None
    warn_of_caveats(made, settings)
    return made


def _created(context: RequestContext, topic: Topic, count: int) -> NewTopicResponse:
    """Describe a new topic. After a dry run it has no partitions, and therefore no id."""
    cluster, partitions = context.brokers.cluster_id, topic.partitions
    return NewTopicResponse(
        name=topic.name,
        topic_id=topic_id(cluster, partitions[0].vcid) if partitions else NO_UUID,
        num_partitions=count,
        replication_factor=topic.replication_factor,
        configs=[
            NewTopicSetting(
                name=setting.name, value=setting.value, config_source=setting.config_source
            )
            for setting in described_topic(context.settings, topic)
            if permissions_of(context).allow(Action.SEE_SETTINGS, topic.name)
        ],
    )


def warn_of_caveats(topic: Topic, given: Collection[str]) -> None:
    """Log each of the settings just given that the topic does not enforce."""
    for name, reason in topic_settings.caveats(topic.settings, topic.active).items():
        if name in given:
            _log.warning("topic %r: %.100r is not enforced: %s", topic.name, name, reason)


async def delete_topics(
    context: RequestContext, request: DeleteTopicsRequest
) -> DeleteTopicsResponse:
    """Delete topics with all their partitions."""

    async def delete(asked: TopicToDelete) -> DeletedTopic:
        answer = DeletedTopic(name=asked.name, topic_id=asked.topic_id)
        is_by_id = asked.name is None
        try:
            answer.name = await _name_of(context, asked)
            # The name may pass to another topic before the coordinator gets the request [C750].
            wanted = vcid_in(context.brokers.cluster_id, asked.topic_id) if is_by_id else 0
            vcid = await _delete(context, answer.name, wanted)
            answer.topic_id = topic_id(context.brokers.cluster_id, vcid)
        except KafkaRefusal as refused:
            answer.error_code, answer.error_message = refused.reason, refused.message
        if is_by_id and answer.error_code == Error.UNKNOWN_TOPIC_OR_PARTITION:
            answer.error_code = Error.UNKNOWN_TOPIC_ID
        return answer

    topics = request.topics or [TopicToDelete(name=name) for name in request.topic_names]
    distinct = {(topic.name, topic.topic_id): topic for topic in topics}.values()
    return DeleteTopicsResponse(responses=await in_waves(delete, list(distinct), TOPICS_AT_ONCE))


async def _name_of(context: RequestContext, asked: TopicToDelete) -> str:
    """Return the name of a topic that is given by name or by id. Raises: KafkaRefusal."""
    if (asked.name is None) == (asked.topic_id == NO_UUID):
        raise KafkaRefusal(Error.INVALID_REQUEST, "give either the name or the id of a topic")
    if asked.name is not None:
        return asked.name
    show = partial(_shown, context, Placement(()))
    (found,) = await _identified(context, [asked.topic_id], show)
    if found.error_code or not found.name:
        raise KafkaRefusal(Error(found.error_code), "no topic with this id was found")
    return found.name


async def _delete(context: RequestContext, name: str, vcid: int) -> int:
    """Delete a topic, which must have ``vcid`` unless that is 0. Return its vcid. Raises: KafkaRefusal."""
    if not context.settings.may_delete:
        raise KafkaRefusal(Error.TOPIC_DELETION_DISABLED, "delete.topic.enable is false")
    # Kafka reports a missing topic before a missing ACL. The deletion itself checks that ACL.
    if not permissions_of(context).has_only_acls:
        check(context, Action.DELETE, name)
    topic = await permitted_topic(context, Action.SEE, name)
    # The coordinator would refuse too, but with an error code that explains nothing.
    if PROTECTED in topic.active and topic.settings[PROTECTED].strip().lower() == "true":
        raise KafkaRefusal(Error.TOPIC_DELETION_DISABLED, f"topic {name!r} is protected")
    await context.topics.delete(name, vcid)
    return topic.partitions[0].vcid


async def permitted_topic(context: RequestContext, action: Action, name: str) -> Topic:
    """Return a topic if the client may do this to it. Raises: KafkaRefusal.

    The permission is checked first, so that an attempt on a hidden topic is audited as well.
    """
    check(context, action, name)
    # ACLs can allow an action on a topic without allowing to describe it.
    found = await all_topics(context).find([name])
    if not found:
        raise KafkaRefusal(Error.UNKNOWN_TOPIC_OR_PARTITION, f"there is no channel {name!r}")
    return found[0]


async def create_partitions(
    context: RequestContext, request: CreatePartitionsRequest
) -> CreatePartitionsResponse:
    """Add partitions to topics."""
    dry_run = DryRun(context) if request.validate_only else None
    distinct = {topic.name: topic for topic in request.topics}
    contradicted = {topic.name for topic in request.topics if topic != distinct[topic.name]}

    async def grow(topic: GrownTopic) -> GrownTopicResponse:
        refused = (
            KafkaRefusal(Error.INVALID_REQUEST, f"{topic.name} is named twice")
            if topic.name in contradicted
            else await _refusal(_grow(context, topic, dry_run))
        )
        if refused is None:
            return GrownTopicResponse(name=topic.name)
        context.warn(topic.name, refused.reason, refused.message)
        return GrownTopicResponse(
            name=topic.name, error_code=refused.reason, error_message=refused.message
        )

    results = await in_waves(
        grow, distinct.values(), PARTITIONS_AT_ONCE, lambda topic: max(topic.count, 1)
    )
    return CreatePartitionsResponse(results=results)


async def _grow(context: RequestContext, topic: GrownTopic, dry_run: DryRun | None) -> None:
    count = len((await permitted_topic(context, Action.ADD_PARTITIONS, topic.name)).partitions)
    if topic.count <= count:
        text = f"topic {topic.name} has {counted(count, 'partition')}; the number can only be increased"
        raise KafkaRefusal(Error.INVALID_PARTITIONS, text)
    if topic.assignments:
        check_replicas(
            [assignment.broker_ids for assignment in topic.assignments], topic.count - count
        )
    if dry_run is not None:
        await dry_run.admit(topic.name, topic.count)
    else:
        await context.topics.grow(topic.name, topic.count)


async def _refusal(act: Awaitable[object]) -> KafkaRefusal | None:
    try:
        await act
    except KafkaRefusal as refused:
        return refused
    return None
