"""The steps of ``docs/guides/mirror-undo.md``, with a real Kafka as the source."""

import asyncio
import shlex
import subprocess
from collections import defaultdict

import pytest
from confluent_kafka import Producer, TopicPartition, admin
from tests.combinations.day.services import Standalone
from tests.combinations.day.stores import Location
from tests.docs.pages import blocks
from tests.kafka.conftest import CACHE, JAVA
from tests.kafka.test_mirror import (
    BROKER,
    LIVE,
    PARTITIONS,
    TIMEOUT_S,
    consumer_of,
    contents,
    results,
    to_the_end,
    until,
    with_kafka,
)
from tests.processes import COMMAND, clean_env, running
from tests.unit.cli.kit import Cli

from woodpecker.bench.peers.kafka_server import kafka_jars

pytestmark = pytest.mark.slow

PAGE = "docs/guides/mirror-undo.md"
COUNT = PARTITIONS[LIVE]
TOOLS = {"kafka-topics.sh": "TopicCommand", "kafka-console-producer.sh": "ConsoleProducer"}
ONE_BROKER = """replication.factor=1
offset.storage.replication.factor=1
config.storage.replication.factor=1
status.storage.replication.factor=1
checkpoints.topic.replication.factor=1
offset-syncs.topic.replication.factor=1
"""


class Move:
    """Has moved ``orders`` with 10 messages in each partition, and three groups at offset 2."""

    def __init__(self, kafka, directory, cleanup):
        self.kafka, self.directory, self.cleanup, self.sent = kafka, directory, cleanup, 0
        service = Standalone(directory, Location(str(directory / "store")), ())
        cleanup.callback(service.close)
        service.location.create()
        service.start()
        self.ours, self.cli = service.servers[0].kafka, Cli(service.location.store)
        self.admin = admin.AdminClient({"bootstrap.servers": kafka})
        results(self.admin.create_topics([admin.NewTopic(LIVE, COUNT, 1)]))
        self.send(kafka, 10)
        for group in ("finished", "halfway", "behind"):
            self.commit(kafka, group, 2)
        self.forward()

    def forward(self):
        assert self.cli("mirror", "run", self.kafka, "--topics", LIVE, "--once").exit_code == 0
        done = self.cli("mirror", "promote", LIVE, "--watch=0s")
        assert done.exit_code == 0, done.output

    def send(self, address, count, producer=None):
        """Send so many messages to each partition."""
        if producer is None:
            producer = Producer({"bootstrap.servers": address, "enable.idempotence": True})
        for n in range(self.sent, self.sent + count * COUNT):
            producer.produce(LIVE, f"order {n}", f"k{n}", n % COUNT, headers={"n": str(n)})
        self.sent += count * COUNT
        assert producer.flush(TIMEOUT_S) == 0

    def commit(self, address, group, offset):
        offsets = [TopicPartition(LIVE, at, offset, "note", 500) for at in range(COUNT)]
        with consumer_of(address, group) as consumer:
            consumer.commit(offsets=offsets, asynchronous=False)

    def committed(self, address, group):
        with consumer_of(address, group) as consumer:
            return consumer.committed([TopicPartition(LIVE, at) for at in range(COUNT)], TIMEOUT_S)

    def unread(self, address, group):
        with consumer_of(address, group) as consumer:
            consumer.assign([TopicPartition(LIVE, at) for at in range(COUNT)])
            return to_the_end(consumer, LIVE)

    def with_addresses(self, text):
        return text.replace("kafka-1:9092", self.kafka).replace("woodpecker-1:9092", self.ours)

    def shell(self, block):
        """Run a block of the page as it stands."""
        java = [*JAVA, "-Xmx128m", "-cp", f"{asyncio.run(kafka_jars(CACHE))}/*"]
        programs = {name: [*java, f"org.apache.kafka.tools.{one}"] for name, one in TOOLS.items()}
        programs["woodpecker"] = [*COMMAND, "--store", self.cli.store]
        lines = [f'{name}() {{ {shlex.join(argv)} "$@"; }}' for name, argv in programs.items()]
        argv = ["bash", "-eo", "pipefail", "-c", "\n".join([*lines, self.with_addresses(block)])]
        subprocess.run(argv, cwd=self.directory, env=clean_env(), check=True, timeout=TIMEOUT_S)


def by_partition(records):
    found = defaultdict(list)
    for (partition, _), record in sorted(records.items()):
        found[partition].append(record)
    return found


async def test_going_back_before_the_first_write(tmp_path):
    await with_kafka(tmp_path, BROKER, lambda *given: go_back_before(Move(*given)))


def go_back_before(move):
    (commands,) = blocks(PAGE, "sh", section="Before the first write")
    move.commit(move.ours, "halfway", 6)
    move.commit(move.ours, "new", 4)
    unread = {name: move.unread(move.ours, name) for name in ("halfway", "new", "behind")}
    refused = move.cli("mirror", "revert", LIVE)
    assert refused.exit_code == 6
    assert "repeat offsets 2 to 5 of orders:0" in refused.stdout
    kept = move.cli("mirror", "revert", LIVE, "--return-offsets", "--keep-offsets=new", "--dry-run")
    assert "group new would keep the offsets that it has in the source" in kept.stdout
    with consumer_of(move.kafka, "halfway") as consumer:
        consumer.subscribe([LIVE])
        until(lambda: consumer.poll(0.1) is not None)
        assert "group-active:halfway" in move.cli.fails(6, "mirror", "revert", LIVE)
    move.shell(commands)
    assert {name: move.unread(move.kafka, name) for name in unread} == unread
    returned = move.committed(move.kafka, "halfway")[0]
    assert (returned.metadata, returned.leader_epoch) == ("note", None)
    move.send(move.kafka, 5)
    move.commit(move.kafka, "halfway", 12)
    move.forward()
    assert contents(move.ours, LIVE) == contents(move.kafka, LIVE)
    assert move.unread(move.ours, "halfway") == move.unread(move.kafka, "halfway")
    move.send(move.ours, 1)
    assert "written:orders" in move.cli.fails(6, "mirror", "revert", LIVE, "--return-offsets")


@pytest.mark.timeout(600)
async def test_going_back_after_the_first_write(tmp_path):
    await with_kafka(tmp_path, BROKER, lambda *given: go_back_after(Move(*given)))


def go_back_after(move):
    payer = Producer({"bootstrap.servers": move.ours, "transactional.id": "payer"})
    payer.init_transactions(TIMEOUT_S)
    for end in (payer.abort_transaction, payer.commit_transaction, payer.commit_transaction):
        payer.begin_transaction()
        move.send(move.ours, 5, payer)
        end(TIMEOUT_S)
    # Three markers and five aborted messages have made the offsets here differ from Kafka's.
    groups = {"finished": 28, "halfway": 22, "behind": 6}
    for group, offset in groups.items():
        move.commit(move.ours, group, offset)
    for block in blocks(PAGE, "sh", section="After the first write"):
        move.shell(block)
    (settings,) = blocks(PAGE, "properties")
    file = move.directory / "back.properties"
    file.write_text(move.with_addresses(settings) + ONE_BROKER)
    jars = asyncio.run(kafka_jars(CACHE, artifacts=["connect-mirror"]))
    java = [*JAVA, "-Xmx256m", "-cp", f"{jars}/*", "org.apache.kafka.connect.mirror.MirrorMaker"]
    log = move.directory / "mirror-maker.log"
    with running([*java, str(file), "--clusters", "kafka"], stdout=log, stderr=log):
        until(lambda: all(one.offset >= 20 for one in move.committed(move.kafka, "finished")))
    assert by_partition(contents(move.kafka, LIVE)) == by_partition(contents(move.ours, LIVE))
    here, there = (
        {group: by_partition(move.unread(address, group)) for group in groups}
        for address in (move.ours, move.kafka)
    )
    assert there["finished"] == here["finished"] == {}
    assert there["behind"] == here["behind"]
    for at in range(COUNT):
        assert there["halfway"][at][-5:] == here["halfway"][at]
        assert len(there["halfway"][at]) <= 10
