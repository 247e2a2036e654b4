"""What a tenant may choose in a cluster with users and TLS, and what its operator is then told."""

import asyncio
import json
import shutil

import pytest
from tests.integration.cluster_kit import command
from tests.kit.servers.certificates import make_certificates
from tests.kit.servers.member import ClusterMember
from tests.processes import clean_env

pytestmark = pytest.mark.timeout(300)


class Cluster:
    """Three members whose clients need no certificate. The operator has only the store and the CA."""

    def __init__(self, directory):
        self.store, self.ca = str(directory / "store"), str(make_certificates(directory).ca_file)
        flags = ("--tls-ca", self.ca, "--client-certificates", "off", "--workers", "1")
        flags += ("--tls-cert", str(directory / "server.pem"), "--kafka", "off")
        flags += ("--tls-key", str(directory / "server.key"))
        env = {"WOODPECKER_LOGSTORE_JOURNAL_FILE_BYTES": "16777216"}
        self.members = [
            ClusterMember(f"machine-{number}", directory, store=self.store, flags=flags, env=env)
            for number in (1, 2, 3)
        ]

    def run(self, *words, code=0, **settings):
        settings = {"store": self.store, "tls_ca": self.ca} | settings
        env = {f"WOODPECKER_{name.upper()}": value for name, value in settings.items() if value}
        return command(*words, code=code, env=clean_env(**env)).decode()

    def json(self, *words, **settings):
        return json.loads(self.run("--output", "json", *words, **settings))

    def login(self, user, *grants):
        key = self.json("user", "add", user, *grants)["credential"]
        return {"store": "", "streaming_address": self.members[0].address, "key": key}


@pytest.fixture
async def cluster(tmp_path):
    found = Cluster(tmp_path)
    try:
        await asyncio.gather(*(member.start() for member in found.members))
        yield found
    finally:
        await asyncio.gather(*(member.stop() for member in found.members))
        for member in found.members:
            shutil.rmtree(member.disk, ignore_errors=True)


def choose_modes(cluster):
    tenant, create = cluster.login("tenant", "--manage", "t.*"), ("channel", "create", "t.fast")
    cluster.run("quota", "set", "t.*", "--modes", "object")
    assert "only mode object" in cluster.run(*create, "--mode", "quorum", code=10, **tenant)
    assert not any(one["mode"] for one in cluster.json("assignment", "list"))
    cluster.run("quota", "set", "t.*", "--modes", "quorum")
    cluster.run(*create, "--mode", "quorum", "--partitions", "2", "--own-log", **tenant)
    cluster.run("produce", "t.fast", __file__)


def ask_as_a_refused_client(cluster):
    for tls_ca, who in (cluster.ca, "3 journals"), ("", "3 members"):
        told = cluster.run("status", tls_ca=tls_ca)
        assert told.startswith("3 members"), told
        assert f"refused by {who}, which is no outage" in told
        assert "two disks or more" in told
        assert "unreachable" not in told


def shrink(cluster):
    operator = cluster.login("ops", "--operate")

    def node():
        nodes = cluster.json("cluster", "status", **operator)["nodes"]
        return next(one for one in nodes if one["node"] == "member-3")

    cluster.run("node", "drain", "member-3", "--role", "streaming", "--wait")
    assert (node()["safe_to_terminate"], node()["streaming_is_drained"]) == (False, True)
    assert cluster.run("cluster", "status").count("its journal") == 1
    cluster.run("node", "drain", "member-3", "--wait")
    assert node()["safe_to_terminate"]
    assert "last 2 journals" in cluster.run("node", "drain", "member-2", code=3)
    cluster.run("channel", "delete", "t.fast", "--yes")
    assert "safe to terminate" in cluster.run("node", "drain", "member-2", "--wait")
    assert "nothing new is acknowledged" not in cluster.run("status")
    cluster.run("node", "cancel-drain", "member-2")
    cluster.run("cluster", "status")
    trail = cluster.run("audit")
    assert "choose mode quorum for t.fast" in trail
    assert "cancel drain of node member-2" in trail


@pytest.mark.slow
async def test_a_tenant_uses_mode_quorum_with_consent_and_the_cluster_shrinks_again(cluster):
    for step in (choose_modes, ask_as_a_refused_client, shrink):
        await asyncio.to_thread(step, cluster)
