"""The simulated programs that write: transactional, idempotent and native producers."""

import asyncio
import struct
from collections import Counter
from contextlib import AsyncExitStack
from types import SimpleNamespace
from typing import Any

from tests.kit.kafka_sim.client import (
    GROUP,
    TRANSACTION,
    Deleted,
    Failed,
    whole,
)
from tests.kit.kafka_sim.ledger import (
    NUMBER_HEADER,
    Partition,
    Transaction,
    Write,
)
from tests.kit.kafka_sim.plan import KEPT, TRANSACTION_TIMEOUT_MS
from tests.kit.kafka_sim.user import User
from tests.kit.stream_sim.senders import BORNE
from tests.kit.stream_sim.town import AGAIN_S

from woodpecker.errors import Aborted, NotFound
from woodpecker.kafka.wire import groups_api, records_api
from woodpecker.kafka.wire import transactions_api as txn_api
from woodpecker.kafka.wire.errors import Error
from woodpecker.streaming.client.channel import Channel
from woodpecker.streaming.client.messages import Message
from woodpecker.streaming.client.write.producer import Producer
from woodpecker.streaming.codec.kafka_compression import crc32c
from woodpecker.streaming.codec.kafka_records import HEAD, TRANSACTIONAL, Record, pack

KEYS = (b"a", b"b", b"c", b"d")
TOMBSTONES = 0.2
# After these errors a real producer must be initialized again.
FENCED = frozenset({Error.PRODUCER_FENCED, Error.INVALID_PRODUCER_EPOCH, Error.UNKNOWN_PRODUCER_ID})
_CRC_AT, _COVERED_FROM = 17, 21


class Writer(User):
    """Makes records that nobody else makes, and enters them in the ledger."""

    def new_write(
        self, partition: Partition, writer: str, transaction: Transaction | None = None
    ) -> Write:
        """Return a new record for a partition."""
        number = next(self.town.numbers)
        is_tombstone = partition.topic.is_compacted and self.rng.random() < TOMBSTONES
        write = partition.writes[number] = Write(
            number=number,
            writer=writer,
            key=self.rng.choice(KEYS),
            value=None if is_tombstone else b"%d." % number * self.rng.choice((1, 1, 30)),
            sent_s=self.town.loop.time(),
            transaction=transaction,
        )
        return write


class KafkaWriter(Writer):
    """An idempotent producer. It sends each batch until it is acknowledged."""

    transactional_id: str | None = None
    timeout_ms = TRANSACTION_TIMEOUT_MS
    producer = epoch = -1
    sequences: Counter[Partition]

    async def run(self) -> None:
        await self.initialize()
        while not self.machine.is_over:
            try:
                await self.produce(self.rng.choice(self.ledger.alive))
            except Deleted:
                await self.initialize()
            await self.pause()

    async def initialize(self) -> None:
        """Get a producer id and an epoch."""
        request = records_api.InitProducerIdRequest(
            transactional_id=self.transactional_id, transaction_timeout_ms=self.timeout_ms
        )
        if self.transactional_id is None:
            response = await self.kafka.to_anybody(request, whole)
        else:
            response = await self.kafka.to_coordinator(TRANSACTION, self.transactional_id, request)
        self.producer, self.epoch = response.producer_id, response.producer_epoch
        self.sequences = Counter()

    async def produce(self, partition: Partition, transaction: Transaction | None = None) -> None:
        """Write one batch. Raises: Failed, Deleted."""
        writer = f"{self.producer}/{self.epoch}"
        writes = [
            self.new_write(partition, writer, transaction) for _ in range(self.rng.randint(1, 3))
        ]
        batch = records_api.ProducePartition(
            index=partition.index, records=self._batch(writes, self.sequences[partition])
        )
        request = records_api.ProduceRequest(
            transactional_id=self.transactional_id,
            acks=-1,
            timeout_ms=3_000,
            topic_data=[
                records_api.ProduceTopic(name=partition.topic.name, partition_data=[batch])
            ],
        )
        response = await self.kafka.to_leader(
            partition, request, lambda found: found.responses[0].partition_responses[0]
        )
        self.sequences[partition] += len(writes)
        for offset, write in enumerate(writes, response.base_offset):
            write.is_acknowledged = True
            self.expect(partition.place(write, offset))

    def _batch(self, writes: list[Write], sequence: int) -> bytes:
        records = [
            Record(at, one.time_ms, one.key, one.value, ((NUMBER_HEADER, b"%d" % one.number),))
            for at, one in enumerate(writes)
        ]
        batch = bytearray(pack(records, base_offset=0))
        head = list(HEAD.unpack_from(batch))
        head[5] = 0 if self.transactional_id is None else TRANSACTIONAL
        head[9:12] = self.producer, self.epoch, sequence
        HEAD.pack_into(batch, 0, *head)
        struct.pack_into(">I", batch, _CRC_AT, crc32c(bytes(batch[_COVERED_FROM:])))
        return bytes(batch)


class TransactionalWriter(KafkaWriter):
    """Writes to several partitions and commits an offset in each transaction, or aborts it."""

    gives_up_requests = True

    async def run(self) -> None:
        name = "shared" if self.plan.rivals else self.machine.name.partition(".")[0]
        self.transactional_id = self._name = name
        while not self.machine.is_over:
            try:
                await self.initialize()
                await check_offset(self, name)
                while not self.machine.is_over:
                    await self._transact()
                    await self.pause(0.3)
            except Deleted:
                continue
            except Failed as failed:
                if failed.error not in FENCED:
                    raise
                self.town.coverage["transactional producer fenced"] += 1
                await self.pause()

    async def _transact(self) -> None:
        rng, number = self.rng, next(self.town.numbers)
        transaction = Transaction(transactional_id=self._name, number=number)
        self.ledger.transactions[number] = transaction
        witness = rng.choice([one for one in self.ledger.partitions if one.topic.name == KEPT])
        partitions = [witness, *rng.choices(self.ledger.alive, k=rng.randint(0, 3))]
        rng.shuffle(partitions)
        for at, partition in enumerate(partitions):
            if partition not in partitions[:at]:
                await self._add(partition)
            await self.produce(partition, transaction)
        if rng.random() < 0.5:
            transaction.has_offset = True
            await self._send_offset(number)
        if rng.random() < 0.15:
            # Readers and the archive meet an open transaction, which may also time out.
            await asyncio.sleep(rng.random() * TRANSACTION_TIMEOUT_MS * 1.5 / 1000)
        transaction.may_commit = rng.random() < 0.7
        request = txn_api.EndTxnRequest(**self._holder(), committed=transaction.may_commit)
        await self.kafka.to_coordinator(TRANSACTION, self._name, request)
        transaction.is_committed |= transaction.may_commit
        outcome = "committed" if transaction.may_commit else "aborted"
        self.town.coverage[f"Kafka transaction {outcome}"] += 1

    def _holder(self) -> dict[str, Any]:
        return {
            "transactional_id": self._name,
            "producer_id": self.producer,
            "producer_epoch": self.epoch,
        }

    async def _add(self, partition: Partition) -> None:
        topic = txn_api.AddedTopic(name=partition.topic.name, partitions=[partition.index])
        request = txn_api.AddPartitionsToTxnRequest(
            v3_and_below_transactional_id=self._name,
            v3_and_below_producer_id=self.producer,
            v3_and_below_producer_epoch=self.epoch,
            v3_and_below_topics=[topic],
        )

        def pick(response: txn_api.AddPartitionsToTxnResponse) -> object:
            (result,) = response.results_by_topic_v3_and_below[0].results_by_partition
            return SimpleNamespace(error_code=result.partition_error_code)

        await self.kafka.to_coordinator(TRANSACTION, self._name, request, pick)

    async def _send_offset(self, offset: int) -> None:
        added = txn_api.AddOffsetsToTxnRequest(**self._holder(), group_id=self._name)
        await self.kafka.to_coordinator(TRANSACTION, self._name, added)
        partition = txn_api.TxnCommittedPartition(partition_index=0, committed_offset=offset)
        request = txn_api.TxnOffsetCommitRequest(
            **self._holder(),
            group_id=self._name,
            topics=[txn_api.TxnCommittedTopic(name=KEPT, partitions=[partition])],
        )
        await self.kafka.to_coordinator(
            GROUP, self._name, request, lambda found: found.topics[0].partitions[0]
        )


class SteadyWriter(KafkaWriter):
    """Writes to every partition in turn, so that a stall of any log stalls it."""

    async def run(self) -> None:
        await self.initialize()
        while not self.machine.is_over:
            for partition in self.ledger.partitions:
                await self.produce(partition)
            self.ledger.rounds_s[self.machine.name] = self.town.loop.time()
            await self.pause(0.3)


class SteadyTransactionalWriter(TransactionalWriter):
    """Commits to all partitions at once, so that a broken link to its coordinator stalls it."""

    timeout_ms = 60_000  # the default of Kafka's clients

    async def _transact(self) -> None:
        transaction = Transaction(transactional_id=self._name, number=next(self.town.numbers))
        self.ledger.transactions[transaction.number] = transaction
        for partition in self.ledger.partitions:
            await self._add(partition)
            await self.produce(partition, transaction)
        transaction.may_commit = True
        request = txn_api.EndTxnRequest(**self._holder(), committed=True)
        await self.kafka.to_coordinator(TRANSACTION, self._name, request)
        transaction.is_committed = True
        self.ledger.rounds_s[self.machine.name] = self.town.loop.time()


async def check_offset(user: User, name: str) -> None:
    """Check that a group's stable offset is that of its id's newest committed transaction."""
    known = user.ledger.last_offset(name)
    topics = [groups_api.OffsetFetchTopic(name=KEPT, partition_indexes=[0])]
    request = groups_api.OffsetFetchRequest(
        groups=[groups_api.OffsetFetchGroup(group_id=name, topics=topics)], require_stable=True
    )

    def pick(response: groups_api.OffsetFetchResponse) -> object:
        (group,) = response.groups
        return group if group.error_code else group.topics[0].partitions[0]

    found = (await user.kafka.to_coordinator(GROUP, name, request, pick)).committed_offset
    if found < known:
        user.expect(f"group {name} has offset {found}, although {known} was committed")
    if found >= 0:
        user.saw_part_of(user.ledger.transactions[found], f"the offset of group {name}")


class NativeWriter(Writer):
    """Writes single messages and native transactions, which may stay open across a round."""

    async def run(self) -> None:
        async with self.town.client(self.machine, timeout_s=self.plan.timeout_s) as client:
            while not self.machine.is_over:
                partition = self.rng.choice(self.ledger.alive)
                try:
                    topic = await client.open_channel(partition.topic.name)
                    await self._write_some(partition, topic.partition(partition.index))
                except (*BORNE, NotFound) as error:
                    if isinstance(error, NotFound) and not self.ledger.may_be_deleted(partition):
                        raise
                    await asyncio.sleep(AGAIN_S)

    async def _write_some(self, partition: Partition, channel: Channel) -> None:
        # A write with an unknown outcome may arrive after those of the next producer.
        writer = f"native {next(self.town.numbers)}"
        async with channel.producer() as producer:
            for _ in range(4):
                if self.rng.random() < 0.4:
                    await self._transact(partition, producer, writer)
                else:
                    write = self.new_write(partition, writer)
                    write.position = await producer.send(_message(write))
                    write.is_acknowledged = True
                await self.pause(0.5)

    async def _transact(self, partition: Partition, producer: Producer, writer: str) -> None:
        transaction = Transaction(transactional_id=writer, number=next(self.town.numbers))
        try:
            async with producer.transaction() as native:
                for _ in range(self.rng.randint(1, 3)):
                    await native.send(_message(self.new_write(partition, writer, transaction)))
                    await self.pause()
                transaction.may_commit = True
        except Aborted:
            self.town.coverage["native transaction aborted"] += 1
        else:
            transaction.is_committed = True
            self.town.coverage["native transaction committed"] += 1


class SteadyNativeWriter(Writer):
    """Writes to every partition in turn, with producers that stay open."""

    async def run(self) -> None:
        async with AsyncExitStack() as stack:
            client = await stack.enter_async_context(self.town.client(self.machine, timeout_s=300))
            producers = {}
            for one in self.ledger.partitions:
                channel = (await client.open_channel(one.topic.name)).partition(one.index)
                producers[one] = await stack.enter_async_context(channel.producer())
            while not self.machine.is_over:
                for partition, producer in producers.items():
                    write = self.new_write(partition, self.machine.name)
                    write.position = await producer.send(_message(write))
                    write.is_acknowledged = True
                self.ledger.rounds_s[self.machine.name] = self.town.loop.time()
                await self.pause(0.3)


def _message(write: Write) -> Message:
    number = (NUMBER_HEADER, b"%d" % write.number)
    if write.value is None:
        return Message(b"", key=write.key, properties=(*Message.tombstone(write.key).pairs, number))
    return Message(write.value, key=write.key, properties=(number,))
