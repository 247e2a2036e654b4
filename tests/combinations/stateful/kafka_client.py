"""The requests that the steps send over Kafka's protocol."""

import asyncio
import functools
import struct
from collections import Counter
from types import SimpleNamespace

from crc32c import crc32c
from tests.combinations.stateful.reference import Row
from tests.kit.kafka_sim.client import GROUP, TRANSACTION, Failed, SimClient
from tests.kit.kafka_sim.ledger import Ledger, Partition, Topic
from tests.kit.kafka_sim.readers import batches_in

from woodpecker.kafka.wire import groups_api, records_api, topics_api, transactions_api
from woodpecker.kafka.wire import transaction_admin_api as admin_api
from woodpecker.kafka.wire.errors import Error
from woodpecker.streaming.codec.kafka_records import (
    CONTROL,
    TRANSACTIONAL,
    Record,
    pack,
    read_head,
    unpack,
)

EARLIEST, LATEST = -2, -1
GROUP_ID, TRANSACTIONAL_ID = "group", "writer"


def _only_partition(response):
    return response.topics[0].partitions[0]


def _only_added_partition(response):
    (result,) = response.results_by_topic_v3_and_below[0].results_by_partition
    return SimpleNamespace(error_code=result.partition_error_code)


class KafkaClient:
    """A client of one topic, which retries while leaders change."""

    def __init__(self, cluster, topic, transactional_id=TRANSACTIONAL_ID, group=GROUP_ID):
        self.transactional_id, self._group = transactional_id, group
        self._client = SimClient(cluster.town, Ledger(()), cluster.application)
        self._runtime = cluster.application.runtime
        self._topic = topic
        self._route = functools.cache(lambda index: Partition(topic=Topic(name=topic), index=index))
        # The producer id and epoch by transactional id. None is the idempotent producer.
        self._producers = {}
        self._sequences = Counter()

    def moved_to(self, cluster):
        """Return a client of another cluster that has the same producer ids."""
        moved = KafkaClient(cluster, self._topic, self.transactional_id)
        moved._producers = dict(self._producers)
        return moved

    async def _ask_leader(self, partition, request, pick=_only_partition):
        return await self._client.to_leader(self._route(partition), request, pick)

    async def init_producer(self, transactional_id):
        """Start a producer. This aborts the open transaction of its predecessor."""
        request = records_api.InitProducerIdRequest(
            transactional_id=transactional_id, transaction_timeout_ms=3_600_000
        )
        found = await self._client.to_coordinator(TRANSACTION, self.transactional_id, request)
        self._producers[transactional_id] = found.producer_id, found.producer_epoch

    async def produce(self, partition, messages, transactional_id=None):
        """Write one batch, and return its first offset."""
        if transactional_id not in self._producers:
            await self.init_producer(transactional_id)
        if transactional_id:
            await self._add_to_transaction(partition)
        producer, now_ms = self._producers[transactional_id], self._runtime.now_us() // 1000
        records = [Record(at, now_ms, one.key, one.value) for at, one in enumerate(messages)]
        batch = bytearray(pack(records, base_offset=0))
        struct.pack_into(">h", batch, 21, TRANSACTIONAL if transactional_id else 0)
        struct.pack_into(">qhi", batch, 43, *producer, self._sequences[producer, partition])
        struct.pack_into(">I", batch, 17, crc32c(bytes(batch[21:])))
        self._sequences[producer, partition] += len(records)
        data = [records_api.ProducePartition(index=partition, records=bytes(batch))]
        request = records_api.ProduceRequest(
            transactional_id=transactional_id,
            acks=-1,
            timeout_ms=3_000,
            topic_data=[records_api.ProduceTopic(name=self._topic, partition_data=data)],
        )
        response = await self._ask_leader(
            partition, request, lambda found: found.responses[0].partition_responses[0]
        )
        return response.base_offset

    async def _add_to_transaction(self, partition):
        producer, epoch = self._producers[self.transactional_id]
        topic = transactions_api.AddedTopic(name=self._topic, partitions=[partition])
        request = transactions_api.AddPartitionsToTxnRequest(
            v3_and_below_transactional_id=self.transactional_id,
            v3_and_below_producer_id=producer,
            v3_and_below_producer_epoch=epoch,
            v3_and_below_topics=[topic],
        )
        await self._client.to_coordinator(
            TRANSACTION, self.transactional_id, request, _only_added_partition
        )

    async def end_transaction(self, *, commit):
        producer, epoch = self._producers[self.transactional_id]
        request = transactions_api.EndTxnRequest(
            transactional_id=self.transactional_id,
            producer_id=producer,
            producer_epoch=epoch,
            committed=commit,
        )
        await self._client.to_coordinator(TRANSACTION, self.transactional_id, request)

    async def complete_transaction(self):
        """Wait until the last transaction is recorded as complete, which leaves no spares."""
        request = admin_api.DescribeTransactionsRequest(transactional_ids=[self.transactional_id])
        while self.transactional_id in self._producers:
            found = await self._client.to_coordinator(
                TRANSACTION, self.transactional_id, request, lambda one: one.transaction_states[0]
            )
            if not found.transaction_state.startswith("Prepare"):
                return
            await asyncio.sleep(0.05)

    async def list_offset(self, partition, time_ms, *, committed=True):
        asked = records_api.ListOffsetsPartition(partition_index=partition, timestamp=time_ms)
        request = records_api.ListOffsetsRequest(
            isolation_level=int(committed),
            topics=[records_api.ListOffsetsTopic(name=self._topic, partitions=[asked])],
        )
        return (await self._ask_leader(partition, request)).offset

    async def read(self, partition, offset, *, committed=True, max_bytes=1 << 20):
        """Return the rows from an offset to the end, or None if the offset is out of range."""
        rows = []
        while response := await self._fetch(partition, offset, committed, max_bytes):
            for batch in batches_in(b"".join(response.records)):
                head = read_head(batch)
                for record in () if head.attributes & CONTROL else unpack(batch):
                    # Kafka's clients skip the part of a batch that lies before their position.
                    at = head.base_offset + record.offset_delta
                    if at >= offset:
                        rows.append(Row(partition, at, record.key, record.value))
                offset = max(offset, head.base_offset + head.span)
            if offset >= (response.last_stable_offset if committed else response.high_watermark):
                return rows
        return None

    async def _fetch(self, partition, offset, committed, max_bytes):
        asked = records_api.FetchPartition(
            partition=partition, fetch_offset=offset, partition_max_bytes=max_bytes
        )
        request = records_api.FetchRequest(
            max_wait_ms=100,
            min_bytes=1,
            isolation_level=int(committed),
            topics=[records_api.FetchTopic(topic=self._topic, partitions=[asked])],
        )
        try:
            return await self._ask_leader(
                partition, request, lambda found: found.responses[0].partitions[0]
            )
        except Failed as failed:
            if failed.error is not Error.OFFSET_OUT_OF_RANGE:
                raise
            return None

    async def commit(self, partition, offset):
        offsets = [
            groups_api.CommittedPartition(partition_index=partition, committed_offset=offset)
        ]
        topics = [groups_api.CommittedTopic(name=self._topic, partitions=offsets)]
        request = groups_api.OffsetCommitRequest(group_id=self._group, topics=topics)
        await self._client.to_coordinator(GROUP, self._group, request, _only_partition)

    async def committed(self, partition):
        topics = [groups_api.OffsetFetchTopic(name=self._topic, partition_indexes=[partition])]
        request = groups_api.OffsetFetchRequest(
            groups=[groups_api.OffsetFetchGroup(group_id=self._group, topics=topics)]
        )
        found = await self._client.to_coordinator(
            GROUP, self._group, request, lambda found: found.groups[0]
        )
        return _only_partition(found).committed_offset

    async def delete_records(self, partition, offset):
        """Delete the records below an offset, and return the partition's new start."""
        asked = records_api.DeleteRecordsPartition(partition_index=partition, offset=offset)
        topics = [records_api.DeleteRecordsTopic(name=self._topic, partitions=[asked])]
        request = records_api.DeleteRecordsRequest(topics=topics, timeout_ms=3_000)
        return (await self._ask_leader(partition, request)).low_watermark

    async def create_partitions(self, count):
        topics = [topics_api.GrownTopic(name=self._topic, count=count)]
        request = topics_api.CreatePartitionsRequest(topics=topics, timeout_ms=3_000)
        await self._client.to_anybody(request, lambda found: found.results[0])
