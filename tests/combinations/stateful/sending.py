"""The steps that write messages."""

import asyncio
from dataclasses import dataclass, field

from tests.combinations.stateful.cluster import LARGE_BYTES
from tests.combinations.stateful.kafka_client import LATEST, TRANSACTIONAL_ID
from tests.combinations.stateful.reference import (
    ABORTED,
    COMMITTED,
    OPEN,
    Entry,
    require,
    require_equal,
)
from tests.combinations.stateful.step import Step, one_of
from tests.combinations.stateful.trial import NAME, NEIGHBOUR
from tests.kit.kafka_sim.client import Failed

import woodpecker as wp
from woodpecker.kafka.wire.errors import Error


def messages_of(entries):
    return [wp.Message(one.value, key=one.key) for one in entries]


def writes(run):
    """Mark a step that a mirror must refuse."""

    async def checked(step, trial):
        if not trial.reference.is_mirrored:
            await run(step, trial)
            return
        ends = [one.end for one in trial.reference.partitions]
        try:
            await run(step, trial)
        except wp.WoodpeckerError as error:
            require("read-only mirror" in str(error), "a mirror's refusal is unclear", error)
        except Failed as failed:
            require_equal(failed.error, Error.POLICY_VIOLATION, "a mirror's error code")
            if isinstance(step, KafkaTransaction):
                await trial.kafka.end_transaction(commit=False)
                # This records the abort as complete. A new leader would otherwise repeat its
                # marker, which takes an offset if the mirror has been promoted by then.
                await trial.kafka.init_producer(TRANSACTIONAL_ID)
        is_same = ends == [one.end for one in trial.reference.partitions]
        require(is_same and trial.transaction is None, "a mirror accepts a write", step)

    checked.writes = True
    return checked


class Send(Step):
    """A native producer writes to one partition."""

    weight = 5

    how: str = one_of("send_many", "send_many", "send", "submit", "large", "delete", "ephemeral")
    partition: int = one_of(0, -1, 1)
    count: int = one_of(1, 3, 6)
    keys: str = one_of("a", "ab", "bcd", "")

    @writes
    async def run(self, trial):
        partition = trial.reference.partition(self.partition)
        entries = trial.new_entries(self.count, self.keys)
        if self.how == "large":
            entries = trial.new_entries(1, self.keys, LARGE_BYTES)
        elif self.how == "delete":
            entries = [Entry(key=key.encode(), sent_s=trial.now_s) for key in self.keys]
        async with (await trial.handle_of(partition)).producer() as producer:
            if self.how == "ephemeral":
                await producer.send_many(messages_of(entries), ephemeral=True)
                return
            for entry, position in zip(entries, await self._send(producer, entries), strict=True):
                entry.position = position
        trial.reference.append(partition, entries, trial.now_s)

    async def _send(self, producer, entries):
        match self.how:
            case "send_many":
                return await producer.send_many(messages_of(entries))
            case "submit":
                return await asyncio.gather(*map(producer.submit, messages_of(entries)))
            case "delete":
                return [await producer.delete(one.key) for one in entries]
        return [await producer.send(one) for one in messages_of(entries)]


class SendByKey(Step):
    """A producer of the whole channel, which keeps running, chooses the partitions."""

    keys: str = one_of("a", "abcd")

    @writes
    async def run(self, trial):
        trial.producer = trial.producer or await trial.old_handle.producer().open()
        partitions = trial.reference.partitions
        for entry in trial.new_entries(len(self.keys), self.keys):
            entry.position = await trial.producer.send(entry.value, key=entry.key)
            ends = [
                await trial.kafka.list_offset(one.number, LATEST, committed=False)
                for one in partitions
            ]
            grown = [one for one in partitions if ends[one.number] > one.end]
            require_equal(len(grown), 1, "the number of partitions that got the message")
            trial.reference.append(grown[0], [entry], trial.now_s)


class SendToNeighbour(Step):
    """Another channel's messages come between ours in the shared logs."""

    async def run(self, trial):
        neighbour = await trial.client.open_channel(NEIGHBOUR)
        for number in range(neighbour.partitions):
            async with neighbour.partition(number).producer() as producer:
                await producer.send_many(messages_of(trial.new_entries(4, "a")))


class Broadcast(Step):
    @writes
    async def run(self, trial):
        (sent,) = trial.new_entries(1, "")
        key, is_barrier = f"at-{len(trial.moments)}", len(trial.moments) % 3 > 0
        await trial.client.broadcast([NAME, NEIGHBOUR], sent.value, key=key, barrier=is_barrier)
        for partition in trial.reference.partitions:
            entry = Entry(value=sent.value, sent_s=sent.sent_s, is_barrier=is_barrier)
            trial.reference.append(partition, [entry], trial.now_s)


class Produce(Step):
    """An idempotent Kafka producer writes one batch."""

    weight = 3

    partition: int = one_of(0, -1, 1)
    count: int = one_of(1, 3, 6)
    keys: str = one_of("a", "ab", "bcd", "")

    @writes
    async def run(self, trial):
        await produce(trial, self.partition, trial.new_entries(self.count, self.keys))


async def produce(trial, number, entries, transactional_id=None):
    partition = trial.reference.partition(number)
    offset = await trial.kafka.produce(partition.number, entries, transactional_id)
    require_equal(offset, partition.end, "the offset of a new batch")
    trial.reference.append(partition, entries, trial.now_s, as_unit=True)


class KafkaTransaction(Step):
    """Adds a batch to the Kafka transaction, which can stay open during later steps."""

    weight = 2

    partition: int = one_of(0, -1)
    count: int = one_of(1, 3, 0)
    then: str = one_of("commit", "abort", "stay open")

    @writes
    async def run(self, trial):
        entries = trial.new_entries(self.count, "ab")
        for entry in entries:
            entry.state = OPEN
        if entries:
            # A failover would mark an unclaimed spare, at an offset that depends on the timing of
            # later steps. ``chaining.py`` has such failovers at known moments.
            if len(trial.reference.partitions) > 1 and not trial.reference.has_open_transaction:
                await trial.kafka.complete_transaction()
            await produce(trial, self.partition, entries, TRANSACTIONAL_ID)
        if self.then != "stay open" and trial.reference.has_open_transaction:
            commit = self.then == "commit"
            await trial.kafka.end_transaction(commit=commit)
            trial.reference.end_transaction(COMMITTED if commit else ABORTED, trial.now_s)


@dataclass
class _OpenTransaction:
    partition: object
    producer: object
    native: object
    entries: list = field(default_factory=list)
    has_changed_leader: bool = False

    async def end(self, *, commit):
        error = None if commit else RuntimeError("the application gives up")
        async with self.producer:
            await self.native.__aexit__(error and type(error), error, None)


class Transaction(Step):
    """Adds messages to the native transaction, which can stay open during later steps."""

    weight = 2

    partition: int = one_of(0, -1)
    count: int = one_of(1, 3)
    then: str = one_of("commit", "abort", "stay open")

    @writes
    async def run(self, trial):
        if trial.transaction is None:
            partition = trial.reference.partition(self.partition)
            producer = await (await trial.handle_of(partition)).producer("named").open()
            native = await producer.transaction(keep_alive_s=60).__aenter__()
            trial.transaction = _OpenTransaction(partition, producer, native)
        transaction, trial.transaction = trial.transaction, None
        try:
            await self._continue(trial, transaction)
        except wp.Aborted as error:
            require(transaction.has_changed_leader, "a transaction is aborted", error)

    async def _continue(self, trial, transaction):
        entries = trial.new_entries(self.count, "ab")
        transaction.entries += entries
        await transaction.native.send_many(messages_of(entries))
        if self.then == "stay open":
            trial.transaction = transaction
            return
        for entry in transaction.entries:
            entry.sent_s = trial.now_s
        await transaction.end(commit=self.then == "commit")
        if self.then == "commit":
            partition = transaction.partition
            trial.reference.append(partition, transaction.entries, trial.now_s, as_unit=True)
