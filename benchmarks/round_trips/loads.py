"""Ordinary librdkafka programs. Each load returns its waits in seconds."""

import itertools
import os
import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, nullcontext
from statistics import fmean

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic, OffsetSpec

NUMBERS = itertools.count(1)
PARTITIONS = {"t": 32, "keyed": 24, "other": 6}
WAITING_PRODUCERS = 16
NEIGHBOUR_RATE, STEADY_RATE, COMMIT_RATE = 100, 500, 40
IDEMPOTENT = {"enable.idempotence": True}


class Loads:
    """Creates its topics in a new service, and runs each load for ``seconds``."""

    def __init__(self, address, seconds):
        self.seconds, self.errors = seconds, []
        self.client = {"bootstrap.servers": address, "log_level": 0}
        self.admin = AdminClient(self.client)
        topics = [NewTopic(name, count, 1) for name, count in PARTITIONS.items()]
        for made in self.admin.create_topics(topics).values():
            made.result()

    def mean(self, name):
        """Run a load. With the prefix ``busy_``, a steady producer writes to another topic."""
        with self._neighbour() if name.startswith("busy_") else nullcontext():
            waits = getattr(self, name.removeprefix("busy_"))()
        assert not self.errors, self.errors[0]
        return fmean(waits)

    def leaders(self, topic):
        """Return a partition of each broker that leads some."""
        found = self.admin.list_topics(topic, timeout=30).topics[topic].partitions
        return {one.leader: index for index, one in found.items()}

    def producer(self, settings=()):
        producer = Producer({**self.client, "on_delivery": self._note, **dict(settings)})
        producer.list_topics(timeout=30)
        return producer

    def consumer(self, settings=()):
        usual = {"group.id": f"g{next(NUMBERS)}", "enable.auto.commit": False}
        return closing(Consumer({**self.client, **usual, **dict(settings)}))

    def _note(self, error, _):
        if error:
            self.errors.append(error)

    def _repeat(self, step, pause_s=0.0):
        for _ in range(2):
            step()
        waits, end = [], time.monotonic() + self.seconds
        while (begin := time.monotonic()) < end:
            step()
            waits.append(time.monotonic() - begin)
            time.sleep(pause_s)
        return waits

    def _at_random_times(self, rate, send, poll):
        """Call ``send`` whether or not earlier calls were answered, and return when it was called."""
        sent, due, chance = [], time.monotonic(), random.Random(0)
        for _ in range(int(rate * self.seconds)):
            due += chance.expovariate(rate)
            while (left := due - time.monotonic()) > 0:
                poll(max(left, 0.001))
            sent.append(time.monotonic())
            send()
        return sent

    @contextmanager
    def _neighbour(self):
        stop, producer = threading.Event(), self.producer({"sticky.partitioning.linger.ms": 0})

        def write():
            chance = random.Random(1)
            while not stop.wait(chance.expovariate(NEIGHBOUR_RATE)):
                producer.produce("other", b"y" * 200)
                producer.poll(0)
            producer.flush()

        thread = threading.Thread(target=write)
        thread.start()
        try:
            yield
        finally:
            stop.set()
            thread.join()

    # --- producers ---

    def one_put(self):
        """The unit: a lone message on an idle log, after a pause that outlasts every hold."""
        return [wait for _ in range(3) for wait in self.send_and_wait(0.025)]

    def send_and_wait(self, pause_s=0.0):
        producer = self.producer()

        def step():
            producer.produce("t", b"x" * 200, partition=0)
            producer.flush()

        return self._repeat(step, pause_s)

    def linger_and_wait(self):
        """Unlike ``flush``, this waits for the linger of 5 ms, as Java's ``send().get()`` does."""
        producer = self.producer()

        def step():
            producer.produce("t", b"x" * 200, partition=0)
            while len(producer):
                producer.poll(1)

        return self._repeat(step)

    def waiting_producers(self):
        loads = [self.send_and_wait, self.linger_and_wait] * (WAITING_PRODUCERS // 2)
        with ThreadPoolExecutor(len(loads)) as pool:
            return [wait for waits in pool.map(lambda load: load(), loads) for wait in waits]

    def five_in_flight(self):
        """The time for five batches of 16 KiB, which is the window of Java's default producer."""
        producer = self.producer(
            {"max.in.flight": 5, "batch.size": 16384, "batch.num.messages": 15}
        )
        producer.produce("t", b"", partition=0)
        producer.flush()
        rounds, body, begin = int(10 * self.seconds), os.urandom(1024), time.monotonic()
        for _ in range(15 * 5 * rounds):
            producer.produce("t", body, partition=0)
        producer.flush()
        return [(time.monotonic() - begin) / rounds]

    def steady(self):
        return self._steadily(self.producer(), "t", 1)

    def idempotent(self):
        return self._steadily(self.producer(IDEMPOTENT), "keyed", PARTITIONS["keyed"])

    def recommended(self):
        """The same load with the settings that docs/reference/performance.md recommends: the defaults."""
        return self._steadily(self.producer(), "keyed", PARTITIONS["keyed"])

    def _steadily(self, producer, topic, partitions):
        waits, chance = [], random.Random(2)

        def note(error, message):
            self._note(error, message)
            waits.append(message.latency())

        def send():
            partition = chance.randrange(partitions)
            producer.produce(topic, b"x" * 100, partition=partition, on_delivery=note)

        for partition in range(partitions):
            producer.produce(topic, b"", partition=partition)
        producer.flush()
        self._at_random_times(STEADY_RATE, send, producer.poll)
        producer.flush()
        return waits

    # --- consumers ---

    def commit(self):
        with self.consumer() as consumer:
            return self._repeat(
                lambda: consumer.commit(
                    offsets=[TopicPartition("t", 0, next(NUMBERS))], asynchronous=False
                )
            )

    def steady_commits(self):
        """A consumer commits asynchronously, and the last commit must win."""
        answered, offsets = [], itertools.count(1)

        def note(error, partitions):
            self._note(error, partitions)
            answered.append(time.monotonic())

        with self.consumer({"on_commit": note}) as consumer:
            consumer.committed([TopicPartition("t", 0)])
            sent = self._at_random_times(
                COMMIT_RATE,
                lambda: consumer.commit(offsets=[TopicPartition("t", 0, next(offsets))]),
                consumer.poll,
            )
            while len(answered) < len(sent):
                consumer.poll(0.01)
            (last,) = consumer.committed([TopicPartition("t", 0)])
            assert self.errors or last.offset == len(sent), "commits were reordered"
        return [end - begin for begin, end in zip(sent, answered, strict=True)]

    def end_offsets(self):
        """One request for each partition, as from a librdkafka consumer that starts at the end."""

        def step():
            asked = [
                self.admin.list_offsets({TopicPartition("t", index): OffsetSpec.latest()})
                for index in range(PARTITIONS["t"])
            ]
            for (future,) in map(dict.values, asked):
                future.result()

        return self._repeat(step, 0.3)

    # --- transactions ---

    def wide_transaction(self):
        """The same as ``transaction``, with one partition of each member."""
        return self.transaction(logs=None)

    def transaction(self, offset_waits=None, logs=2):
        """One step of an exactly-once application, until a reader of committed messages has it.

        It writes to two partitions, which in a cluster are in different logs. Its id and its group
        are always the same, so that all versions coordinate them in the same logs.
        """
        producer = self.producer({"transactional.id": "x"})
        producer.init_transactions()
        partitions = sorted(self.leaders("t").values())[:logs]
        partitions = partitions if len(partitions) > 1 else [1, 2]
        with (
            self.consumer({"group.id": "source"}) as source,
            self.consumer({"isolation.level": "read_committed"}) as reader,
        ):
            _, end = reader.get_watermark_offsets(TopicPartition("t", partitions[0]))
            reader.assign([TopicPartition("t", partitions[0], end)])

            def step():
                number = next(NUMBERS)
                producer.begin_transaction()
                for partition in partitions:
                    producer.produce("t", b"%d" % number, partition=partition)
                producer.flush()
                begin, offsets = time.monotonic(), [TopicPartition("t", 0, number)]
                producer.send_offsets_to_transaction(offsets, source.consumer_group_metadata())
                if offset_waits is not None:
                    offset_waits.append(time.monotonic() - begin)
                producer.commit_transaction()
                message = reader.poll(30)
                assert message is not None, "a committed message did not arrive"
                assert message.value() == b"%d" % number

            return self._repeat(step)

    def transaction_offsets(self):
        """Only the call that sends the offsets of a transaction."""
        waits = []
        self.transaction(waits)
        return waits[2:]
