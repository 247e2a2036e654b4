"""A consume-transform-produce loop with librdkafka: ``transaction_worker.py BROKERS NAME SEED``.

For each input it writes one message to every output topic. A message names its input, its
transaction and that transaction's size. The worker aborts some transactions on purpose, and prints
the outcome of each one that it learns. It imports nothing of Woodpecker, so it restarts quickly.
"""

from __future__ import annotations

import faulthandler
import random
import sys
import time
import uuid
from typing import Any

INPUT, OUTPUTS, PARTITIONS = "input", ("left", "right"), 4
GROUP = "workers"
COMMITTED, ABORTED = "committed", "aborted"
ON_PURPOSE = "doomed"
ABORT_SHARE = 0.15
GATHER_S = 0.2
STUCK_S = 60
# Pauses in the run are both shorter and longer than these two.
SESSION_MS, TRANSACTION_MS = 6_000, 10_000


class Worker:
    """One producer and one consumer, which are used until an error ends them."""

    def __init__(self, brokers: str, name: str, rng: random.Random) -> None:
        from confluent_kafka import Consumer, Producer

        common = {"bootstrap.servers": brokers, "reconnect.backoff.max.ms": 1000}
        self._rng = rng
        transactional = {"transactional.id": name, "transaction.timeout.ms": TRANSACTION_MS}
        self._producer = Producer(common | transactional)
        self._consumer = Consumer(
            common
            | {
                "group.id": GROUP,
                "auto.offset.reset": "earliest",
                "enable.auto.commit": False,
                "session.timeout.ms": SESSION_MS,
                "heartbeat.interval.ms": 1000,
                "socket.timeout.ms": TRANSACTION_MS,
            }
        )
        self._inputs: list[Any] = []
        self._membership: Any = None

    def run(self) -> None:
        """Raises: KafkaException: the producer was fenced, or cannot continue for another reason."""
        try:
            self._producer.init_transactions()
            self._consumer.subscribe([INPUT], on_assign=self._restart, on_revoke=self._restart)
            while True:
                # If the loop gets stuck, the log shows where.
                faulthandler.dump_traceback_later(STUCK_S)
                until_s = time.monotonic() + GATHER_S
                while (left_s := until_s - time.monotonic()) > 0:
                    message = self._consumer.poll(left_s)
                    if message is not None and not message.error():
                        self._inputs.append(message)
                if self._inputs:
                    self._transact()
                    self._inputs.clear()
        finally:
            self._consumer.close()

    def _restart(self, *_: object) -> None:
        self._inputs.clear()
        # Taken now, because librdkafka forgets its member id when its session has expired,
        # and no broker fences a commit that names no member.
        self._membership = self._consumer.consumer_group_metadata()

    def _transact(self) -> None:
        from confluent_kafka import KafkaException, TopicPartition

        is_doomed = self._rng.random() < ABORT_SHARE
        name = f"{ON_PURPOSE if is_doomed else 'meant'}-{uuid.uuid4().hex}"
        ends = {one.partition(): one.offset() + 1 for one in self._inputs}
        self._producer.begin_transaction()
        try:
            self._write(name)
            places = [TopicPartition(INPUT, *place) for place in ends.items()]
            self._producer.send_offsets_to_transaction(places, self._membership)
            # This makes it likely that a fault meets an open transaction.
            time.sleep(self._rng.uniform(0, GATHER_S))
            if not is_doomed:
                self._producer.commit_transaction()
                _say(COMMITTED, name)
                return
        except KafkaException as error:
            if not error.args[0].txn_requires_abort():
                raise
            _say("error", error)
        self._producer.abort_transaction()
        _say(ABORTED, name)
        firsts = {one.partition(): one.offset() for one in reversed(self._inputs)}
        for place in firsts.items():
            self._consumer.seek(TopicPartition(INPUT, *place))

    def _write(self, name: str) -> None:
        size = len(self._inputs) * len(OUTPUTS)
        for message in self._inputs:
            number = int(message.value())
            for topic in OUTPUTS:
                value = f"{number} {name} {size}".encode()
                self._producer.produce(topic, value, partition=number % PARTITIONS)
        self._producer.flush()


def _say(word: str, what: object) -> None:
    sys.stdout.write(f"{word} {what}\n")
    sys.stdout.flush()


def main(brokers: str, name: str, seed: str) -> None:
    """Works until it is killed."""
    from confluent_kafka import KafkaException

    rng = random.Random(seed)
    while True:
        try:
            Worker(brokers, name, rng).run()
        except KafkaException as error:
            _say("error", error)
            time.sleep(GATHER_S)


if __name__ == "__main__":
    main(*sys.argv[1:])
