"""A migration from a real Kafka under load, during which the mirror and a member are killed."""

import asyncio
import itertools
import json
import os
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Producer, TopicPartition, admin
from tests.combinations.day.clients.base import Login
from tests.combinations.day.clients.cli import CliClient
from tests.combinations.day.services import Standalone, ThreeMembers
from tests.combinations.day.stores import Location
from tests.kafka.conftest import CACHE, JAVA, SETTINGS
from tests.kit.servers.member import WOODPECKER
from tests.processes import running
from tests.unit.cli.kit import Cli

from woodpecker.bench.peers.base import NotHere
from woodpecker.bench.peers.kafka_server import kafka_server

TIMEOUT_S = 90
BROKER = """log.retention.ms=259200000
offsets.topic.num.partitions=1
group.initial.rebalance.delay.ms=0
"""
MODULES = "org.apache.kafka.common.security"
SECURED = f"""listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:SASL_PLAINTEXT
inter.broker.listener.name=PLAINTEXT
sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-512
sasl.mechanism.inter.broker.protocol=PLAIN
listener.name.plaintext.scram-sha-512.sasl.jaas.config={MODULES}.scram.ScramLoginModule required;
listener.name.plaintext.plain.sasl.jaas.config={MODULES}.plain.PlainLoginModule required \
    username="root" password="secret" user_root="secret" user_mirror="secret";
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:ANONYMOUS;User:root
"""
LIVE, COMPACTED, TRIMMED, PAID = "orders", "orders.state", "orders.trimmed", "orders.paid"
PARTITIONS = {LIVE: 3, COMPACTED: 1, TRIMMED: 1, PAID: 2}
COMPACTION = {"cleanup.policy": "compact", "segment.ms": "100", "min.cleanable.dirty.ratio": "0"}


async def test_a_running_kafka_is_replaced(tmp_path):
    await with_kafka(tmp_path, BROKER, lambda *given: Migration(*given).run())


@pytest.mark.slow
async def test_it_logs_in_with_the_permissions_that_the_manual_lists_and_copies_acls(
    tmp_path, monkeypatch
):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    await with_kafka(tmp_path, SECURED, copy_acls)


async def with_kafka(directory, settings, scenario):
    def run(kafka):
        with ExitStack() as cleanup:
            scenario(kafka, directory, cleanup)

    try:
        async with kafka_server(
            directory, CACHE, settings=SETTINGS + settings, jvm_flags=JAVA[1:]
        ) as (kafka, _):
            await asyncio.to_thread(run, kafka)
    except NotHere as error:
        pytest.skip(str(error))


def until(is_true):
    deadline = time.monotonic() + TIMEOUT_S
    while not is_true():
        assert time.monotonic() < deadline
        time.sleep(0.3)


def results(futures):
    return [one.result(TIMEOUT_S) for one in futures.values()]


def consumer_of(address, group="look", **more):
    options = {"bootstrap.servers": address, "group.id": group, "enable.auto.commit": False}
    return closing(
        Consumer(
            options | {"enable.partition.eof": True, "check.crcs": True, "log_level": 0} | more
        )
    )


def to_the_end(consumer, topic):
    """Maps each partition and offset to its record."""
    found, ended, deadline = {}, set(), time.monotonic() + TIMEOUT_S
    while len(ended) < PARTITIONS[topic]:
        assert time.monotonic() < deadline
        for one in consumer.consume(1_000, 0.1):
            if one.error():
                assert one.error().code() == KafkaError._PARTITION_EOF
                ended.add(one.partition())
            else:
                assert (one.partition(), one.offset()) not in found
                found[one.partition(), one.offset()] = (
                    one.key(),
                    one.value(),
                    one.timestamp(),
                    one.headers(),
                )
    return found


def contents(address, topic, isolation="read_committed", **more):
    with consumer_of(address, **{"isolation.level": isolation}, **more) as consumer:
        consumer.assign(
            [TopicPartition(topic, at, OFFSET_BEGINNING) for at in range(PARTITIONS[topic])]
        )
        return to_the_end(consumer, topic)


class Migration:
    def __init__(self, kafka, directory, cleanup):
        self.kafka, self.cleanup = kafka, cleanup
        self.admin = admin.AdminClient({"bootstrap.servers": kafka})
        self.producer = Producer(
            {"bootstrap.servers": kafka, "compression.type": "zstd", "enable.idempotence": True}
        )
        self.payer = Producer(
            {
                "bootstrap.servers": kafka,
                "transactional.id": "payer",
                "transaction.timeout.ms": 600_000,
            }
        )
        self.service = ThreeMembers(directory, Location(str(directory / "store")), ())
        cleanup.callback(self.service.close)
        self.cli = Cli(self.service.location.store)
        self.numbers = itertools.count()

    @property
    def ours(self):
        return ",".join(one.kafka for one in self.service.alive)

    def run(self):
        self.fill()
        self.service.location.create()
        self.service.start()
        refused = self.cli("mirror", "run", self.kafka, "--dry-run")
        assert refused.exit_code == 3, refused.output
        assert "problem: .hidden: a topic's name" in refused.stdout
        mirrors = self.copy_under_load()
        until(lambda: [name for name, lag in self.lags().items() if lag] == [PAID])
        assert "a transaction is open" in self.cli.fails(6, "mirror", "promote", "orders*")
        self.payer.commit_transaction(TIMEOUT_S)
        until(lambda: self.cli("mirror", "promote", "orders*").exit_code == 0)
        assert [one.wait(TIMEOUT_S) for one in mirrors] == [0, 0]
        for topic in PARTITIONS:
            self.check_readers(topic)
        self.check_group_and_settings()

    def send(self, topic, count, producer=None):
        producer = self.producer if producer is None else producer
        for n in itertools.islice(self.numbers, count):
            # Every third key is unique, so that compaction leaves gaps inside the batches.
            key, value = f"k{n % 20 if n % 3 else n}", None if n % 11 == 0 else f"order {n}"
            producer.produce(topic, value, key, n % PARTITIONS[topic], headers={"n": str(n)})
        assert producer.flush(TIMEOUT_S) == 0

    def fill(self):
        topics = {**PARTITIONS, ".hidden": 1}
        results(
            self.admin.create_topics(
                [
                    admin.NewTopic(name, count, 1, config=COMPACTION if name == COMPACTED else {})
                    for name, count in topics.items()
                ]
            )
        )
        for topic in (LIVE, COMPACTED, TRIMMED):
            self.send(topic, 600)
        results(self.admin.delete_records([TopicPartition(TRIMMED, 0, 250)]))
        self.payer.init_transactions(TIMEOUT_S)
        for number in range(9):
            self.payer.begin_transaction()
            self.send(PAID, 10, self.payer)
            self.send(PAID, 2)
            (self.payer.commit_transaction if number % 3 else self.payer.abort_transaction)(
                TIMEOUT_S
            )
        self.payer.begin_transaction()
        self.send(PAID, 10, self.payer)
        self.send(PAID, 100)
        # Kafka compacts a segment only after a later message has closed it.
        self.producer.produce(COMPACTED, "last", "last", timestamp=int(time.time() * 1000) + 1000)
        self.producer.flush(TIMEOUT_S)
        until(lambda: len(contents(self.kafka, COMPACTED)) < 300)
        self.committed = [200, 17, 120]
        with consumer_of(self.kafka, "billing") as consumer:
            offsets = [
                TopicPartition(LIVE, *one, leader_epoch=500) for one in enumerate(self.committed)
            ]
            consumer.commit(offsets=offsets, asynchronous=False)

    def start_mirror(self):
        argv = [
            *WOODPECKER,
            *self.service.location.flags,
            "mirror",
            "run",
            self.kafka,
            "--topics",
            "orders*",
        ]
        return self.cleanup.enter_context(running(argv, env=os.environ, stdout=None))

    def lags(self):
        done = self.cli("-o", "json", "mirror", "status")
        return {one["topic"]: one["lag"] for one in json.loads(done.stdout)["topics"]}

    def wait_for_more(self):
        def count():
            return self.cli("consume", LIVE).stdout.count("\n")

        before = count()
        until(lambda: count() > before)

    def copy_under_load(self):
        is_done = threading.Event()

        def produce():
            while not is_done.wait(0.05):
                self.send(LIVE, 6)

        with ThreadPoolExecutor() as pool, ExitStack() as ending:
            ending.callback(pool.submit(produce).result)
            ending.callback(is_done.set)
            first = self.start_mirror()
            self.wait_for_more()
            first.kill()
            self.send(LIVE, 300)
            assert "nothing was promoted" in self.cli.fails(6, "mirror", "promote", LIVE)
            mirrors = [self.start_mirror(), self.start_mirror()]
            self.wait_for_more()
            log = self.cli.json("channel", "describe", LIVE)["pchannel"]
            owners = {one["pchannel"]: one["node"] for one in self.cli.json("assignment", "list")}
            (victim,) = (one for one in self.service.servers if one.name == owners[log])
            asyncio.run(victim.kill())
            self.service.dead.append(victim)
            self.wait_for_more()
        return mirrors

    def check_readers(self, topic):
        expected = contents(self.kafka, topic)
        assert len(expected) > 150
        for isolation in ("read_committed", "read_uncommitted"):
            assert contents(self.ours, topic, isolation) == expected
        plain = sorted((*place, (record[1] or b"").decode()) for place, record in expected.items())
        table = self.cli("consume", topic, "--format=parquet", "--payload=text").stdout_bytes
        readers = {"table": pq.read_table(pa.BufferReader(table)).to_pylist()}
        for words in (
            ["consume", topic],
            ["subscribe", topic, "own", f"--max={len(plain)}"],
            ["subscribe", topic, "queue", "--shared", f"--max={len(plain)}"],
        ):
            done = self.cli(*words, "--format=jsonl")
            assert done.exit_code == 0, (done.stderr, done.exception)
            readers[" ".join(words)] = map(json.loads, done.stdout.splitlines())
        for name, rows in readers.items():
            assert (
                sorted((one["partition"], one["offset"], one["payload"] or "") for one in rows)
                == plain
            ), name

    def check_group_and_settings(self):
        before = set(contents(self.kafka, LIVE))
        self.send(LIVE, 3, Producer({"bootstrap.servers": self.ours, "enable.idempotence": True}))
        added = {(at, sum(1 for one, _ in before if one == at)) for at in range(3)}
        with consumer_of(self.ours, "billing") as consumer:
            consumer.subscribe([LIVE])
            read = set(to_the_end(consumer, LIVE))
        assert (
            read == {(at, offset) for at, offset in before if offset >= self.committed[at]} | added
        )
        assert self.cli.json("channel", "describe", LIVE)["retention_age_s"] == 259_200
        state = self.cli.json("channel", "describe", COMPACTED)
        assert state["compaction"] and state["retention_age_s"] is None


def copy_acls(kafka, directory, cleanup):
    login = {
        "bootstrap.servers": kafka,
        "security.protocol": "SASL_PLAINTEXT",
        "sasl.password": "secret",
    }
    as_root = login | {"sasl.mechanism": "PLAIN", "sasl.username": "root"}
    source, producer = admin.AdminClient(as_root), Producer(as_root)
    for topic in (LIVE, PAID):
        producer.produce(topic, "one")
    assert producer.flush(TIMEOUT_S) == 0
    scram = admin.ScramCredentialInfo(admin.ScramMechanism.SCRAM_SHA_512, 4096)
    results(
        source.alter_user_scram_credentials(
            [admin.UserScramCredentialUpsertion("mirror", scram, b"secret")]
        )
    )
    acls = [
        ("topic", "orders", "prefixed", "User:ann", "*", "read", "allow"),
        ("topic", PAID, "literal", "User:ann", "*", "all", "deny"),
        ("topic", "orders", "prefixed", "User:mirror", "*", "read", "allow"),
        ("topic", "orders", "prefixed", "User:mirror", "*", "describe_configs", "allow"),
        ("broker", "kafka-cluster", "literal", "User:mirror", "*", "describe", "allow"),
    ]
    results(source.create_acls([admin.AclBinding(*one) for one in acls]))
    service = Standalone(directory, Location(str(directory / "store")), ())
    cleanup.callback(service.close)
    service.location.create()
    cli, file = Cli(service.location.store), directory / "source.properties"
    key = cli.json("user", "add", "ann")["credential"]
    service.start()
    assert "check --client-config" in cli.fails(13, "mirror", "run", kafka)
    for mechanism, option in (("PLAIN", "--dry-run"), ("SCRAM-SHA-512", "--once")):
        settings = login | {"sasl.mechanism": mechanism, "sasl.username": "mirror"}
        file.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
        done = cli("mirror", "run", f"--client-config={file}", "--acls", option)
        assert done.exit_code == 0, done.output
        assert "kafka-cluster is not copied" in done.output
    assert [one["ends"] for one in cli.json("mirror", "promote", "*")["topics"]] == [[1], [1]]
    assert CliClient(service, Login(key=key)).topics() == [LIVE]
