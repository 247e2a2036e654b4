"""Handles ListOffsets, OffsetForLeaderEpoch and DeleteRecords."""

from collections.abc import Iterator
from contextlib import contextmanager
from itertools import islice

from woodpecker.base.runtime.waves import in_pool
from woodpecker.kafka.api.login import note, open_partition
from woodpecker.kafka.backend.partition import LedPartition
from woodpecker.kafka.context import RequestContext
from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.kafka.wire.records_api import (
    READ_COMMITTED,
    DeleteRecordsPartition,
    DeleteRecordsPartitionResponse,
    DeleteRecordsRequest,
    DeleteRecordsResponse,
    DeleteRecordsTopicResponse,
    EpochEndOffset,
    LeaderEpochPartition,
    LeaderEpochRequest,
    LeaderEpochResponse,
    LeaderEpochTopicResponse,
    ListOffsetsPartition,
    ListOffsetsPartitionResponse,
    ListOffsetsRequest,
    ListOffsetsResponse,
    ListOffsetsTopicResponse,
)
from woodpecker.streaming.core.access.permissions import Action
from woodpecker.streaming.core.channels.leader_epochs import end_of_deleted

LATEST, EARLIEST, MAX_TIMESTAMP = -1, -2, -3
# These ask about tiered storage. As in a Kafka without it, everything is local and nothing is tiered.
EARLIEST_LOCAL, LATEST_TIERED = -4, -5
FIRST_VERSIONS = {EARLIEST_LOCAL: 8, LATEST_TIERED: 9}
# Partitions that are looked up together share a proof of ownership, and a write of their starts.
AT_ONCE = 64
# Finding an end reads no messages, so many more partitions can wait for the same proof.
ENDS_AT_ONCE = 1024


async def list_offsets(context: RequestContext, request: ListOffsetsRequest) -> ListOffsetsResponse:
    """Return each partition's latest or earliest offset, or find an offset by its timestamp."""
    committed, version = request.isolation_level == READ_COMMITTED, context.session.version
    topics, opened = [], []
    for topic in request.topics:
        answers = []
        for wanted in topic.partitions:
            answers.append(ListOffsetsPartitionResponse(partition_index=wanted.partition_index))
            with _reporting(context, topic.name, answers[-1]):
                partition = await open_partition(
                    context, Action.READ_OFFSETS, topic.name, wanted.partition_index
                )
                opened.append((topic.name, partition, wanted, answers[-1]))
        topics.append(ListOffsetsTopicResponse(name=topic.name, partitions=answers))

    async def look_up(
        lookup: tuple[str, LedPartition, ListOffsetsPartition, ListOffsetsPartitionResponse],
    ) -> None:
        name, partition, asked, answer = lookup
        with _reporting(context, name, answer):
            if version < FIRST_VERSIONS.get(asked.timestamp, 0):
                raise KafkaRefusal(
                    Error.UNSUPPORTED_VERSION, "this timestamp needs a later version"
                )
            await _fill(answer, partition, asked.timestamp, committed=committed)
            if answer.offset >= 0 and asked.max_num_offsets > 0:
                answer.old_style_offsets = (answer.offset,)

    # Many clients send one request for each partition, and these can share a proof of ownership. A
    # search by time reads messages, so a connection runs only a limited number at a time.
    if all(asked.timestamp in (LATEST, EARLIEST) for _, _, asked, _ in opened):
        context.session.free_connection()
    elif len(opened) == 1:
        context.session.free_for_read()
    wants_ends = all(asked.timestamp == LATEST for _, _, asked, _ in opened)
    await in_pool(look_up, opened, ENDS_AT_ONCE if wants_ends else AT_ONCE)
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
    answer: ListOffsetsPartitionResponse, partition: LedPartition, time_ms: int, *, committed: bool
) -> None:
    answer.leader_epoch = partition.leader_epoch
    found = None
    if time_ms == LATEST:
        answer.offset = await partition.end_offset(committed=committed)
    elif time_ms in (EARLIEST, EARLIEST_LOCAL):
        answer.offset = await partition.start_offset()
    elif time_ms == LATEST_TIERED:
        answer.leader_epoch = -1
    elif time_ms == MAX_TIMESTAMP:
        found = await partition.find_newest(committed=committed)
    elif time_ms < 0:
        answer.error_code = Error.UNSUPPORTED_VERSION
    else:
        found = await partition.find_time(time_ms, committed=committed)
    if found is not None:
        answer.offset, answer.timestamp = found.offset, found.time_ms
        answer.leader_epoch = found.leader_epoch
    elif answer.offset < 0:
        answer.leader_epoch = -1


async def leader_epochs(
    context: RequestContext, request: LeaderEpochRequest
) -> LeaderEpochResponse:
    """Report the log end for every epoch, unless a deletion, a restore or a loss has cut it off."""
    asked = [(topic.topic, partition) for topic in request.topics for partition in topic.partitions]
    answers = iter(await in_pool(lambda query: _epoch_end(context, *query), asked, ENDS_AT_ONCE))
    topics = []
    for topic in request.topics:
        partitions = list(islice(answers, len(topic.partitions)))
        topics.append(LeaderEpochTopicResponse(topic=topic.topic, partitions=partitions))
    return LeaderEpochResponse(topics=topics)


async def _epoch_end(
    context: RequestContext, topic: str, asked: LeaderEpochPartition
) -> EpochEndOffset:
    answer = EpochEndOffset(partition=asked.partition)
    try:
        partition = await open_partition(context, Action.READ_OFFSETS, topic, asked.partition)
        if asked.leader_epoch > partition.leader_epoch:
            answer.error_code = Error.UNKNOWN_LEADER_EPOCH
        elif end := end_of_deleted(
            asked.leader_epoch, partition.epochs.first, partition.restored_end
        ):
            answer.leader_epoch, answer.end_offset = end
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
    asked = [(topic.name, partition) for topic in request.topics for partition in topic.partitions]
    answers = iter(
        await in_pool(lambda deletion: _delete_below(context, *deletion), asked, AT_ONCE)
    )
    topics = []
    for topic in request.topics:
        partitions = list(islice(answers, len(topic.partitions)))
        topics.append(DeleteRecordsTopicResponse(name=topic.name, partitions=partitions))
    return DeleteRecordsResponse(topics=topics)


async def _delete_below(
    context: RequestContext, topic: str, asked: DeleteRecordsPartition
) -> DeleteRecordsPartitionResponse:
    answer = DeleteRecordsPartitionResponse(partition_index=asked.partition_index)
    try:
        partition = await open_partition(context, Action.TRIM, topic, asked.partition_index)
        answer.low_watermark = await partition.delete_records(asked.offset)
        note(context, "delete records of", f"{topic}:{asked.partition_index}")
    except KafkaRefusal as error:
        answer.error_code = error.reason
    return answer
