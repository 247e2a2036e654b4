"""A real Kafka of any version and size, whose brokers can be restarted."""

import asyncio
import socket
import subprocess
from contextlib import ExitStack, suppress

import pytest
from confluent_kafka import KafkaException, admin
from tests.kafka.conftest import CACHE, GET_JAVA, JAVA
from tests.kafka.test_mirror import TIMEOUT_S, until
from tests.processes import running

from woodpecker.bench.peers.base import NotHere
from woodpecker.bench.peers.kafka_server import CLUSTER_ID, VERSION, kafka_jars, maven_jars
from woodpecker.testing.servers.process import free_port

HOST = "127.0.0.1"
BROKER = """log.dirs={directory}/data
listeners=OWN://{plain},CLIENT://{client}{more_listeners}
advertised.listeners=OWN://{plain},CLIENT://{client}
listener.security.protocol.map=OWN:PLAINTEXT,CONTROLLER:PLAINTEXT,CLIENT:{protocol}
inter.broker.listener.name=OWN
offsets.topic.num.partitions=3
offsets.topic.replication.factor={count}
transaction.state.log.num.partitions=1
transaction.state.log.replication.factor={count}
transaction.state.log.min.isr=1
group.initial.rebalance.delay.ms=0
log.cleaner.dedupe.buffer.size=4194304
log.retention.hours=72
"""
KRAFT = """process.roles=broker,controller
node.id={number}
controller.quorum.voters={voters}
controller.listener.names=CONTROLLER
"""
LOGGING = """log4j.rootLogger=WARN,out
log4j.appender.out=org.apache.log4j.ConsoleAppender
log4j.appender.out.layout=org.apache.log4j.SimpleLayout
"""
# The ZooKeeper that the oldest versions depend on cannot resolve addresses on Java 14 and later.
ZOOKEEPER = "org.apache.zookeeper:zookeeper:3.5.9"


def tls_settings(certificates, directory):
    keystore = directory / "broker.pem"
    keystore.write_text(
        certificates.server_key_file.read_text() + certificates.server_certificate_file.read_text()
    )
    return (
        f"ssl.keystore.type=PEM\nssl.keystore.location={keystore}\n"
        f"ssl.truststore.type=PEM\nssl.truststore.location={certificates.ca_file}\n"
    )


def jars_of(version):
    if version == VERSION:
        fetching = kafka_jars(CACHE)
    elif version < "2.4":
        fetching = maven_jars(CACHE, [ZOOKEEPER, f"org.apache.kafka:kafka_2.12:{version}"])
    else:
        fetching = kafka_jars(CACHE, version, ["kafka_2.13"])
    try:
        return asyncio.run(fetching)
    except NotHere as error:
        pytest.skip(f"{error}; {GET_JAVA}")


def listens(address):
    with suppress(OSError), socket.create_connection((HOST, int(address.rpartition(":")[2]))):
        return True
    return False


class SourceCluster(ExitStack):
    """Tests use the addresses ``plain``, and a mirror uses ``client``, which speaks ``protocol``."""

    def __init__(self, directory, version=VERSION, count=1, protocol="PLAINTEXT", settings=""):
        super().__init__()
        (directory / "log4j.properties").write_text(LOGGING)
        self._java = [*JAVA, "-Xmx256m", "-cp", f"{directory}:{jars_of(version)}/*"]
        self._directory, self._has_zookeeper = directory, version < "3"
        self._plain, self._client, self._controllers = (
            [f"{HOST}:{free_port()}" for _ in range(count)] for _ in range(3)
        )
        self.plain, self.client = ",".join(self._plain), ",".join(self._client)
        self._brokers = {}
        voters = ",".join(f"{number}@{one}" for number, one in enumerate(self._controllers))
        for number, controller in enumerate(self._controllers):
            own = directory / f"broker-{number}"
            own.mkdir()
            text = BROKER.format(
                directory=own,
                plain=self._plain[number],
                client=self._client[number],
                more_listeners="" if self._has_zookeeper else f",CONTROLLER://{controller}",
                protocol=protocol,
                count=count,
            )
            if self._has_zookeeper:
                text += f"broker.id={number}\nzookeeper.connect={self._controllers[0]}\n"
                text += "zookeeper.connection.timeout.ms=60000\n"
            else:
                text += KRAFT.format(number=number, voters=voters)
            (own / "properties").write_text(text + settings)

    def start(self):
        if self._has_zookeeper:
            file, port = self._directory / "zoo.cfg", self._controllers[0].rpartition(":")[2]
            file.write_text(
                f"dataDir={self._directory}/zoo\nclientPortAddress={HOST}\nclientPort={port}\n"
                "admin.enableServer=false\n"
            )
            self._run("zookeeper", "org.apache.zookeeper.server.ZooKeeperServerMain", file)
        for number in range(len(self._plain)):
            if not self._has_zookeeper:
                words = "kafka.tools.StorageTool", "format", "-t", CLUSTER_ID, "-c"
                assert self._run("format", *words, self._file(number)).wait(TIMEOUT_S) == 0
            self._start(number)
        self.admin = admin.AdminClient({"bootstrap.servers": self.plain, "log_level": 0})
        until(self._is_whole)
        return self

    def restart(self, number):
        """Stop a broker in good order, start it, and wait until all its replicas are in sync."""
        self._brokers[number].terminate()
        self._brokers[number].wait(TIMEOUT_S)
        self._start(number)
        until(self._is_whole)

    def _file(self, number):
        return self._directory / f"broker-{number}" / "properties"

    def _start(self, number):
        self._brokers[number] = self._run(f"broker-{number}", "kafka.Kafka", self._file(number))

    def _run(self, name, *words):
        log = self._directory / f"{name}.log"
        argv = [*self._java, *map(str, words)]
        return self.enter_context(running(argv, stdout=log, stderr=subprocess.STDOUT))

    def _is_whole(self):
        assert all(one.poll() is None for one in self._brokers.values()), self._directory
        if not all(map(listens, self._client)):
            return False
        try:
            found = self.admin.list_topics(timeout=5)
        except KafkaException:
            return False
        partitions = [one for topic in found.topics.values() for one in topic.partitions.values()]
        return len(found.brokers) == len(self._plain) and all(
            one.leader >= 0 and len(one.isrs) == len(one.replicas) for one in partitions
        )
