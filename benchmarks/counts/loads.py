"""The small requests whose cost is counted. Each load yields a function that makes some of them."""

import socket
import struct
import time
from contextlib import contextmanager

from benchmarks.counts.server import PARTITIONS, QUEUE, TOPIC, USER, WAIT_S
from confluent_kafka import Consumer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

import woodpecker as wp
from woodpecker.base.security.scram import HASHES, ClientStart
from woodpecker.kafka.admin.client import MECHANISM
from woodpecker.kafka.wire.apis import APIS
from woodpecker.kafka.wire.frames import read_response, write_request
from woodpecker.kafka.wire.records_api import ProducePartition, ProduceRequest, ProduceTopic
from woodpecker.kafka.wire.session_api import SaslAuthenticateRequest, SaslHandshakeRequest
from woodpecker.streaming.codec.kafka_compression import crc32c
from woodpecker.streaming.codec.kafka_records import Record, pack

API_OF = {api.request: api for api in APIS.values()}
MESSAGE = bytes(200)
# Long enough for a consumer's next request to arrive, so that no two messages share a response.
PAUSE_S = 0.02


class Producer:
    """Sends one message in each request, as librdkafka does. With a user, it is idempotent."""

    def __init__(self, server):
        self.socket = socket.create_connection(("127.0.0.1", server.kafka_port), timeout=WAIT_S)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.responses = self.socket.makefile("rb")
        self.ends = [0] * PARTITIONS
        self._is_idempotent = bool(server.key)
        self._sent = 0
        if server.key:
            self._log_in(password_of(server).encode())

    def close(self):
        self.responses.close()
        self.socket.close()

    def send(self, in_flight):
        """Sends so many requests at once, and waits for their responses."""
        requests = [self._next_request() for _ in range(in_flight)]
        for response in self._ask(*requests):
            assert not response.responses[0].partition_responses[0].error_code, response
        return in_flight

    def _next_request(self):
        index, self._sent = self._sent % PARTITIONS, self._sent + 1
        batch = bytearray(pack([Record(0, int(time.time() * 1000), None, MESSAGE)], base_offset=0))
        if self._is_idempotent:
            struct.pack_into(">qhi", batch, 43, 7, 0, self.ends[index])
            struct.pack_into(">I", batch, 17, crc32c(batch[21:]))
        self.ends[index] += 1
        sent = ProducePartition(index=index, records=bytes(batch))
        topic = ProduceTopic(name=TOPIC, partition_data=[sent])
        return ProduceRequest(acks=-1, timeout_ms=30_000, topic_data=[topic])

    def _ask(self, *requests):
        api = API_OF[type(requests[0])]
        frames = [write_request(api.key, api.last, 1, "counts", one) for one in requests]
        self.socket.sendall(b"".join(frames))
        read = self.responses.read
        return [
            read_response(api, api.last, memoryview(read(int.from_bytes(read(4))))) for _ in frames
        ]

    def _log_in(self, password):
        def exchange(text):
            (response,) = self._ask(SaslAuthenticateRequest(auth_bytes=text.encode()))
            assert not response.error_code, response
            return bytes(response.auth_bytes).decode()

        self._ask(SaslHandshakeRequest(mechanism=MECHANISM))
        start = ClientStart(user=USER, nonce="counts")
        final = start.answer(exchange(start.text), password, HASHES[MECHANISM])
        final.check(exchange(final.text))


def password_of(server):
    return server.key.rpartition(":")[2]


def client_settings(server):
    settings = {"bootstrap.servers": f"127.0.0.1:{server.kafka_port}", "log_level": 0}
    if server.key:
        settings |= {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": MECHANISM}
        settings |= {"sasl.username": USER, "sasl.password": password_of(server)}
    return settings


@contextmanager
def producer_of_new_topic(server):
    admin = AdminClient(client_settings(server))
    admin.create_topics([NewTopic(TOPIC, PARTITIONS, 1)])[TOPIC].result(WAIT_S)
    del admin
    producer = Producer(server)
    try:
        producer.send(5 * PARTITIONS)
        yield producer
    finally:
        producer.close()


@contextmanager
def produce_together(_, producer):
    yield lambda: producer.send(256)


@contextmanager
def produce_alone(_, producer):
    yield lambda: producer.send(1)


@contextmanager
def produce_and_fetch(server, producer):
    def work():
        producer.send(1)
        assert consumer.poll(WAIT_S).value() == MESSAGE
        time.sleep(PAUSE_S)
        return 1

    consumer = Consumer({**client_settings(server), "group.id": "g", "enable.auto.commit": False})
    try:
        consumer.assign([TopicPartition(TOPIC, at, end) for at, end in enumerate(producer.ends)])
        for _ in range(PARTITIONS):
            work()
        yield work
    finally:
        consumer.close()


@contextmanager
def job_alone(server, _):
    def work(pause_s=PAUSE_S):
        sender.send(bytes(256))
        queue.ack(next(jobs))
        time.sleep(pause_s)
        return 1

    address = f"grpc://127.0.0.1:{server.native_port}"
    with wp.blocking.streaming.connect(address, key=server.key or None) as service:
        channel = service.create_channel(QUEUE)
        with channel.producer() as sender, channel.subscribe("workers", shared=True) as queue:
            jobs = iter(queue)
            # A stream moves to a direct connection once it is busy.
            for _ in range(300):
                work(0)
            yield work
