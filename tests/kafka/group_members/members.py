"""Runs a member of a classic group with each of several client libraries.

A member is started as ``PROGRAM ADDRESSES GROUP TOPICS``. It begins at the earliest offset, prints
``read VALUE`` for each message, commits after each poll, and prints ``error WHAT`` if that fails.
"""

import asyncio
import os
import signal
import sys
import uuid
from contextlib import asynccontextmanager, closing, contextmanager, suppress
from pathlib import Path

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from tests.kafka.conftest import CACHE, built_by_go, built_by_javac, node_with
from tests.processes import running_async

from woodpecker.base.runtime.tasks import cancel_and_wait
from woodpecker.bench.peers.kafka_server import kafka_jars

WAIT_S = 60
LIBRARIES = ("java", "librdkafka", "franz", "kafkajs")
PYTHON_LIBRARIES = ("kafka-python", "aiokafka")  # These commit on a timer, and print no errors.


async def program_of(library, directory):
    """Return the command and the environment of this library's member."""
    here = Path(__file__).parent
    match library:
        case "java":
            jars = await kafka_jars(CACHE)
            return await asyncio.to_thread(built_by_javac, jars, here / "Member.java"), {}
        case "franz":
            words = directory / library, "build", "./franz-member"
            return [await asyncio.to_thread(built_by_go, *words)], {}
        case "kafkajs":
            return ["node", here / "member.js"], await asyncio.to_thread(node_with, "kafkajs@2.2.4")
        case "kafka-python" | "aiokafka":
            return [sys.executable, here / "python_member.py", library], {}
        case _:
            return [sys.executable, here / "member.py"], {}


async def until(is_so, wait_s=WAIT_S):
    """Return whether a blocking check has become true in time."""
    with suppress(TimeoutError):
        async with asyncio.timeout(wait_s):
            while not await asyncio.to_thread(is_so):
                await asyncio.sleep(0.1)
            return True
    return False


class Topics:
    """Creates, deletes and fills topics of one partition."""

    def __init__(self, address):
        self.address = address
        self._settings = {"bootstrap.servers": address, "log_level": 0}

    async def create(self, name):
        admin = AdminClient(self._settings)
        # Kafka may still be deleting the previous one.
        assert await until(lambda: not admin.create_topics([NewTopic(name, 1)])[name].exception())

    async def recreate(self, name):
        admin = AdminClient(self._settings)
        await asyncio.to_thread(admin.delete_topics([name])[name].result, WAIT_S)
        await self.create(name)

    async def write(self, name, count, partition=0):
        """Return the values, none of which is ever used again."""
        producer, errors = Producer(self._settings | {"enable.idempotence": True}), []
        values = [uuid.uuid4().hex for _ in range(count)]
        for value in values:
            producer.produce(
                name, value, partition=partition, on_delivery=lambda error, _: errors.append(error)
            )
        assert not await asyncio.to_thread(producer.flush, WAIT_S)
        assert not any(errors)
        return values

    def committed(self, group, name):
        asking = Consumer(self._settings | {"group.id": group})
        with closing(asking), suppress(KafkaException):
            return asking.committed([TopicPartition(name, 0)], 10)[0].offset
        return None


class Member:
    """A running member, with the values that it has read and the errors of its commits."""

    def __init__(self, process, topics, group):
        self.read, self.errors = [], []
        self._process, self._topics, self._group = process, topics, group

    async def listen(self):
        async for line in self._process.stdout:
            kind, _, rest = line.decode().strip().partition(" ")
            (self.read if kind == "read" else self.errors).append(rest)

    async def gets(self, values, wait_s=WAIT_S):
        """Wait for the last of these values, and return those that are missing."""
        await until(lambda: values[-1] in self.read, wait_s)
        return [one for one in values if one not in self.read]

    async def commits(self, name, offset, wait_s=WAIT_S):
        return await until(lambda: self._topics.committed(self._group, name) == offset, wait_s)

    @contextmanager
    def busy(self):
        """Keep it from running, as if it were working on a message."""
        self._process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self._process.send_signal(signal.SIGCONT)


@asynccontextmanager
async def member_of(program, topics, *names):
    """Run the only member of a new group."""
    (argv, env), group = program, uuid.uuid4().hex
    argv = *argv, topics.address, group, ",".join(names)
    async with running_async(argv, env=os.environ | env) as process:
        member = Member(process, topics, group)
        listening = asyncio.ensure_future(member.listen())
        try:
            yield member
        finally:
            await cancel_and_wait(listening)
