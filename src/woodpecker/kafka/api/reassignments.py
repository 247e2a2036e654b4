"""Handles AlterPartitionReassignments, ListPartitionReassignments and ElectLeaders.

The coordinator places whole logs, so a client cannot move a partition. A reassignment can only
change the replication factor that a topic reports (``kafka/topics/replicas.py``), which takes no time.
"""

from collections.abc import Sequence

from woodpecker.base.runtime.waves import in_waves
from woodpecker.kafka.api.login import check, note
from woodpecker.kafka.api.topics import TOPICS_AT_ONCE
from woodpecker.kafka.context import RequestContext
from woodpecker.kafka.topics.replicas import MAX_FACTOR, Placement, check_copies, own_mode
from woodpecker.kafka.topics.values import Topic
from woodpecker.kafka.wire.cluster_api import TopicPartitions
from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.kafka.wire.replicas_api import (
    AlterReassignmentsRequest,
    AlterReassignmentsResponse,
    Election,
    ElectLeadersRequest,
    ElectLeadersResponse,
    ListReassignmentsRequest,
    ListReassignmentsResponse,
    ReassignedTopic,
    ReassignedTopicResponse,
    Reassignment,
    ReassignmentResponse,
    TopicElections,
)
from woodpecker.streaming.core.access.permissions import Action

PREFERRED = 0  # a type of election
CANNOT_MOVE = (
    "moving a partition is not supported, because members balance whole logs by themselves: "
    "see `woodpecker cluster rebalance`, `woodpecker assignment move` and `woodpecker node drain`"
)


async def list_ongoing(
    context: RequestContext, _request: ListReassignmentsRequest
) -> ListReassignmentsResponse:
    """Report that no reassignment is in progress, which is always so."""
    try:
        check(context, Action.DESCRIBE_CLUSTER)
    except KafkaRefusal as refused:
        return ListReassignmentsResponse(error_code=refused.reason, error_message=refused.message)
    return ListReassignmentsResponse()


async def alter(
    context: RequestContext, request: AlterReassignmentsRequest
) -> AlterReassignmentsResponse:
    """Change replication factors. The partitions of one topic succeed or fail together."""
    may_change = request.allow_replication_factor_change
    try:
        check(context, Action.OPERATE)
        found = await context.topics.find([topic.name for topic in request.topics])
    except KafkaRefusal as refused:
        return AlterReassignmentsResponse(error_code=refused.reason, error_message=refused.message)
    topics = {topic.name: topic for topic in found}
    placement = Placement(await context.brokers.all(context.session.listener))

    async def reassign(asked: ReassignedTopic) -> ReassignedTopicResponse:
        topic = topics.get(asked.name) or Topic(name=asked.name, partitions=())
        code, text = Error.NONE, None
        try:
            factor = _new_factor(topic, asked.partitions, placement, may_change=may_change)
            if factor is not None:
                check_copies(context.has_one_disk, own_mode(topic), factor)
                await context.admin.set_replication_factor(topic.name, factor)
                note(context, "change topic", topic.name)
        except KafkaRefusal as refused:
            code, text = refused.reason, refused.message
        partitions = [
            ReassignmentResponse(
                partition_index=partition.partition_index, error_code=code, error_message=text
            )
            for partition in asked.partitions
        ]
        return ReassignedTopicResponse(name=asked.name, partitions=partitions)

    responses = await in_waves(reassign, request.topics, TOPICS_AT_ONCE)
    return AlterReassignmentsResponse(
        allow_replication_factor_change=may_change, responses=responses
    )


def _new_factor(
    topic: Topic, asked: Sequence[Reassignment], placement: Placement, *, may_change: bool
) -> int | None:
    """Return the factor to store, or None if nothing changes. Raises: KafkaRefusal."""
    counts = {
        reassignment.partition_index: len(_checked(topic, reassignment, placement))
        for reassignment in asked
    }
    factors = set(counts.values())
    if factors <= {topic.replication_factor}:
        return None
    if not may_change:
        text = "the request changes the replication factor, but does not allow that"
        raise KafkaRefusal(Error.INVALID_REPLICATION_FACTOR, text)
    if len(factors) > 1 or len(counts) < len(topic.partitions):
        text = "a topic has one replication factor: give all its partitions equally many replicas"
        raise KafkaRefusal(Error.INVALID_REPLICA_ASSIGNMENT, text)
    return factors.pop()


def _checked(topic: Topic, asked: Reassignment, placement: Placement) -> Sequence[int]:
    """Return the replicas, unless they are invalid or ask for a move. Raises: KafkaRefusal."""
    index, replicas = asked.partition_index, asked.replicas
    if not 0 <= index < len(topic.partitions):
        text = f"there is no partition {index} of topic {topic.name[:300]!r}"
        raise KafkaRefusal(Error.UNKNOWN_TOPIC_OR_PARTITION, text)
    if replicas is None:
        raise KafkaRefusal(Error.NO_REASSIGNMENT_IN_PROGRESS, "there is no reassignment to cancel")
    live = sorted(placement.numbers.values())
    if not 1 <= len(replicas) <= MAX_FACTOR or not set(replicas).issubset(live):
        text = f"give 1 to {MAX_FACTOR} replicas among the brokers {live}"
        raise KafkaRefusal(Error.INVALID_REPLICA_ASSIGNMENT, text)
    current = placement.replicas(topic.partitions[index].leader, topic.replication_factor)
    keeps_factor = len(replicas) == len(current)
    if current[0] not in replicas or (keeps_factor and tuple(replicas) != current):
        raise KafkaRefusal(Error.INVALID_REPLICA_ASSIGNMENT, CANNOT_MOVE)
    return replicas


async def elect_leaders(
    context: RequestContext, request: ElectLeadersRequest
) -> ElectLeadersResponse:
    """Report which partitions have no leader. All others are led by their preferred replica."""
    asked = request.topic_partitions
    try:
        check(context, Action.OPERATE)
        topics = {topic.name: topic for topic in await context.topics.list()}
    except KafkaRefusal as refused:
        # Version 0 has no error code for the whole request.
        results = [_failed(wanted, refused) for wanted in asked or ()]
        return ElectLeadersResponse(error_code=refused.reason, replica_election_results=results)
    if asked is None:
        asked = [
            TopicPartitions(topic=name, partitions=leaderless)
            for name, topic in topics.items()
            if (
                leaderless := [
                    partition.index for partition in topic.partitions if not partition.leader
                ]
            )
        ]
    results = []
    for wanted in asked:
        topic = topics.get(wanted.topic)
        elections = [_election(topic, index, request.election_type) for index in wanted.partitions]
        results.append(TopicElections(topic=wanted.topic, partition_result=elections))
    return ElectLeadersResponse(replica_election_results=results)


def _failed(asked: TopicPartitions, refused: KafkaRefusal) -> TopicElections:
    elections = [
        Election(partition_id=at, error_code=refused.reason, error_message=refused.message)
        for at in asked.partitions
    ]
    return TopicElections(topic=asked.topic, partition_result=elections)


def _election(topic: Topic | None, index: int, election_type: int) -> Election:
    if topic is None or not 0 <= index < len(topic.partitions):
        code, text = Error.UNKNOWN_TOPIC_OR_PARTITION, "there is no such partition"
    elif topic.partitions[index].leader:
        code, text = Error.ELECTION_NOT_NEEDED, "the preferred replica is the leader already"
    else:
        code = Error.ELIGIBLE_LEADERS_NOT_AVAILABLE
        if election_type == PREFERRED:
            code = Error.PREFERRED_LEADER_NOT_AVAILABLE
        text = "leaders are chosen automatically: `woodpecker status` shows why this one is missing"
    return Election(partition_id=index, error_code=code, error_message=text)
