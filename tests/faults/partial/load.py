"""A light load of librdkafka that depends on every log, and notes how long its clients wait.

Every log has partitions of both topics, and coordinates one transactional id and one group.
"""

from __future__ import annotations

import itertools
import os
import threading
import time
from contextlib import closing

from confluent_kafka import (
    OFFSET_BEGINNING,
    Consumer,
    KafkaError,
    KafkaException,
    Producer,
    TopicPartition,
)
from confluent_kafka.admin import AdminClient, NewTopic

from woodpecker.streaming.core.groups.records import home_of

ORDERS, LEDGER, SCRATCH = "orders", "ledger", "scratch"
LOGS = 3
MESSAGE_PACE_S, TRANSACTION_PACE_S, CALL_S = 1.0, 5.0, 120
# No transaction times out, even if a clock jumps ten minutes ahead.
TIMEOUT_MS = 900_000
KINDS = ("messages", "transactions", "groups")


def name_at(log, prefix):
    """Return a name for a group or a transactional id that this log coordinates."""
    names = (f"{prefix}-{number}" for number in itertools.count())
    return next(name for name in names if home_of(name, LOGS) == log % LOGS)


def _value(number):
    return b"%10d" % number + os.urandom(1_500)


def _row(message):
    return message.partition(), message.offset(), int(message.value()[:10])


def _retried(call, *args):
    while True:
        try:
            return call(*args, CALL_S)
        except KafkaException as error:
            if not error.args[0].retriable():
                raise


class Load:
    """Its methods block, and must be called on the host of the clients.

    Attributes:
        pauses: the longest wait in seconds for each of ``KINDS``.
        errors: what made a client give up.
    """

    partitions = LOGS
    transaction_pace_s = TRANSACTION_PACE_S

    def __init__(self, brokers):
        self._options = {"bootstrap.servers": ",".join(brokers)}
        self.errors = []
        self.count_from(time.monotonic())
        self._sent_at, self._acked = [], {}
        self._seen = [{} for _ in range(LOGS)]
        self._committed = [[] for _ in range(LOGS)]
        self._last_began = [0.0] * LOGS
        self._ending = threading.Event()
        admin = AdminClient(self._options)
        for topic in (ORDERS, LEDGER, SCRATCH):
            new = NewTopic(topic, self.partitions if topic == ORDERS else LOGS, 1)
            admin.create_topics([new], operation_timeout=CALL_S)[topic].result()
        self._writers = [self._start(self._produce)]
        for log in range(LOGS):
            self._writers.append(self._start(self._transact, log))
            self._start(self._consume, log)

    def count_from(self, moment):
        """Leave the time before ``moment`` out of the pauses."""
        self._counted_from, self.pauses = moment, dict.fromkeys(KINDS, 0.0)

    def behind(self, moment):
        """Return the kinds of client that have not yet finished work that began after ``moment``."""
        due = set(range(sum(at <= moment for at in self._sent_at) + self.partitions))
        are_done = (
            due <= set(self._acked),
            min(self._last_began) > moment,
            all(due <= set(seen) for seen in self._seen),
        )
        return [kind for kind, is_done in zip(KINDS, are_done, strict=True) if not is_done]

    def is_spread(self):
        """Return whether every member leads a partition of each topic."""
        topics = AdminClient(self._options).list_topics(timeout=CALL_S).topics.values()
        return all(len({p.leader for p in one.partitions.values()}) == LOGS for one in topics)

    def admits_newcomer(self, broker):
        """Return whether a new client that knows only this broker can write to every partition."""
        producer, errors = Producer({"bootstrap.servers": broker}), []
        for log in range(LOGS):
            producer.produce(
                SCRATCH, b"x", partition=log, on_delivery=lambda e, _: errors.append(e)
            )
        return not producer.flush(CALL_S / 2) and not any(errors)

    def flood(self, seconds):
        """Send to one partition as fast as it accepts, and return the number of messages."""
        options = {"queue.buffering.max.kbytes": 64 << 10, "batch.num.messages": 4}
        producer, value = Producer(self._options | options), _value(0)
        count, until = 0, time.monotonic() + seconds
        while time.monotonic() < until:
            try:
                producer.produce(SCRATCH, value, partition=0)
                count += 1
            except BufferError:
                producer.poll(0.05)
        assert not producer.flush(CALL_S), "the flood was not stored"
        return count

    def verify(self):
        """End the load, and check that exactly what was acknowledged is stored, once and in order."""
        self._ending.set()
        for thread in self._writers:
            thread.join(CALL_S)
            assert not thread.is_alive(), "a producer does not end"
        assert not self.errors, f"clients gave up: {self.errors[:3]}"
        count = self.partitions
        wanted = sorted((n % count, n // count, n) for n in range(len(self._sent_at)))
        assert sorted(self._acked.values()) == wanted, "the acknowledgements name wrong offsets"
        assert self._read(ORDERS, count) == wanted, "messages are lost or doubled"
        for seen in self._seen:
            assert set(seen.copy().values()) <= set(wanted), "a group read what is not stored"
        ledger = self._read(LEDGER, LOGS)
        for log, committed in enumerate(self._committed):
            found = [(partition, n) for partition, _, n in ledger if n % LOGS == log]
            assert found == list(itertools.product(range(LOGS), committed)), "transactions differ"
            with closing(self._paid_group(log)) as group:
                [stored] = group.committed([TopicPartition(ORDERS, 0)], CALL_S)
            assert stored.offset == committed[-1], "a transaction's offset is lost"
        return len(wanted), sum(map(len, self._committed))

    def _start(self, work, *args):
        def run():
            try:
                work(*args)
            except KafkaException as error:
                self.errors.append(error)

        thread = threading.Thread(target=run, daemon=True)
        thread.start()
        return thread

    def _note(self, kind, since):
        waited_s = time.monotonic() - max(since, self._counted_from)
        self.pauses[kind] = max(self.pauses[kind], waited_s)

    def _send(self, producer):
        def delivered(error, message):
            if error:
                self.errors.append(error)
            else:
                row = _row(message)
                self._note("messages", self._sent_at[row[2]])
                self._acked[row[2]] = row

        number = len(self._sent_at)
        self._sent_at.append(time.monotonic())
        partition = number % self.partitions
        producer.produce(ORDERS, _value(number), partition=partition, on_delivery=delivered)

    def _produce(self):
        producer = Producer(self._options | {"enable.idempotence": True})
        while not self._ending.is_set():
            self._send(producer)
            self._ending.wait(MESSAGE_PACE_S)
            producer.poll(0)
        producer.flush(CALL_S)

    def _consume(self, log):
        name = name_at(log, "readers")
        options = {"group.id": name, "client.id": name, "auto.offset.reset": "earliest"}
        consumer = Consumer(self._options | options | {"debug": "cgrp", "fetch.wait.max.ms": 5_000})
        consumer.subscribe([ORDERS])
        while not self._ending.is_set():
            message = consumer.poll(1)
            # A consumer that had to join again may repeat what it had not committed.
            if message and not message.error() and (row := _row(message))[2] not in self._seen[log]:
                self._note("groups", self._sent_at[row[2]])
                self._seen[log][row[2]] = row

    def _paid_group(self, log):
        return Consumer(self._options | {"group.id": name_at(log + 1, "paid")})

    def _transact(self, log):
        name = name_at(log, "payer")
        options = {
            "transactional.id": name,
            "client.id": name,
            "transaction.timeout.ms": TIMEOUT_MS,
        }
        producer = Producer(self._options | options | {"debug": "eos,protocol"})
        with closing(self._paid_group(log)) as group:
            membership = group.consumer_group_metadata()
        _retried(producer.init_transactions)
        producer.list_topics(LEDGER, CALL_S)
        numbers = itertools.count(LOGS + log, LOGS)
        while not self._ending.is_set():
            # A pause lasts until a commit, however many aborts come first.
            began = time.monotonic()
            number = next(n for n in numbers if _commits(producer, n, membership))
            self._note("transactions", began)
            self._committed[log].append(number)
            self._last_began[log] = began
            self._ending.wait(self.transaction_pace_s)

    def _read(self, topic, count):
        options = {"group.id": "again", "enable.auto.commit": False, "enable.partition.eof": True}
        rows, ended, until = [], set(), time.monotonic() + CALL_S
        with closing(Consumer(self._options | options)) as reader:
            reader.assign([TopicPartition(topic, n, OFFSET_BEGINNING) for n in range(count)])
            while len(ended) < count:
                assert time.monotonic() < until, f"{topic} cannot be read to its end"
                for message in reader.consume(1_000, 0.2):
                    if not message.error():
                        rows.append(_row(message))
                    elif message.error().code() == KafkaError._PARTITION_EOF:
                        ended.add(message.partition())
        return sorted(rows)


def _commits(producer, number, membership):
    """Run one transaction, and return whether it committed. Every fifth is aborted on purpose."""
    producer.begin_transaction()
    try:
        for partition in range(LOGS):
            producer.produce(LEDGER, _value(number), partition=partition)
        offsets = [TopicPartition(ORDERS, 0, number)]
        _retried(producer.send_offsets_to_transaction, offsets, membership)
        if number % 5:
            _retried(producer.commit_transaction)
            return True
    except KafkaException as error:
        if not error.args[0].txn_requires_abort():
            raise
    # Otherwise, librdkafka's abort can wait for a message that it will never send again.
    producer.flush(CALL_S)
    _retried(producer.abort_transaction)
    return False
