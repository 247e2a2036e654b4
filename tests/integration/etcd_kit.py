"""A store in a real bucket with its metadata in a real etcd, and the processes that use it."""

import asyncio
import shutil
import subprocess
import time
import uuid
from contextlib import asynccontextmanager, closing, suppress

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from tests.integration.released_kit import released_env
from tests.kit.servers.etcd import EtcdCluster
from tests.kit.servers.member import MemberNode
from tests.processes import COMMAND, clean_env

from woodpecker.base.host.programs import find_etcd, find_newer_etcd, find_program

PATIENCE_S = 90
PARTITIONS = 3


class Site:
    """The methods that speak Kafka's protocol block, so call them in a thread."""

    def __init__(self, directory, seaweed, etcd):
        self.directory, self.etcd, self.nodes = directory, etcd, []
        self.store, self.credentials = seaweed.url(prefix=uuid.uuid4().hex), seaweed.credentials
        self.metadata = f"etcd://{etcd.endpoints[0]}/wal"

    def use(self, release):
        """Let the commands and nodes that are added from now on run a release, or "today"."""
        env = clean_env() if release == "today" else released_env(release)
        self.credentials = {**self.credentials, "PYTHONPATH": env["PYTHONPATH"]}

    async def run(self, *words):
        """Run a command, and return its exit code and all that it has printed."""
        argv = [*COMMAND, "--store", self.store, "--metadata", self.metadata, *words]
        options = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
        done = await asyncio.to_thread(
            subprocess.run, argv, env=clean_env(**self.credentials), timeout=PATIENCE_S, **options
        )
        return done.returncode, done.stdout

    async def must(self, *words):
        code, told = await self.run(*words)
        assert code == 0, told
        return told

    async def until_status_says(self, text):
        until = time.monotonic() + PATIENCE_S
        while text not in (told := " ".join((await self.run("status"))[1].split())):
            assert time.monotonic() < until, told
            await asyncio.sleep(3)

    async def until_journals_serve(self):
        """Wait for all journals. Like a supervisor, start a member again if it has exited."""
        async with asyncio.timeout(PATIENCE_S):
            for node in self.nodes:
                while True:
                    if not node.is_running:
                        await node.kill()
                        node.spawn()
                    with suppress(OSError):
                        if (await node.status())["ready"]:
                            break
                    await asyncio.sleep(0.5)

    def add(self, kind, metadata=None, **options):
        places = {"store": self.store, "metadata": metadata or self.metadata}
        name = f"n{len(self.nodes) + 1}"
        self.nodes.append(kind(name, self.directory, env=self.credentials, **places, **options))
        return self.nodes[-1]

    async def start_members(self, count, metadata=None):
        new = [self.add(MemberNode, metadata, serves_kafka=True) for _ in range(count)]
        await asyncio.gather(*(member.start() for member in new))

    @property
    def brokers(self):
        return {"bootstrap.servers": ",".join(one.kafka for one in self.nodes), "log_level": 0}

    def create(self, topic):
        admin, new = AdminClient(self.brokers), NewTopic(topic, PARTITIONS, 1)
        admin.create_topics([new], operation_timeout=PATIENCE_S)[topic].result()

    def send(self, topic, count, seconds=PATIENCE_S):
        """Send with a new producer, and return a row for each acknowledged message."""
        producer, rows = Producer(self.brokers), []

        def delivered(error, message):
            if not error:
                rows.append(row_of(message))

        for n in range(count):
            value = uuid.uuid4().bytes
            producer.produce(topic, value, partition=n % PARTITIONS, on_delivery=delivered)
        producer.flush(seconds)
        producer.purge()
        producer.poll(0)
        return rows

    def consumer(self, **options):
        usual = {"group.id": "g", "enable.auto.commit": False, "auto.offset.reset": "earliest"}
        return Consumer(self.brokers | usual | options)

    def check_stored(self, rows):
        with closing(self.consumer()) as reader:
            places = {row[:2] for row in rows}
            reader.assign([TopicPartition(*place, OFFSET_BEGINNING) for place in places])
            receive(reader, rows)


def row_of(message):
    return message.topic(), message.partition(), message.offset(), message.value()


def receive(consumer, rows):
    """Poll until each of the rows has arrived, at its offset."""
    missing, until = set(rows), time.monotonic() + PATIENCE_S
    while missing:
        assert time.monotonic() < until, f"{len(missing)} of {len(rows)} messages are not read"
        missing -= {row_of(one) for one in consumer.consume(1_000, 0.2) if not one.error()}


@asynccontextmanager
async def a_site(directory, seaweed, release="system"):
    """Yield a site with the system's etcd, or with the "newest", which `make servers` builds."""
    binary = find_etcd() if release == "system" else find_newer_etcd()
    if binary is None or find_program("etcdctl") is None:
        pytest.skip("needs `apt install etcd-server etcd-client` and `make servers`")
    with EtcdCluster(directory / "etcd", binary=binary) as etcd:
        site = Site(directory, seaweed, etcd)
        try:
            yield site
        finally:
            for node in site.nodes:
                await node.kill()
                shutil.rmtree(node.disk, ignore_errors=True)
