"""The clients of the load that use librdkafka. Each blocks a thread, and any error fails the run."""

import itertools
import os
import random
import signal
import threading
import time
import traceback
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from typing import Any

from confluent_kafka import (
    OFFSET_BEGINNING,
    Consumer,
    KafkaError,
    KafkaException,
    Producer,
    TopicPartition,
)
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic
from tests.kit.rig.checker import Partitions
from tests.kit.rig.client import Client, Writer, is_doomed, new_name
from tests.kit.rig.history import Record, headers_text, label_of
from tests.kit.rig.plan import (
    COPIES,
    COUNTERS,
    KAFKA_FOLLOWER,
    LEDGER,
    ORDERS,
    STATE,
    Plan,
)

POLL_S, GATHER_S, BACKLOG_S, REJOIN_FACTOR = 0.5, 0.2, 20, 20
# No transaction of the ledger times out, even if a clock jumps ten minutes ahead.
LEDGER_TIMEOUT_MS = 900_000
# Copiers are paused for both less and more than these two.
COPIER_SESSION_MS, COPIER_TIMEOUT_MS = 6_000, 10_000
MOST_STALLS = 100
# Timestamps lie up to this far back, so they differ from the server's time and are out of order.
MOST_AGE_MS = 200


def _consumer(plan: Plan, group: str, more: dict[str, Any] | None = None) -> Any:
    options = {"group.id": group, "enable.auto.commit": False, "auto.offset.reset": "earliest"}
    options |= {"check.crcs": True, "fetch.wait.max.ms": plan.kafka.get("fetch.wait.max.ms", 2000)}
    return Consumer(plan.kafka_options(options | (more or {})))


def _transactional(plan: Plan, name: str, timeout_ms: int = LEDGER_TIMEOUT_MS) -> Any:
    options = {"transactional.id": name, "client.id": name, "transaction.timeout.ms": timeout_ms}
    producer = Producer(plan.kafka_options(options))
    _retried(plan, producer.init_transactions)
    return producer


def _retried(plan: Plan, call: Callable[..., Any], *args: object) -> Any:
    until_s = time.monotonic() + plan.patience_s
    while True:
        try:
            return call(*args, plan.patience_s)
        except KafkaException as error:
            if not error.args[0].retriable() or time.monotonic() > until_s:
                raise


def _send(
    client: Client, producer: Any, writer: Writer, partition: int,
    *, transaction: str = "", name: str = "", lane: str = "",
) -> None:  # fmt: skip
    began_s, timestamp_ms = (
        time.monotonic(),
        int(time.time() * 1000) - random.randrange(MOST_AGE_MS),
    )
    sent, value = writer.next(partition, transaction, name, timestamp_ms)

    def delivered(error: object, message: Any) -> None:
        if error is None:
            client.history.note("sent", sent.topic, sent.name, message.offset())
            if lane:
                client.progress(lane, began_s)
        elif sent.writer and not transaction:
            client.history.note("error", client.name, str(error))

    producer.produce(
        sent.topic,
        value,
        sent.key,
        partition=partition,
        headers=sent.pairs,
        timestamp=timestamp_ms,
        on_delivery=delivered,
    )


def produce(client: Client, topic: str, number: int = 0, among: int = 1) -> None:
    """Send to the partitions in turn, at this producer's share of the rate."""
    plan, is_idempotent = client.plan, client.name != "acks=1"
    options: dict[str, Any] = {"enable.idempotence": True} if is_idempotent else {"acks": 1}
    options |= {"message.timeout.ms": 0, "compression.type": "lz4" if topic == STATE else "none"}
    producer = Producer(plan.kafka_options(options))
    writer = Writer(client, "kafka", topic, is_idempotent=is_idempotent)
    partitions, due_s = itertools.cycle(range(number, plan.partitions, among)), time.monotonic()
    while not client.ending.is_set():
        for partition in itertools.islice(partitions, plan.burst):
            if len(producer) < BACKLOG_S * plan.rate + plan.partitions:
                _send(client, producer, writer, partition, lane=f"kafka {topic} {partition}")
        due_s += plan.burst * among / plan.rate
        producer.poll(0)
        while (left_s := due_s - time.monotonic()) > 0.001:
            producer.poll(left_s)
    if producer.flush(plan.patience_s):
        raise TimeoutError(f"not everything was sent to {topic}")


def _commits(client: Client, producer: Any, fill: Callable[[str], None], number: int) -> bool:
    """Run one transaction, which ``fill`` is given the name of. Return whether it committed."""
    plan, name = client.plan, new_name()
    producer.begin_transaction()
    try:
        fill(name)
        if not is_doomed(number):
            client.history.note("committed?", name)
            _retried(plan, producer.commit_transaction)
            client.history.note("committed", name)
            return True
    except KafkaException as error:
        # Once a transaction has failed, `produce` only says that the state is wrong.
        if not error.args[0].txn_requires_abort() and error.args[0].name() != "_STATE":
            raise
    # Otherwise, librdkafka's abort can wait for a message that it will never send again.
    producer.flush(plan.patience_s)
    _retried(plan, producer.abort_transaction)
    client.history.note("aborted", name)
    return False


def transact(client: Client, log: int) -> None:
    """Each transaction writes to every partition, and commits an offset on another log."""
    plan, writer = client.plan, Writer(client, client.name, LEDGER)
    producer, group = _transactional(plan, plan.names("payer")[log]), plan.names("paid")[log - 1]
    with closing(_consumer(plan, group)) as consumer:
        membership = consumer.consumer_group_metadata()
    # Otherwise, librdkafka looks the topic up only after a second.
    with suppress(KafkaException):
        producer.list_topics(LEDGER, plan.patience_s)
    offsets = itertools.count(len(client.history.rows("transaction offset", group)) + 1)

    def fill(name: str) -> None:
        for partition in range(plan.partitions):
            _send(client, producer, writer, partition, transaction=name)
        client.history.note("transaction offset", group, name, offset := next(offsets))
        # A restore moves an offset back to the end of its partition, and this one is never shorter.
        places = [TopicPartition(LEDGER, 0, offset)]
        call = producer.send_offsets_to_transaction
        threads.submit(_retried, plan, call, places, membership).result(plan.stalled_s)
        client.ending.wait(plan.open_s)

    def commits() -> bool:
        nonlocal producer
        try:
            return _commits(client, producer, fill, next(numbers))
        except TimeoutError:
            # See ``_killed_if_stalled``. A new producer fences this one, and aborts its transaction.
            client.history.note("stalled", client.name)
            producer = _transactional(plan, plan.names("payer")[log])
            return False

    numbers, threads = itertools.count(), ThreadPoolExecutor(MOST_STALLS)
    while not client.ending.is_set():
        # A pause lasts until a commit, however many aborts come first.
        began_s = time.monotonic()
        while not commits():
            pass
        client.progress(log, began_s)
        client.ending.wait(0 if plan.open_s else random.uniform(1, 3) * plan.pace_s)


def _record_of(message: Any) -> Record:
    name, key = label_of(message.value()).name, (message.key() or b"").decode()
    headers = headers_text(message.headers() or ())
    return Record(message.offset(), name, key, headers, message.timestamp()[1])


def _got(client: Client, reader: str, life: str, message: Any) -> bool:
    if message is None or message.error():
        return False
    client.got(
        message.topic(), reader, life, message.partition(), _record_of(message), message.value()
    )
    return True


def consume(client: Client, group: str) -> None:
    """Be the only member of a group, which commits its offsets, leaves and joins again."""
    plan, lives = client.plan, list[str]()
    options = {"enable.auto.commit": True, "enable.auto.offset.store": False, "client.id": group}
    while not client.closing.is_set():
        until_s = time.monotonic() + (REJOIN_FACTOR * plan.reopen_s or float("inf"))
        with closing(_consumer(plan, group, options)) as consumer:
            consumer.subscribe([ORDERS], on_assign=lambda *_: lives.append(client.new_life()))
            while not client.closing.is_set():
                message = consumer.poll(POLL_S)
                if lives and _got(client, group, lives[-1], message):
                    # The partition may have been revoked meanwhile.
                    with suppress(KafkaException):
                        consumer.store_offsets(message)
                    if time.monotonic() > until_s:
                        break


def follow(client: Client, topics: Collection[str]) -> None:
    life, places = client.new_life(), itertools.product(topics, range(client.plan.partitions))
    with closing(_consumer(client.plan, "followers", {"auto.offset.reset": "error"})) as consumer:
        consumer.assign([TopicPartition(*place, OFFSET_BEGINNING) for place in places])
        while not client.closing.is_set():
            _got(client, KAFKA_FOLLOWER, life, consumer.poll(POLL_S))


def copy(client: Client, name: str) -> None:
    """Copy the orders to two topics exactly once, and start over after being fenced."""
    options = {"session.timeout.ms": COPIER_SESSION_MS, "heartbeat.interval.ms": 1000}
    options |= {"socket.timeout.ms": COPIER_TIMEOUT_MS, "fetch.wait.max.ms": 500}
    while not client.closing.wait(GATHER_S):
        try:
            with closing(_consumer(client.plan, "copiers", options)) as consumer:
                _copy(client, _transactional(client.plan, name, COPIER_TIMEOUT_MS), consumer)
        except KafkaException:
            traceback.print_exc()


@contextmanager
def _killed_if_stalled(client: Client) -> Iterator[None]:
    """Kill the process if the block hangs, as a supervisor would, and note that.

    librdkafka can wait for a group's dead coordinator for good, whatever its timeout (its issue 5511).
    """

    def kill() -> None:
        client.history.note("stalled", client.name)
        os.kill(os.getpid(), signal.SIGKILL)

    timer = threading.Timer(client.plan.stalled_s, kill)
    timer.start()
    try:
        yield
    finally:
        timer.cancel()


def _copy(client: Client, producer: Any, consumer: Any) -> None:
    inputs, membership, numbers = list[Any](), None, itertools.count(1)
    writers = [Writer(client, client.name, topic) for topic in COPIES]

    def restart(*_: object) -> None:
        nonlocal membership
        inputs.clear()
        # Taken now, because librdkafka forgets its member id when its session has expired,
        # and no broker fences a commit that names no member.
        membership = consumer.consumer_group_metadata()

    def fill(transaction: str) -> None:
        for one, writer in itertools.product(inputs, writers):
            name = f"{label_of(one.value()).name}@{transaction}"
            _send(client, producer, writer, one.partition(), transaction=transaction, name=name)
        producer.flush()
        ends = {one.partition(): one.offset() + 1 for one in inputs}
        places = [TopicPartition(ORDERS, *place) for place in ends.items()]
        with _killed_if_stalled(client):
            producer.send_offsets_to_transaction(places, membership)
        # This makes it likely that a fault meets an open transaction.
        time.sleep(random.uniform(0, GATHER_S))

    consumer.subscribe([ORDERS], on_assign=restart, on_revoke=restart)
    while not client.closing.is_set():
        until_s = time.monotonic() + GATHER_S
        while (left_s := until_s - time.monotonic()) > 0:
            if (message := consumer.poll(left_s)) is not None and not message.error():
                inputs.append(message)
        if inputs and _commits(client, producer, fill, next(numbers)):
            for one in inputs:
                client.progress(one.partition(), label_of(one.value()).sent_s)
        else:
            for place in {one.partition(): one.offset() for one in reversed(inputs)}.items():
                consumer.seek(TopicPartition(ORDERS, *place))
        inputs.clear()


def commit_offsets(client: Client) -> None:
    plan, history = client.plan, client.history
    offsets = itertools.count(history.highest("offset?", COUNTERS) + 1)
    with closing(_consumer(plan, COUNTERS)) as consumer:
        while not client.ending.wait(plan.pace_s / 2):
            began_s, place = time.monotonic(), TopicPartition(plan.topics[0], 0, next(offsets))
            history.note("offset?", COUNTERS, place.offset)
            # librdkafka gives a commit up if the coordinator stays away.
            with suppress(KafkaException):
                if consumer.commit(offsets=[place], asynchronous=False)[0].error is None:
                    history.note("offset", COUNTERS, place.offset)
                    client.progress(0, began_s)


def create_and_delete(client: Client) -> None:
    plan, history = client.plan, client.history
    admin, producer = AdminClient(plan.kafka_options()), Producer(plan.kafka_options())
    while not client.ending.is_set():
        began_s, deleted, kept = time.monotonic(), new_name(), new_name()
        wanted = [NewTopic(name, plan.partitions, 1) for name in (deleted, kept)]
        try:
            for name, made in admin.create_topics(wanted, request_timeout=plan.patience_s).items():
                made.result()
                history.note("topic", name, plan.partitions)
            _send(client, producer, Writer(client, "kafka", kept, is_idempotent=False), 0)
            producer.flush()
            history.note("deleted topic?", deleted)
            admin.delete_topics([deleted], request_timeout=plan.patience_s)[deleted].result()
            history.note("deleted topic", deleted)
            client.progress(0, began_s)
        except KafkaException as error:
            # After these, the outcome is unknown.
            if error.args[0].name() not in ("REQUEST_TIMED_OUT", "_TIMED_OUT", "_TRANSPORT"):
                raise
        client.ending.wait(max(1, 2 * plan.pace_s))


def end_transactions(plan: Plan) -> None:
    """Abort or complete what the producers of the ledger have left open."""
    for name in plan.names("payer") if "transactions" in plan.clients else ():
        _transactional(plan, name)


def committed_offset(plan: Plan, group: str) -> int:
    topic = plan.topics[0] if group == COUNTERS else LEDGER
    with closing(_consumer(plan, group)) as consumer:
        [found] = consumer.committed([TopicPartition(topic, 0)], plan.patience_s)
    if found.error:
        raise KafkaException(found.error)
    return max(0, int(found.offset))


def read(plan: Plan, topics: Collection[str]) -> Partitions:
    """Return all committed records. Raises: TimeoutError: a partition's end is not reached."""
    unread, found = set(itertools.product(topics, range(plan.partitions))), defaultdict(list)
    options = {"enable.partition.eof": True, "fetch.wait.max.ms": 100}
    until_s = time.monotonic() + plan.patience_s
    with closing(_consumer(plan, "checker", options)) as consumer:
        consumer.assign([TopicPartition(*place, OFFSET_BEGINNING) for place in unread])
        while unread:
            if time.monotonic() > until_s:
                raise TimeoutError(f"Kafka's consumer cannot read {unread} to the end")
            for one in consumer.consume(1000, 0.1):
                place = one.topic(), one.partition()
                if one.error() is None:
                    found[place].append(_record_of(one))
                elif one.error().code() == KafkaError._PARTITION_EOF:
                    unread.discard(place)
                elif one.error().name() in ("_BAD_MSG", "_BAD_COMPRESSION"):
                    raise KafkaException(one.error())
    return dict(found)
