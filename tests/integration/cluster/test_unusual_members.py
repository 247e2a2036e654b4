"""Members cope with long pauses, reused journals, early ACLs and IPv6 listeners."""

import asyncio
import json
import os
import signal
import socket
from contextlib import suppress

import pytest
from aiokafka import AIOKafkaProducer
from confluent_kafka.admin import AclBinding, AdminClient
from tests.integration.streaming_kit import Serving
from tests.processes import COMMAND, clean_env, output_of
from tests.tiers import size
from tests.unit.streaming.oauth_kit import PODS, Issuer

from woodpecker.testing.servers.process import free_port

pytestmark = pytest.mark.slow


class Cluster:
    """Members and commands on one store."""

    def __init__(self, directory):
        self.directory, self.members = directory, []
        self.env = clean_env()
        self.store = "--store", str(directory / "store")

    async def start(self, name, *flags, kafka=False, workers=1):
        member = Serving(self.directory, name, *self.store, "up", "--name", name, *flags)
        member.kafka = f"127.0.0.1:{free_port(count=2)}" if kafka else "off"
        if isinstance(kafka, str):
            member.kafka = kafka
        member.argv = [
            "env", f"PYTHONPATH={self.env['PYTHONPATH']}",
            "WOODPECKER_LOGSTORE_JOURNAL_FILE_BYTES=16777216", *member.argv,
            "--advertise", "127.0.0.1", "--port", member.address.rpartition(":")[2],
            "--kafka", member.kafka, "--workers", str(workers),
        ]  # fmt: skip
        self.members.append(member)
        await member.start()
        return member

    async def run(self, *words):
        argv = [*COMMAND, *self.store, "--output", "json", *words]
        async with asyncio.timeout(120):
            return json.loads(await output_of(argv, env=self.env))

    async def nodes(self):
        return {one["node"]: one for one in (await self.run("cluster", "status"))["nodes"]}

    async def until(self, condition):
        async with asyncio.timeout(120):
            while not condition(await self.nodes()):
                await asyncio.sleep(2)


@pytest.fixture
def cluster(tmp_path):
    made = Cluster(tmp_path)
    yield made
    for member in made.members:
        member.cleanup()


@pytest.mark.timeout(700)
async def test_a_paused_member_serves_again(cluster):
    first = await cluster.start("m1", kafka=True)
    paused = await cluster.start("m2", kafka=True, workers=2)
    await cluster.run("channel", "create", "orders")
    await cluster.until(lambda nodes: len(nodes) == 3)
    before = {one["incarnation"] for one in (await cluster.nodes()).values()}
    pids = paused.pid, json.loads(await paused.page("/status"))["workers"][0]["pid"]
    try:
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
        await asyncio.sleep(size(90, full=300))
        await cluster.until(lambda nodes: set(nodes) == {"m1"})
    finally:
        for pid in pids:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGCONT)
    await cluster.until(
        lambda nodes: {one["incarnation"] for one in nodes.values() if one["is_alive"]} == before
    )
    await cluster.run("node", "drain", "m1", "--wait")
    async with AIOKafkaProducer(bootstrap_servers=first.kafka) as producer:
        assert (await producer.send_and_wait("orders", b"again")).offset == 0
        assert {one.nodeId for one in producer.client.cluster.brokers()} == {1, 2, 3}
    assert await paused.end(signal.SIGTERM) == 0


async def test_a_script_stops_and_forgets_a_member_without_a_kafka_port(cluster):
    await cluster.start("m1")
    assert await (await cluster.start("m2")).end(signal.SIGTERM) == 0
    await cluster.until(lambda nodes: "m2" not in nodes)
    assert await cluster.run("node", "forget", "m2") == {"node": "m2", "state": "forgotten"}


async def test_kafkas_tools_add_an_acl_before_its_issuer_is_configured(cluster, tmp_path):
    keys = tmp_path / "keys.json"
    keys.write_text(json.dumps({"keys": await Issuer().fetch()}))
    people = {"issuer": PODS.name, "audience": "a", "groups_claim": "g", "jwks_url": keys.as_uri()}
    await cluster.run("log", "create", "first")
    key = (await cluster.run("user", "add", "ops", "--operate"))["credential"].rpartition(":")[2]
    await cluster.run("acl", "add", "User:ops", "all", "cluster")
    issuers = json.dumps({"people": people})
    member = await cluster.start("m1", "--oauth-issuers", issuers, kafka=True)
    login = {"sasl.mechanism": "SCRAM-SHA-256", "sasl.username": "ops", "sasl.password": key}
    admin = AdminClient(
        {"bootstrap.servers": member.kafka, "security.protocol": "SASL_PLAINTEXT", **login}
    )
    rule = AclBinding("topic", "orders", "literal", "Group:@later/staff", "*", "read", "allow")
    await asyncio.to_thread(admin.create_acls([rule])[rule].result, 30)
    assert "@later/staff" in json.dumps(await cluster.run("acl", "list"))
    assert "rules for Group:@later/staff match nobody" in member.log


async def test_a_member_takes_its_empty_journal_to_a_new_store(cluster, tmp_path):
    flags = "--dir", str(tmp_path / "journal"), "--journal-port", str(free_port())
    for store in ("first", "second"):
        cluster.store = "--store", str(tmp_path / store)
        member = await cluster.start("m1", *flags)
        await cluster.run("channel", "create", "orders")
        assert await member.end(signal.SIGTERM) == 0
    assert "The journal is empty" in member.log


async def test_kafka_listens_on_ipv6_while_another_program_has_the_port_for_ipv4(cluster):
    with socket.create_server(("127.0.0.1", port := free_port())):
        member = await cluster.start("m1", kafka=f"[::]:{port}")
        assert await member.end(signal.SIGTERM) == 0


async def test_kafkas_ipv6_wildcard_serves_ipv4(cluster):
    await cluster.start("m1", "--allow-anonymous", kafka=f"[::]:{(port := free_port())}")
    await cluster.run("channel", "create", "orders")
    async with AIOKafkaProducer(bootstrap_servers=f"127.0.0.1:{port}") as producer:
        assert (await producer.send_and_wait("orders", b"x")).offset == 0
