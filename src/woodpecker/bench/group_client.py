"""A Kafka client for groups and transactions, so light that one process can run thousands."""

import asyncio
import struct
import time
from collections.abc import Awaitable, Callable
from itertools import count
from typing import Any

from woodpecker.base.host.machine import now
from woodpecker.bench.company.tenants import commit_request
from woodpecker.bench.error_codes import check
from woodpecker.bench.membership import Membership
from woodpecker.errors import Unavailable
from woodpecker.kafka.admin.client import KafkaClient
from woodpecker.kafka.wire import groups_api, transactions_api
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.records_api import (
    InitProducerIdRequest,
    ProducePartition,
    ProduceRequest,
    ProduceTopic,
)
from woodpecker.streaming.codec.kafka_compression import crc32c
from woodpecker.streaming.codec.kafka_records import TRANSACTIONAL, Record, pack

PARTITIONS = 8
CRC_AT, ATTRIBUTES_AT, PRODUCER_AT = 17, 21, 43  # in the header of a batch
SESSION_MS, PATIENCE_S, AGAIN_S = 300_000, 60.0, 0.02


class GroupClient:
    """One connection, with a group of its own and a transactional id of the same name."""

    def __init__(self, broker: KafkaClient, topic: str, name: str) -> None:
        self._ask, self._topic, self._name = broker.ask, topic, name
        self._offsets, self._sequences = count(1), count()
        self._membership = Membership(name, session_ms=SESSION_MS, rebalance_ms=SESSION_MS)
        self._producer = self._epoch = -1

    async def find_coordinators(self) -> None:
        """Ask for both coordinators, which makes Kafka create their topics."""
        for kind in (0, 1):
            request = groups_api.FindCoordinatorRequest(key=self._name, key_type=kind)
            check((await self._ask(request)).error_code)

    async def join(self) -> None:
        """Join the group, and register the transactional id."""
        await self._membership.join(self._ask)
        await self.register()

    async def register(self) -> None:
        """Register the transactional id."""
        init = InitProducerIdRequest(transactional_id=self._name, transaction_timeout_ms=SESSION_MS)
        producer = await self._ask(init)
        check(producer.error_code)
        self._producer, self._epoch = producer.producer_id, producer.producer_epoch

    async def heartbeat(self) -> None:
        """Send a heartbeat as the group's member."""
        check((await self._ask(self._membership.heartbeat_request())).error_code)

    async def commit(self, group: str = "", partitions: int = PARTITIONS) -> None:
        """Commit an offset for each of the first partitions."""
        group = group or f"{self._name}-offsets"
        request = commit_request(group, self._topic, next(self._offsets), partitions)
        check((await self._ask(request)).topics[0].partitions[0].error_code)

    async def transact(self, partition: int = 0, value: bytes = b"") -> None:
        """Do one step of an exactly-once application. Without ``value``, it produces nothing."""
        name, producer, epoch, api = self._name, self._producer, self._epoch, transactions_api
        ids: dict[str, Any] = {
            "transactional_id": name,
            "producer_id": producer,
            "producer_epoch": epoch,
        }
        add = api.AddPartitionsToTxnRequest(
            v3_and_below_transactional_id=name,
            v3_and_below_producer_id=producer,
            v3_and_below_producer_epoch=epoch,
            v3_and_below_topics=[api.AddedTopic(name=self._topic, partitions=[partition])],
        )
        for attempt in count():
            (added,) = (await self._ask(add)).results_by_topic_v3_and_below
            code = added.results_by_partition[0].partition_error_code
            if code != Error.CONCURRENT_TRANSACTIONS:
                check(code)
                break
            # Kafka answers a commit before it has written the markers. Without a growing pause,
            # the retries of so many clients would keep it from writing them.
            await asyncio.sleep(min(1.0, AGAIN_S * 2**attempt))
        if value:
            await self._produce(partition, value)
        group = f"{name}-offsets"
        check((await self._ask(api.AddOffsetsToTxnRequest(group_id=group, **ids))).error_code)
        offset = api.TxnCommittedPartition(partition_index=0, committed_offset=next(self._offsets))
        topics = [api.TxnCommittedTopic(name=self._topic, partitions=[offset])]
        commit = api.TxnOffsetCommitRequest(group_id=group, topics=topics, **ids)
        check((await self._ask(commit)).topics[0].partitions[0].error_code)
        check((await self._ask(api.EndTxnRequest(committed=True, **ids))).error_code)

    async def _produce(self, partition: int, value: bytes) -> None:
        batch = bytearray(pack([Record(0, int(time.time() * 1000), None, value)], base_offset=0))
        struct.pack_into(">h", batch, ATTRIBUTES_AT, TRANSACTIONAL)
        struct.pack_into(
            ">qhi", batch, PRODUCER_AT, self._producer, self._epoch, next(self._sequences)
        )
        struct.pack_into(">I", batch, CRC_AT, crc32c(batch[ATTRIBUTES_AT:]))
        data = [ProducePartition(index=partition, records=bytes(batch))]
        request = ProduceRequest(
            transactional_id=self._name,
            acks=-1,
            timeout_ms=SESSION_MS,
            topic_data=[ProduceTopic(name=self._topic, partition_data=data)],
        )
        check((await self._ask(request)).responses[0].partition_responses[0].error_code)


async def patiently(step: Callable[[], Awaitable[None]]) -> None:
    """Repeat a step until a server that has just started accepts it. Raises: Unavailable."""
    until = now() + PATIENCE_S
    while True:
        try:
            return await step()
        except Unavailable:
            if now() > until:
                raise
        await asyncio.sleep(AGAIN_S)
