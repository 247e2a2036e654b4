"""The ways to write and to read over HTTP, and with librdkafka, which stands for Kafka's clients."""

import json
from contextlib import closing
from http.client import HTTPConnection
from urllib.parse import urlencode
from uuid import uuid4

from benchmarks.interfaces.cases import READ, WORK, WRITE, WRITE_EACH, way
from confluent_kafka import Consumer, Producer, ShareConsumer, TopicPartition

WAIT_S = 60
PAGE = 1000
OWN_PRODUCER = "HTTP keeps no session, so each request opens and closes a producer"
AS_JSON = "the server writes each message as JSON, and opens a reader for each page"


def _ask(connection, path, body=None):
    method, headers = ("POST", {"Content-Type": "application/json"}) if body else ("GET", {})
    connection.request(method, f"/api/v1/{path}", body, headers)
    response = connection.getresponse()
    answer = json.loads(response.read())
    assert response.status == 200, answer
    return answer


@way("HTTP POST", WRITE_EACH, "other", reason=OWN_PRODUCER)
def post(run):
    with closing(HTTPConnection(run.server.http, timeout=WAIT_S)) as connection, run.timed():
        for payload, key in run.rows():
            body = {"payload": payload.decode(), "key": key and key.decode()}
            body["properties"] = run.properties
            _ask(connection, f"channels/{run.name}/messages", json.dumps(body).encode())


def _pages(run, path, field, query):
    seen, query = [], {**query, "limit": PAGE, "payload_bytes": run.shape.size}
    with closing(HTTPConnection(run.server.http, timeout=WAIT_S)) as connection, run.timed():
        while True:
            page = _ask(connection, f"{path}?{urlencode(query)}")
            seen += [one["payload"].encode() for one in page[field]]
            if page["is_end"]:
                return seen
            query["from"] = page["next"]


@way("HTTP GET", READ, "other", reason=AS_JSON)
def get_messages(run):
    query = {"from": "earliest", "all_partitions": "true"}
    return _pages(run, f"channels/{run.name}/messages", "messages", query)


@way("HTTP GET of a log", READ, "other", log=True, reason=AS_JSON)
def get_entries(run):
    return _pages(run, f"logs/{run.name}/entries", "entries", {"from": 0})


def _settings(run):
    return {"bootstrap.servers": run.server.kafka, "log_level": 0}


def _producer(run, **more):
    producer = Producer({**_settings(run), "partitioner": "murmur2_random", **more})
    producer.list_topics(run.name, timeout=WAIT_S)
    return producer


def _produce(run, producer, rows):
    headers = list((run.properties or {}).items())
    for payload, key in rows:
        while True:
            try:
                producer.produce(run.name, payload, key, headers=headers)
                break
            except BufferError:
                producer.poll(0.01)
    assert not producer.flush(WAIT_S)


@way("librdkafka produce", WRITE, "other")
def produce(run):
    producer = _producer(run)
    with run.timed():
        _produce(run, producer, run.rows())


@way("librdkafka produce and flush", WRITE_EACH, "other")
def produce_each(run):
    producer = _producer(run)
    with run.timed():
        for row in run.rows():
            _produce(run, producer, [row])


@way("librdkafka consume", READ, "other")
@way("librdkafka consume after librdkafka", READ, "other", writer="librdkafka produce")
def consume(run):
    seen = []
    with closing(Consumer({**_settings(run), "group.id": uuid4().hex})) as consumer:
        consumer.list_topics(run.name, timeout=WAIT_S)
        with run.timed():
            consumer.assign([TopicPartition(run.name, at, 0) for at in range(run.shape.partitions)])
            while len(seen) < run.count:
                records = consumer.consume(min(PAGE, run.count - len(seen)), WAIT_S)
                assert records, "no more records arrive"
                seen += [record.value() for record in records]
    return seen


@way("librdkafka share consumer", WORK, "blocking")
def share(run, channel):
    # A share group that creates its queue itself begins at the end.
    seen, group = [], uuid4().hex
    with channel.subscribe(group, shared=True):
        pass
    with closing(ShareConsumer({**_settings(run), "group.id": group})) as consumer, run.timed():
        consumer.subscribe([run.name])
        while len(seen) < run.count:
            records = consumer.poll(WAIT_S)
            assert records, "no more records arrive"
            seen += [record.value() for record in records]
        consumer.commit_sync()
    return seen
