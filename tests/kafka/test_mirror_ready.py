"""Groups that move from a real Kafka read what they would have read there, or the move is refused."""

import json
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from confluent_kafka import KafkaError, Producer, TopicPartition, admin
from tests.combinations.day.services import Standalone
from tests.combinations.day.stores import Location
from tests.kafka.test_mirror import BROKER, TIMEOUT_S, consumer_of, results, until, with_kafka
from tests.unit.cli.kit import Cli


@pytest.mark.slow
async def test_each_group_continues_where_it_was(tmp_path, monkeypatch):
    def run(*given):
        move = Move(*given)
        move.with_a_size_limit()
        move.with_a_shared_group_id()
        move.with_a_consumer_that_assigns()
        move.with_members_in_the_source()
        move.with_a_deleted_group()
        move.with_a_pending_first_offset()
        move.with_a_stopped_topic()

    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    await with_kafka(tmp_path, BROKER, run)


def commit(address, group, topic, offset):
    with consumer_of(address, group) as consumer:
        consumer.commit(offsets=[TopicPartition(topic, 0, offset)], asynchronous=False)


def unread(address, group, topic, reset):
    """Return the offsets that a consumer of the group gets."""
    found = []

    def has_ended():
        for one in consumer.consume(10_000, 0.1):
            if one.error():
                assert one.error().code() == KafkaError._PARTITION_EOF
                return True
            found.append(one.offset())
        return False

    with consumer_of(address, group, **{"auto.offset.reset": reset}) as consumer:
        consumer.assign([TopicPartition(topic, 0)])
        until(has_ended)
    return found


class Move:
    def __init__(self, kafka, directory, cleanup):
        self.kafka, self.admin = kafka, admin.AdminClient({"bootstrap.servers": kafka})
        service = Standalone(directory, Location(str(directory / "store")), ())
        cleanup.callback(service.close)
        service.location.create()
        service.start()
        self.ours, self.cli = service.servers[0].kafka, Cli(service.location.store)

    def fill(self, topic, count=100, value=b"v", **config):
        config = {name.replace("_", "."): str(one) for name, one in config.items()}
        results(self.admin.create_topics([admin.NewTopic(topic, 1, 1, config=config)]))
        producer = Producer({"bootstrap.servers": self.kafka})
        for _ in range(count):
            producer.produce(topic, value)
        assert producer.flush(TIMEOUT_S) == 0

    def mirror(self, code, *words):
        done = self.cli("-o", "json", "mirror", *words)
        assert done.exit_code == code, (done.output, done.exception)
        return json.loads(done.stdout.splitlines()[-1])

    def keys(self, code, *words):
        return [one["allow"] for one in self.mirror(code, *words)["findings"]]

    def copy(self, topic, code=0):
        self.mirror(code, "run", self.kafka, f"--topics={topic}", "--once")

    def promote(self, topic, *more):
        return self.mirror(0, "promote", topic, "--watch=0s", *more)

    def with_a_size_limit(self):
        self.fill("sized", 2_000, bytes(2_000), retention_bytes=1_000_000)
        commit(self.kafka, "slow", "sized", 100)
        dry_run = ("run", self.kafka, "--topics=sized", "--dry-run")
        assert self.keys(3, *dry_run) == self.keys(0, *dry_run, "--allow=retention:sized")
        self.copy("sized")
        assert self.keys(0, "status") == self.keys(3, *dry_run) == ["retention:sized"]
        refusal = self.cli.fails(6, "mirror", "promote", "sized", "--watch=0s")
        assert all(word in refusal for word in ("sized", "group slow", "retention.bytes=1000000"))
        assert "or accept it: --allow retention:sized" in self.cli("mirror", "status").stdout
        change = admin.ConfigEntry(
            "retention.bytes", "8000000", incremental_operation=admin.AlterConfigOpType.SET
        )
        resource = admin.ConfigResource("topic", "sized", incremental_configs=[change])
        results(self.admin.incremental_alter_configs([resource]))
        until(lambda: self.mirror(0, "status")["topics"][0]["is_ready"])
        self.promote("sized")
        assert unread(self.ours, "slow", "sized", "earliest") == list(range(100, 2_000))

    def with_a_shared_group_id(self):
        for topic in ("first", "second"):
            self.fill(topic)
            commit(self.kafka, "shared", topic, 40)
        self.copy("first")
        assert self.mirror(0, "status")["groups"][0]["unmirrored_topics"] == ["second"]
        commit(self.ours, "shared", "first", 50)
        self.promote("first")
        self.copy("second")
        commit(self.kafka, "shared", "second", 45)
        self.promote("second")
        assert unread(self.ours, "shared", "first", "latest") == list(range(50, 100))
        assert unread(self.ours, "shared", "second", "latest") == list(range(45, 100))

    def with_a_consumer_that_assigns(self):
        def consume():
            with consumer_of(self.kafka, "assigns") as consumer:
                consumer.assign([TopicPartition("assigned", 0, 1)])
                while not is_done.wait(0.5):
                    if message := consumer.poll(1):
                        consumer.commit(message, asynchronous=False)

        self.fill("assigned", 1_000)
        commit(self.kafka, "assigns", "assigned", 1)
        self.copy("assigned")
        is_done = threading.Event()
        with ThreadPoolExecutor() as pool:
            consumer = pool.submit(consume)
            try:
                until(lambda: self.keys(0, "status", "--watch=1s") == ["group-active:assigns"])
                assert self.keys(6, "promote", "assigned") == ["group-active:assigns"]
            finally:
                is_done.set()
            consumer.result()
        assert "no member in the source: assigns" in self.promote("assigned")["notes"][0]
        here, there = (
            unread(one, "assigns", "assigned", "latest") for one in (self.ours, self.kafka)
        )
        assert here == there

    def with_members_in_the_source(self):
        """Only the topic that a member reads is held up, even if it has never committed."""
        for topic in ("idle", "busy"):
            self.fill(topic)
        commit(self.kafka, "members", "idle", 40)
        self.copy("idle,busy")
        with consumer_of(self.kafka, "members", **{"auto.offset.reset": "earliest"}) as consumer:
            consumer.subscribe(["busy"])
            until(lambda: consumer.poll(1))
            assert self.keys(6, "promote", "busy") == ["group-active:members"]
            self.promote("idle")
            (finding,) = self.promote("busy", "--allow=group-active:members")["findings"]
        assert finding["is_allowed"]

    def with_a_deleted_group(self):
        self.fill("again")
        commit(self.kafka, "deleted", "again", 90)
        self.copy("again")
        results(self.admin.delete_consumer_groups(["deleted"]))
        assert [one["state"] for one in self.mirror(0, "status")["groups"]] == ["behind"]
        self.promote("again")
        assert unread(self.ours, "deleted", "again", "earliest") == list(range(100))

    def with_a_pending_first_offset(self):
        self.fill("input")
        self.copy("input")
        producer = Producer({"bootstrap.servers": self.kafka, "transactional.id": "pending"})
        producer.init_transactions(TIMEOUT_S)
        producer.begin_transaction()
        with consumer_of(self.kafka, "pending") as consumer:
            offsets, group = [TopicPartition("input", 0, 30)], consumer.consumer_group_metadata()
            producer.send_offsets_to_transaction(offsets, group, TIMEOUT_S)
        assert self.keys(6, "promote", "input") == ["group-pending:pending"]
        producer.commit_transaction(TIMEOUT_S)
        until(lambda: self.keys(0, "status") == [])
        self.promote("input")
        assert unread(self.ours, "pending", "input", "latest") == list(range(30, 100))

    def with_a_stopped_topic(self):
        self.fill("large", max_message_bytes=30_000_000)
        self.copy("large")
        self.mirror(0, "status", "--check")
        assert "was last complete" in self.cli.fails(
            6, "mirror", "status", "--check", "--max-age=0s"
        )
        producer = Producer({"bootstrap.servers": self.kafka, "message.max.bytes": 30_000_000})
        producer.produce("large", bytes(20_000_000))
        assert producer.flush(TIMEOUT_S) == 0
        self.copy("large", 6)
        assert [one["state"] for one in self.mirror(0, "status")["topics"]] == ["stopped"]
        for words in (("status", "--check"), ("promote", "large")):
            assert "the batch at offset 100 has" in self.cli.fails(6, "mirror", *words)
