"""Handles ListOffsets, OffsetForLeaderEpoch and DeleteRecords."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager

from woodpecker.kafka.api.login import note, open_partition
from woodpecker.kafka.context import RequestContext
from woodpecker.kafka.ports import READ_COMMITTED, KafkaRefusal, Partition
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.records_api import (
    DeleteRecordsPartitionResponse,
    DeleteRecordsRequest,
    DeleteRecordsResponse,
    DeleteRecordsTopicResponse,
    EpochEndOffset,
    LeaderEpochPartition,
    LeaderEpochRequest,
    LeaderEpochResponse,
    LeaderEpochTopicResponse,
    ListOffsetsPartitionResponse,
    ListOffsetsRequest,
    ListOffsetsResponse,
    ListOffsetsTopicResponse,
)
from woodpecker.streaming.core.access import Right

LATEST, EARLIEST = -1, -2
# Partitions that are looked up together share a proof of ownership, and a write of their starts.
AT_ONCE = 64


async def list_offsets(context: RequestContext, request: ListOffsetsRequest) -> ListOffsetsResponse:
    """Return each partition's latest offset, earliest offset, or first offset from a given time."""
    committed = request.isolation_level == READ_COMMITTED
    topics, opened = [], []
    for topic in request.topics:
        answers = []
        for one in topic.partitions:
            answers.append(ListOffsetsPartitionResponse(partition_index=one.partition_index))
            with _reporting(context, topic.name, answers[-1]):
                partition = await open_partition(
                    context, Right.READ, topic.name, one.partition_index
                )
                opened.append((topic.name, partition, one.timestamp, answers[-1]))
        topics.append(ListOffsetsTopicResponse(name=topic.name, partitions=answers))

    async def look_up() -> None:
        for name, partition, time_ms, answer in waiting:
            with _reporting(context, name, answer):
                await _fill(answer, partition, time_ms, committed=committed)

    waiting = iter(opened)
    await asyncio.gather(*(look_up() for _ in opened[:AT_ONCE]))
    return ListOffsetsResponse(topics=topics)


@contextmanager
def _reporting(
    context: RequestContext, topic: str, answer: ListOffsetsPartitionResponse
) -> Iterator[None]:
    try:
        yield
    except KafkaRefusal as error:
        answer.error_code = error.reason
        context.warn(topic, error.reason, error.message)


async def _fill(
    answer: ListOffsetsPartitionResponse, partition: Partition, time_ms: int, *, committed: bool
) -> None:
    answer.leader_epoch = partition.leader_epoch
    if time_ms == LATEST:
        answer.offset = await partition.end_offset(committed=committed)
    elif time_ms == EARLIEST:
        answer.offset = await partition.start_offset()
    elif time_ms < 0:
        answer.error_code = Error.UNSUPPORTED_VERSION
    elif (found := await partition.find_time(time_ms, committed=committed)) is not None:
        answer.offset, answer.timestamp = found.offset, found.time_ms
        answer.leader_epoch = found.leader_epoch


async def leader_epochs(
    context: RequestContext, request: LeaderEpochRequest
) -> LeaderEpochResponse:
    """Report the log end for every epoch, unless a restore or a loss has truncated the log since."""
    topics = []
    for topic in request.topics:
        partitions = [await _epoch_end(context, topic.topic, one) for one in topic.partitions]
        topics.append(LeaderEpochTopicResponse(topic=topic.topic, partitions=partitions))
    return LeaderEpochResponse(topics=topics)


async def _epoch_end(
    context: RequestContext, topic: str, asked: LeaderEpochPartition
) -> EpochEndOffset:
    answer = EpochEndOffset(partition=asked.partition)
    try:
        partition = await open_partition(context, Right.READ, topic, asked.partition)
        if asked.leader_epoch > partition.leader_epoch:
            answer.error_code = Error.UNKNOWN_LEADER_EPOCH
        else:
            cut = partition.end_of_epoch(asked.leader_epoch)
            answer.end_offset = await partition.end_offset() if cut is None else cut
            answer.leader_epoch = asked.leader_epoch
    except KafkaRefusal as error:
        answer.error_code = error.reason
    return answer


async def delete_records(
    context: RequestContext, request: DeleteRecordsRequest
) -> DeleteRecordsResponse:
    """Remove the records below the given offsets, and return the new log start offsets."""
    topics = []
    for topic in request.topics:
        partitions = []
        for one in topic.partitions:
            answer = DeleteRecordsPartitionResponse(partition_index=one.partition_index)
            try:
                partition = await open_partition(
                    context, Right.MANAGE, topic.name, one.partition_index
                )
                answer.low_watermark = await partition.delete_records(one.offset)
                note(context, "delete records of", f"{topic.name}:{one.partition_index}")
            except KafkaRefusal as error:
                answer.error_code = error.reason
            partitions.append(answer)
        topics.append(DeleteRecordsTopicResponse(name=topic.name, partitions=partitions))
    return DeleteRecordsResponse(topics=topics)
