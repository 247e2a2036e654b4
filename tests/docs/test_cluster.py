"""Follows the guides for a cluster as a new user would, from an empty bucket to a restore.

Each machine is a home directory and a loopback address. The commands are those of the pages, and
the code between them does what the pages say in words.
"""

import json
import os
import shutil
import sys

import pytest
from tests.docs.conftest import Shell
from tests.docs.pages import blocks
from tests.kit.servers.etcd import EtcdCluster

pytestmark = pytest.mark.integration

DOCTOR, CERTIFICATES, START, ADD_USER, REBALANCE = blocks("docs/guides/cluster.md", "sh")
(CLIENT,) = blocks("docs/guides/cluster.md", "python")
SHARED_FILES = ("woodpecker.toml", "secret", "ca.pem", "member.pem", "member.key")


class Cluster:
    def __init__(self, shell: Shell) -> None:
        self.shell = shell
        self.running: list[int] = []

    def folder(self, machine: int):
        return self.shell.directory / f"machine-{machine}" / "woodpecker"

    def run(self, block: str, code: int = 0) -> str:
        """Run commands beside the settings. Both openssl and `user add` write notes to stderr."""
        return self.shell.run(f"exec 2>&1\ncd ~/woodpecker\n{block}", code=code)

    def install(self, machine: int, source: str = "woodpecker") -> None:
        self.folder(machine).mkdir(parents=True)
        for name in SHARED_FILES:
            shutil.copy(self.shell.directory / source / name, self.folder(machine))

    def start(self, machine: int) -> None:
        command = START.replace("~/woodpecker", str(self.folder(machine)))
        command = command.replace("10.0.0.1", f"10.0.0.{machine}")
        self.shell.serve(command, lambda line: line.startswith("ready: member"))
        self.running.append(machine)

    def end(self, machine: int, how) -> None:
        how(self.running.index(machine))
        self.running.remove(machine)

    def members(self) -> dict[str, bool]:
        status = json.loads(self.shell.run("cd ~/woodpecker; woodpecker status -o json"))
        return {member["name"]: member["answers"] for member in status["members"]}

    def check_kafka_client(self) -> None:
        # The client has only the two files, and reports its retries on stderr.
        client = f"""
            mkdir -p client && cd client && cp ../woodpecker/ca.pem ../woodpecker/shop.key .
            {sys.executable} - 2> errors <<'END' || cat errors\n{CLIENT}END
        """
        assert self.shell.run(client) == "b'paid'\n"


def set_up(cluster: Cluster) -> None:
    cluster.shell.run(f"exec 2>&1\n{DOCTOR}{CERTIFICATES}")
    for machine in (1, 2, 3):
        cluster.install(machine)
        cluster.start(machine)
    cluster.run(ADD_USER)
    assert cluster.members() == {"member-1": True, "member-2": True, "member-3": True}
    cluster.check_kafka_client()

    cluster.end(2, cluster.shell.kill)
    cluster.check_kafka_client()
    assert not cluster.members()["member-2"]
    cluster.start(2)


def add_users(cluster: Cluster) -> None:
    with_key, share, with_certificate, as_lee, audit, quota, rotate = blocks(
        "docs/guides/security.md", "sh"
    )
    assert "invoices*" in cluster.run(with_key + with_certificate)
    assert "may use billing*" in cluster.run(share)
    assert cluster.shell.run(as_lee).splitlines()[-1] == "paid"
    assert "lee may not create 'wages'" in cluster.run(
        as_lee.replace("orders.new", "wages"), code=3
    )
    cluster.run(quota + rotate)
    users = {one["name"]: one for one in json.loads(cluster.run("woodpecker user list -o json"))}
    assert [key["number"] for key in users["billing"]["keys"]] == [2]
    assert "wages" in cluster.run(audit)


def monitor_and_upgrade(cluster: Cluster) -> None:
    (check,) = blocks("docs/guides/monitoring.md", "sh")
    assert cluster.run(check).endswith(" 1.0\n")
    (upgrade,) = blocks("docs/guides/upgrading.md", "sh")
    assert "level" in cluster.run(upgrade)


def use_the_journals(cluster: Cluster) -> None:
    (quorum,) = blocks("docs/reference/modes.md", "sh", section="Change a cluster's mode")
    assert "two disks" in cluster.run(f"{quorum.strip()} --yes")
    (logs,) = blocks("docs/reference/members.md", "sh", section="Logs on the members' disks")
    lines = cluster.run(logs).splitlines()
    assert any(line.split()[:2] == ["0", "quorum"] for line in lines)
    assert lines[-2:] == ["started", "stopped"]


def scale(cluster: Cluster) -> None:
    certificate, drain, forget = blocks("docs/guides/operations.md", "sh")
    cluster.run(certificate)
    cluster.install(4, "woodpecker/new-member")
    cluster.start(4)
    cluster.run(REBALANCE)
    assert "safe to terminate" in cluster.run(drain)
    cluster.end(2, cluster.shell.stop)
    cluster.run(forget)
    assert cluster.members() == {"member-1": True, "member-3": True, "member-4": True}


def back_up_and_restore(cluster: Cluster) -> None:
    back_up, restore, *_ = blocks("docs/guides/recovery.md", "sh")
    assert "good" in cluster.run(back_up).split()
    cluster.run(f"woodpecker produce orders -m 'after the backup'\n{restore}", code=3)
    cluster.run(f"{restore.strip()} --confirm-users")
    for machine in list(cluster.running):
        cluster.end(machine, cluster.shell.stop)
    cluster.run(
        "sed -i 's|s3://bucket/cluster|s3://bucket/restored|' woodpecker.toml ~/*/*/woodpecker.toml"
    )
    for machine in (1, 3, 4):
        shutil.rmtree(cluster.folder(machine) / "journal")
        cluster.start(machine)
    assert cluster.run("woodpecker consume orders 2>/dev/null") == "paid\npaid\n"
    cluster.check_kafka_client()


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_the_guides_from_an_empty_bucket_to_a_restore(seaweed, shell: Shell) -> None:
    shell.moves["10.0.0."] = f"127.{os.getpid() % 250 + 1}.10."
    shell.use_bucket(seaweed)
    cluster = Cluster(shell)
    set_up(cluster)
    add_users(cluster)
    monitor_and_upgrade(cluster)
    use_the_journals(cluster)
    scale(cluster)
    back_up_and_restore(cluster)


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.parametrize("has_snapshot", [False, True])
def test_a_protected_cluster_in_mode_quorum_loses_etcd(seaweed, shell: Shell, has_snapshot) -> None:
    first, second, add_user, resume = blocks("docs/guides/lost-metadata.md", "sh")
    shell.moves["10.0.0."] = f"127.{os.getpid() % 250 + 1}.11."
    shell.use_bucket(seaweed)
    cluster, machines, snapshot = Cluster(shell), (1, 2, 3), shell.directory / "snapshot"
    with EtcdCluster(shell.directory / "etcd") as etcd:
        shell.env["WOODPECKER_METADATA"] = f"etcd://{etcd.endpoints[0]}/wal"
        shell.run(f"exec 2>&1\n{CERTIFICATES}")
        for machine in machines:
            cluster.install(machine)
            cluster.start(machine)
        cluster.run(ADD_USER)
        etcd.save_snapshot(snapshot)
        cluster.run("woodpecker cluster mode quorum --yes")
        cluster.check_kafka_client()
        for machine in machines:
            cluster.end(machine, shell.kill)
        etcd.restore_snapshot(snapshot) if has_snapshot else etcd.lose_data()

        told = cluster.run(first, code=14)
        assert "closed until its journals have answered" in told
        assert "(0 B)" not in cluster.run("woodpecker node list")
        for machine in machines:
            cluster.start(machine)
        assert cluster.run("woodpecker node list").count("logstore") == 3
        cluster.run(second)
        if not has_snapshot:
            cluster.run(add_user)
        cluster.check_kafka_client()
        told = cluster.run(resume)
        assert "3 members, mode quorum" in told and "paused" not in told
        assert cluster.run("woodpecker consume orders 2>/dev/null") == "paid\npaid\n"
        for machine in machines:
            cluster.end(machine, shell.stop)
