"""A mirror of a real Kafka that compacts, forgets tombstones and holds what cannot be copied."""

import json
import time
from contextlib import ExitStack

import pytest
from confluent_kafka import OFFSET_BEGINNING, KafkaError, Producer, TopicPartition, admin
from tests.combinations.day.services import Standalone
from tests.combinations.day.stores import Location
from tests.kafka.test_mirror import COMPACTION, TIMEOUT_S, consumer_of, results, until
from tests.unit.cli.kit import Cli

pytestmark = pytest.mark.slow


class Sides:
    """The shared Kafka with one new topic, and a new Woodpecker."""

    def __init__(self, kafka, cli, topic):
        self.kafka, self.cli, self.topic = kafka, cli, topic
        self.admin = admin.AdminClient({"bootstrap.servers": kafka})
        self.producer = Producer({"bootstrap.servers": kafka, "message.max.bytes": 30_000_000})

    def create(self, settings, suffix=""):
        new = admin.NewTopic(self.topic + suffix, 1, 1, config=settings)
        results(self.admin.create_topics([new]))

    def send(self, *pairs, suffix=""):
        for key, value in pairs:
            self.producer.produce(self.topic + suffix, value, key)
        assert self.producer.flush(TIMEOUT_S) == 0

    def keep_tombstones(self, kept_ms):
        entry = admin.ConfigEntry(
            "delete.retention.ms", str(kept_ms), incremental_operation=admin.AlterConfigOpType.SET
        )
        resource = admin.ConfigResource("topic", self.topic, incremental_configs=[entry])
        results(self.admin.incremental_alter_configs([resource]))

    def keys(self):
        found = []
        with consumer_of(self.kafka) as consumer:
            consumer.assign([TopicPartition(self.topic, 0, OFFSET_BEGINNING)])
            while not (one := consumer.poll(TIMEOUT_S)).error():
                found.append(one.key().decode())
        assert one.error().code() == KafkaError._PARTITION_EOF
        return found

    def compact_until(self, is_done):
        def step():
            # Kafka compacts a segment only after a later message has closed it.
            time.sleep(0.2)
            self.send(("filler", "x"))
            return is_done(self.keys())

        until(step)

    def run(self, *more):
        return self.cli("mirror", "run", self.kafka, f"--topics={self.topic}*", "--once", *more)

    def states(self):
        done = self.cli("-o", "json", "mirror", "status")
        return [one["state"] for one in json.loads(done.stdout)["topics"]]


@pytest.fixture
def sides(real, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    service = Standalone(tmp_path, Location(str(tmp_path / "store")), ())
    with ExitStack() as cleanup:
        cleanup.callback(service.close)
        service.location.create()
        service.start()
        yield Sides(real, Cli(service.location.store), f"mirrored-{time.time_ns()}")


def test_a_first_copy_that_outlasts_the_tombstones_is_not_stopped(sides):
    sides.create(COMPACTION | {"delete.retention.ms": "100"})
    sides.send(*((f"k{n % 50 if n % 3 == 0 else n}", bytes(1_000)) for n in range(60_000)))
    sides.compact_until(lambda keys: len(keys) < 40_200)
    done = sides.run()
    assert done.exit_code == 0, done.output
    assert "comparing the keys" in done.output
    assert sides.cli("mirror", "promote", sides.topic).exit_code == 0


def test_a_key_that_was_erased_while_the_mirror_was_down_is_noticed(sides):
    sides.create(COMPACTION)
    sides.send(("kept", "x"), ("erased", "x"))
    assert sides.run().exit_code == 0
    sides.keep_tombstones(100)
    sides.send(("erased", None))
    sides.compact_until(lambda keys: "erased" not in keys)
    sides.keep_tombstones(86_400_000)
    done = sides.run()
    assert (done.exit_code, sides.states()) == (6, ["stopped"]), done.output
    assert "such as the key at offset 1:" in done.output
    assert "tombstones" in sides.cli.fails(6, "mirror", "promote", sides.topic)
    sides.send(("erased", None))
    assert (sides.run().exit_code, sides.states()) == (0, ["caught up"])


def test_a_restart_copies_the_other_topics_beside_those_that_it_cannot(sides):
    for suffix in ("-big", "-good"):
        sides.create({"max.message.bytes": "30000000"}, suffix)
        sides.send(("k", "first"), suffix=suffix)
    assert sides.run().exit_code == 0
    sides.create({}, "-taken")
    sides.cli("channel", "create", f"{sides.topic}-taken")
    for suffix, value in (("-big", bytes(20_000_000)), ("-big", "last"), ("-good", "second")):
        sides.send(("k", value), suffix=suffix)
    done = sides.run()
    assert (done.exit_code, sides.states()) == (6, ["stopped", "caught up"]), done.output
    assert "is not a mirror" in done.output
    results(sides.admin.delete_records([TopicPartition(f"{sides.topic}-big", 0, 2)]))
    done = sides.run("--exclude=*-taken", f"--allow=gaps:{sides.topic}-big")
    assert (done.exit_code, sides.states()) == (0, ["caught up"] * 2), done.output
