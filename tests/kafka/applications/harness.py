"""Runs an exactly-once application, feeds it numbered messages, and checks what it writes.

Each application reads the topic ``input`` and writes one message to ``output`` for each that it
reads, under the same key. The value is the number, and for an application with state also how many
messages that key has had. After writing message N, it blocks while the file ``hold-N`` exists.
"""

import asyncio
import time
from collections import defaultdict
from contextlib import asynccontextmanager, closing
from dataclasses import dataclass
from pathlib import Path

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from tests.processes import clean_env, spawn

KEYS, PARTITIONS = 10, 2
TIMEOUT_S = 150
# The test's own clients should not add to the pause after a restart.
QUICK = {"reconnect.backoff.max.ms": 200, "retry.backoff.max.ms": 200, "log_level": 0}


@dataclass(frozen=True)
class Application:
    argv: list[str]
    counts: bool
    reads_file: bool = False
    env: dict[str, str] | None = None


class Reader:
    """Collects the values of a topic by key, from its beginning."""

    def __init__(self, address, topic, isolation):
        options = {"group.id": "test", "enable.auto.commit": False, "isolation.level": isolation}
        options |= {"enable.partition.eof": True, "fetch.wait.max.ms": 100}
        self._consumer = Consumer({"bootstrap.servers": address} | options | QUICK)
        self._consumer.assign(
            [TopicPartition(topic, number, OFFSET_BEGINNING) for number in range(PARTITIONS)]
        )
        self.values = defaultdict(list)
        self.read_to_the_end = set()

    def poll(self):
        for message in self._consumer.consume(1000, 0):
            if not message.error():
                self.values[message.key()].append(message.value())
            elif message.error().code() == KafkaError._PARTITION_EOF:
                self.read_to_the_end.add(message.partition())
        return self

    def numbers(self):
        return [int(value.split()[0]) for values in self.values.values() for value in values]

    def close(self):
        self._consumer.close()


def count_messages(address, topic):
    with closing(Reader(address, topic, "read_committed")) as reader:
        while len(reader.poll().read_to_the_end) < PARTITIONS:
            time.sleep(0.05)
        return sum(map(len, reader.values.values()))


class Run:
    """One application on one server, in a directory of its own."""

    def __init__(self, application, address, directory: Path):
        self.application = application
        self.directory = directory
        self.fed = 0
        self._process = None
        self._log = directory / "application.log"
        directory.mkdir()
        (directory / "input.txt").touch()
        admin = AdminClient({"bootstrap.servers": address})
        topics = [NewTopic(name, PARTITIONS, 1) for name in ("input", "output")]
        for created in admin.create_topics(topics).values():
            created.result(TIMEOUT_S)
        self._connect(address)

    def _connect(self, address):
        self.address = address
        self._producer = Producer(
            {"bootstrap.servers": address, "enable.idempotence": True} | QUICK
        )
        self.committed = Reader(address, "output", "read_committed")
        self.uncommitted = Reader(address, "output", "read_uncommitted")

    def start(self):
        argv = [*self.application.argv, self.address]
        env = clean_env(TMPDIR=str(self.directory), **self.application.env or {})
        self._process = spawn(argv, cwd=self.directory, env=env, stdout=self._log, stderr=self._log)

    def kill(self):
        if self._process is not None:
            self._process.kill()
            self._process.wait()

    def stop(self):
        self._process.terminate()
        self._process.wait(TIMEOUT_S)

    def flush(self):
        assert self._producer.flush(TIMEOUT_S) == 0

    def move_to(self, address):
        """Uses another server from now on, whose output is read from its beginning."""
        self.close()
        self._connect(address)

    def close(self):
        self.kill()
        self._producer.purge()
        self._producer.flush(0)
        self.committed.close()
        self.uncommitted.close()

    def feed(self, count):
        messages = [(f"key{n % KEYS}", str(n)) for n in range(self.fed, self.fed + count)]
        self.fed += count
        if self.application.reads_file:
            with (self.directory / "input.txt").open("a") as file:
                file.write("".join(f"{key} {value}\n" for key, value in messages))
        else:
            for key, value in messages:
                self._producer.produce("input", value, key)

    def expected(self):
        values = defaultdict(list)
        for n in range(self.fed):
            value = f"{n} {n // KEYS + 1}" if self.application.counts else str(n)
            values[b"key%d" % (n % KEYS)].append(value.encode())
        return values

    async def until(self, condition, what):
        """Fails if the application ends first, or if it takes far too long."""
        deadline = asyncio.get_running_loop().time() + TIMEOUT_S
        while not condition():
            is_late = asyncio.get_running_loop().time() > deadline
            if is_late or self._process.poll() is not None:
                log = self._log.read_text(errors="replace")[-5000:]
                reason = "timed out" if is_late else "the application ended"
                raise AssertionError(f"{reason} while waiting until {what}:\n{log}")
            await asyncio.sleep(0.02)

    async def until_written(self, number):
        await self.until(
            lambda: number in self.uncommitted.poll().numbers(), f"message {number} is written"
        )

    async def check_output(self):
        """Waits for the output of everything fed so far, which must be exact."""
        await self.until(
            lambda: len(self.committed.poll().numbers()) >= self.fed, "all output is committed"
        )
        assert self.committed.values == self.expected()

    @asynccontextmanager
    async def open_transaction(self):
        """Feeds messages, and holds the application in a transaction that has written output."""
        number = self.fed + KEYS
        hold = self.directory / f"hold-{number}"
        hold.touch()
        self.feed(2 * KEYS)
        await self.until_written(number)
        assert number not in self.committed.poll().numbers()
        yield
        hold.unlink()
