"""Handles DescribeCluster and DescribeLogDirs."""

from woodpecker.kafka.api.login import check
from woodpecker.kafka.api.operations import cluster_operations
from woodpecker.kafka.context import RequestContext
from woodpecker.kafka.topics.replicas import Placement
from woodpecker.kafka.wire.cluster_api import (
    ClusterBroker,
    DescribeClusterRequest,
    DescribeClusterResponse,
    DescribeLogDirsRequest,
    DescribeLogDirsResponse,
    LogDir,
    LogDirPartition,
    LogDirTopic,
)
from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.streaming.core.access.permissions import Action

BROKERS = 1  # the type of endpoint that is not a KRaft controller
LOG_DIR = "/woodpecker"


async def describe(
    context: RequestContext, request: DescribeClusterRequest
) -> DescribeClusterResponse:
    """Return the cluster's id and its live brokers, as Metadata does."""
    if request.endpoint_type != BROKERS:
        text = "there are no KRaft controllers: use --bootstrap-server"
        return DescribeClusterResponse(
            error_code=Error.MISMATCHED_ENDPOINT_TYPE, error_message=text
        )
    brokers = await context.brokers.all(context.session.listener)
    response = DescribeClusterResponse(
        cluster_id=context.brokers.cluster_id,
        controller_id=Placement(brokers).controller,
        brokers=[
            ClusterBroker(
                broker_id=broker.number, host=broker.host, port=broker.port, rack=broker.zone
            )
            for broker in brokers
        ],
    )
    if request.include_cluster_authorized_operations:
        response.cluster_authorized_operations = cluster_operations(context)
    return response


async def describe_log_dirs(
    context: RequestContext, request: DescribeLogDirsRequest
) -> DescribeLogDirsResponse:
    """Return the sizes of the partitions that this broker leads, so that each counts only once."""
    try:
        check(context, Action.DESCRIBE_CLUSTER)
    except KafkaRefusal as refused:
        return DescribeLogDirsResponse(error_code=refused.reason)
    directory = LogDir(log_dir=LOG_DIR)
    try:
        directory.topics = await _sizes(context, request)
    except KafkaRefusal as refused:
        # Clients take a response without directories for a missing permission.
        directory.error_code = refused.reason
    return DescribeLogDirsResponse(results=[directory])


async def _sizes(context: RequestContext, request: DescribeLogDirsRequest) -> list[LogDirTopic]:
    wanted = {asked.topic: set(asked.partitions) for asked in request.topics or ()}
    is_all = request.topics is None
    topics = await (context.topics.list() if is_all else context.topics.find(list(wanted)))
    sizes, found = await context.admin.stored_bytes(), []
    for topic in topics:
        partitions = [
            LogDirPartition(partition_index=partition.index, partition_size=sizes[partition.vcid])
            for partition in topic.partitions
            if partition.vcid in sizes and (is_all or partition.index in wanted[topic.name])
        ]
        if partitions:
            found.append(LogDirTopic(name=topic.name, partitions=partitions))
    return found
