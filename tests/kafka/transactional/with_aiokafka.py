"""Interprets the commands of interpreters.py with aiokafka."""

import asyncio
import logging
import sys

from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, TopicPartition
from aiokafka.errors import KafkaError

ADDRESS, TOPIC = sys.argv[1:]
INPUT = TopicPartition(f"{TOPIC}-in", 0)


def consumer_with(isolation, **options):
    return AIOKafkaConsumer(
        bootstrap_servers=ADDRESS, isolation_level=isolation, enable_auto_commit=False, **options
    )


def shown(message):
    return f"{message.offset}={message.value.decode()}"


class Commands:
    def __init__(self):
        self.producers = {}
        self.consumer = self.place = None

    async def init(self, name, id, timeout_ms):
        self.producers[name] = AIOKafkaProducer(
            bootstrap_servers=ADDRESS,
            transactional_id=f"{TOPIC}-{id}",
            transaction_timeout_ms=int(timeout_ms),
        )
        await self.producers[name].start()

    async def begin(self, name):
        await self.producers[name].begin_transaction()

    async def commit(self, name):
        await self.producers[name].commit_transaction()

    async def abort(self, name):
        await self.producers[name].abort_transaction()

    async def send(self, name, partition, value):
        producer = self.producers[name]
        return (
            await producer.send_and_wait(TOPIC, value.encode(), partition=int(partition))
        ).offset

    async def offsets(self, name, offset):
        await self.producers[name].send_offsets_to_transaction({INPUT: int(offset)}, TOPIC)

    async def committed(self):
        async with consumer_with("read_committed", group_id=TOPIC) as consumer:
            return await consumer.committed(INPUT)

    async def end(self, isolation):
        async with consumer_with(isolation) as consumer:
            (offset,) = (await consumer.end_offsets([TopicPartition(TOPIC, 0)])).values()
            return offset

    async def open(self, partition, isolation, offset):
        if self.consumer is not None:
            await self.consumer.stop()
        self.consumer, self.place = consumer_with(isolation), TopicPartition(TOPIC, int(partition))
        await self.consumer.start()
        self.consumer.assign([self.place])
        self.consumer.seek(self.place, int(offset))

    async def next(self):
        return shown(await self.consumer.getone())

    async def position(self, least):
        while (found := await self.consumer.position(self.place)) < int(least):
            if unexpected := await self.consumer.getmany(timeout_ms=20):
                return shown(unexpected[self.place][0])
        return found


async def main():
    logging.disable()
    commands = Commands()
    while line := await asyncio.to_thread(sys.stdin.readline):
        verb, *words = line.split()
        try:
            answer = await getattr(commands, verb)(*words)
        except KafkaError as error:
            answer = f"error {type(error).__name__}"
        sys.stdout.write(f"{'ok' if answer is None else answer}\n")
        sys.stdout.flush()


asyncio.run(main())
