"""Interprets the commands of interpreters.py with librdkafka."""

import sys

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

TIMEOUT_S = 30
ADDRESS, TOPIC = sys.argv[1:]
COMMON = {"bootstrap.servers": ADDRESS, "log_level": 0}


def consumer_with(isolation):
    options = {"group.id": TOPIC, "enable.auto.commit": False, "fetch.wait.max.ms": 100}
    return Consumer(COMMON | options | {"isolation.level": isolation})


class Commands:
    def __init__(self):
        self.producers = {}
        self.idle = {one: consumer_with(one) for one in ("read_committed", "read_uncommitted")}
        self.consumer = None

    def init(self, name, id, timeout_ms):
        options = {"transactional.id": f"{TOPIC}-{id}", "transaction.timeout.ms": timeout_ms}
        self.producers[name] = Producer(COMMON | options)
        self.producers[name].init_transactions(TIMEOUT_S)
        # Otherwise the first message waits a second for the next scan of unknown topics.
        self.producers[name].list_topics(TOPIC, TIMEOUT_S)

    def begin(self, name):
        self.producers[name].begin_transaction()

    def commit(self, name):
        self.producers[name].commit_transaction(TIMEOUT_S)

    def abort(self, name):
        self.producers[name].abort_transaction(TIMEOUT_S)

    def send(self, name, partition, value):
        reports = []
        self.producers[name].produce(
            TOPIC, value, partition=int(partition), on_delivery=lambda *one: reports.append(one)
        )
        self.producers[name].flush(TIMEOUT_S)
        ((error, message),) = reports
        if error:
            raise KafkaException(error)
        return message.offset()

    def offsets(self, name, offset):
        group = self.idle["read_committed"].consumer_group_metadata()
        places = [TopicPartition(f"{TOPIC}-in", 0, int(offset))]
        self.producers[name].send_offsets_to_transaction(places, group, TIMEOUT_S)

    def committed(self):
        places = [TopicPartition(f"{TOPIC}-in", 0)]
        return self.idle["read_committed"].committed(places, TIMEOUT_S)[0].offset

    def end(self, isolation):
        return self.idle[isolation].get_watermark_offsets(TopicPartition(TOPIC, 0), TIMEOUT_S)[1]

    def open(self, partition, isolation, offset):
        if self.consumer is not None:
            self.consumer.close()
        self.consumer = consumer_with(isolation)
        self.consumer.assign([TopicPartition(TOPIC, int(partition), int(offset))])

    def next(self, timeout_s=-1):
        message = self.consumer.poll(timeout_s)
        if message is not None and message.error():
            raise KafkaException(message.error())
        return None if message is None else f"{message.offset()}={message.value().decode()}"

    def position(self, least):
        while (found := self.consumer.position(self.consumer.assignment())[0].offset) < int(least):
            if unexpected := self.next(0.02):
                return unexpected
        return found


commands = Commands()
for line in sys.stdin:
    verb, *words = line.split()
    try:
        answer = getattr(commands, verb)(*words)
    except KafkaException as error:
        answer = f"error {error.args[0].name()}"
    sys.stdout.write(f"{'ok' if answer is None else answer}\n")
    sys.stdout.flush()
