"""`woodpecker up --advertise`: the same line on each machine makes a cluster, which keeps out what does not belong."""

import asyncio
import json
import os
import shutil
import signal
from pathlib import Path
from typing import Any

import pytest
from tests.integration.cluster_kit import command, quick_command
from tests.integration.streaming_kit import Sender, judge, payloads
from tests.kit.servers.member import ClusterMember
from tests.processes import clean_env
from tests.tiers import first_in_ci
from tests.unit.cli.kit import Cli

from woodpecker.app.streaming import connect
from woodpecker.errors import NotFound, WoodpeckerError
from woodpecker.testing.servers.process import Host, free_port


class Cluster:
    """Three members on loopback addresses of their own."""

    def __init__(self, directory) -> None:
        self.store = str(directory / "store")
        self.directory = directory
        port = free_port()
        self.members = [self.member(number, port=port) for number in (1, 2, 3)]

    def member(self, number: int, name: str = "", *, port: int = 0) -> ClusterMember:
        host = Host(address=f"127.0.0.{number}")
        made = ClusterMember(
            name or f"machine-{number}", self.directory, store=self.store, host=host, port=port
        )
        made._env = clean_env(WOODPECKER_LOGSTORE_JOURNAL_FILE_BYTES="16777216")
        return made

    async def shell(self, *args: str, code: int = 0, stdin: bytes = b"") -> str:
        words = ("--store", self.store, *args)
        return (await asyncio.to_thread(quick_command, *words, code=code, stdin=stdin)).decode()

    async def nodes(self) -> list[tuple[str, str, bool]]:
        found = json.loads(await self.shell("--output", "json", "node", "list"))
        return sorted((node["node"], node["role"], node["answers"]) for node in found)

    async def status(self) -> list[dict[str, Any]]:
        found: list[dict[str, Any]] = json.loads(await self.shell("--output", "json", "status"))[
            "members"
        ]
        return found

    async def start(self) -> None:
        await asyncio.gather(*(member.start() for member in self.members))


@pytest.fixture
async def cluster(tmp_path):
    found = Cluster(tmp_path)
    yield found
    await asyncio.gather(*(member.stop() for member in found.members))
    for member in found.members:
        shutil.rmtree(member.disk, ignore_errors=True)


@pytest.mark.slow
@pytest.mark.timeout(300)
async def test_three_started_at_once_share_the_work_and_survive_a_kill(cluster) -> None:
    await cluster.start()
    names = ["member-1", "member-2", "member-3"]
    assert await cluster.nodes() == [
        (name, role, True) for name in names for role in ("logstore", "streaming")
    ]
    addresses = [member.address for member in cluster.members]
    async with connect(addresses) as client:
        await client.create_channel("orders")
    sender = Sender(addresses, "orders", "billing")
    await sender.more(100)
    assert "share a machine" in await cluster.shell("cluster", "mode", "quorum", code=3)
    assert "two disks" in await cluster.shell("cluster", "mode", "quorum", "--yes")
    await sender.more(100)
    told = await cluster.shell("status")
    assert told.startswith("3 members, mode quorum")
    victim = cluster.members[0]
    await victim.kill()
    await sender.more(100)
    told = await cluster.shell("status")
    assert told.startswith("2 of 3 members up, mode quorum")
    assert "unreachable: start it again" in told
    await victim.start()  # at once, under its own name: nobody listened at its address
    await sender.more(100)
    assert len(await cluster.nodes()) == 6
    names = {member["address"]: member["name"] for member in await cluster.status()}
    leaver = cluster.members[1]
    name = names[leaver.address.rpartition(":")[0]]
    assert "safe to terminate" in await cluster.shell("node", "drain", name, "--wait")
    assert "producing would stop" in await cluster.shell("status")
    other = names[cluster.members[2].address.rpartition(":")[0]]
    assert "last 2 journals" in await cluster.shell("node", "drain", other, code=3)
    await leaver.stop()
    assert "is forgotten" in await cluster.shell("node", "forget", name)
    await sender.more(100)
    assert len(await cluster.status()) == 2
    await sender.stop()
    async with connect(addresses) as client:
        judge(await payloads(await client.open_channel("orders")), sender)
    await victim.stop()
    assert victim.exit_code == 0
    assert "Traceback" not in victim.log_file.read_text()


@pytest.mark.slow
async def test_what_does_not_belong_ends_and_the_cluster_does_not_notice(cluster) -> None:
    first, second = cluster.members[:2]
    await first.start()
    await second.start()
    before = await cluster.nodes()
    said = await cluster.shell("up", "--port", "0", code=6)
    assert "add --advertise to join" in said
    clone = cluster.member(4, "clone")
    shutil.copytree(first.disk, clone.disk)  # a machine restored from a snapshot
    clone.spawn()
    assert await asyncio.to_thread(clone._process.wait, 60) == 6
    assert "is in use: its process runs at" in clone.log_file.read_text()
    assert await cluster.nodes() == before
    assert first.is_running
    secret = (await cluster.shell("cluster", "secret", "--demand")).strip()
    async with asyncio.timeout(30), connect([first.address], secret=secret) as client:
        await client.create_channel("orders")
        assert "secret" in await refusal_of_a_stranger(second.address)


async def refusal_of_a_stranger(address: str) -> str:
    """Returns the error that a client without the secret gets, once every member demands it."""
    while True:
        try:
            async with connect([address]) as stranger:
                await stranger.open_channel("orders")
        except NotFound:
            # The demand arrived after this request was admitted, and hid the channel from it.
            continue
        except WoodpeckerError as error:
            return str(error)


@pytest.mark.slow
async def test_a_copied_store_is_another_cluster(cluster) -> None:
    """Its records name the original's processes: they are left alone."""
    first = cluster.members[0]
    first.argv += ["--kafka", "127.0.0.1:0"]
    await first.start()
    async with connect([first.address]) as client:
        await client.create_channel("orders")
    sender = Sender([first.address], "orders", "billing")
    await sender.more(50)
    copy = cluster.member(5, "copy")
    shutil.copytree(cluster.store, copy.data_dir / "store")
    copy.argv[copy.argv.index("--store") + 1] = str(copy.data_dir / "store")
    for words in ("produce orders", "channel delete orders --yes", "group list"):
        argv = ("--store", str(copy.data_dir / "store"), *words.split())
        assert b"has another store" in await asyncio.to_thread(command, *argv, code=3, stdin=b"x\n")
    listed = await asyncio.to_thread(Cli(str(copy.data_dir / "store")).json, "node", "list")
    assert not any(node["answers"] for node in listed)
    try:
        await copy.start()
        await sender.more(200)
    finally:
        await copy.stop()
        shutil.rmtree(copy.disk, ignore_errors=True)
    await sender.stop()
    async with connect([first.address]) as client:
        judge(await payloads(await client.open_channel("orders")), sender)
    assert "fenced" not in first.log_file.read_text().lower()


@pytest.mark.slow
async def test_the_brokers_of_a_copy_do_not_follow_the_original(cluster) -> None:
    """The copy needs half a minute to give up on the original's member."""
    first, copy = cluster.members[0], cluster.member(5, "copy")
    for member in (first, copy):
        member.argv += ["--kafka", "127.0.0.1:0"]
    await first.start()
    await cluster.shell("channel", "create", "orders")
    store = str(shutil.copytree(cluster.store, copy.data_dir / "store"))
    copy.argv[copy.argv.index("--store") + 1] = store
    cluster.members.append(copy)
    await copy.start()
    reset = ("group", "reset", "billing", "orders", "latest")
    async with asyncio.timeout(90):
        while (await asyncio.to_thread(Cli(store), *reset)).exit_code:
            await asyncio.sleep(0.5)
    assert await asyncio.to_thread(Cli(cluster.store).json, "group", "list") == []


async def test_the_journal_is_started_again_and_outlives_ctrl_c(cluster) -> None:
    """It is a process of its own, and ends only when channels have been handed over."""
    first = cluster.members[0]
    await first.start()
    journal = int(Path(f"/proc/{first.pid}/task/{first.pid}/children").read_text())
    os.kill(journal, signal.SIGKILL)
    async with asyncio.timeout(60):
        while "boot 2" not in first.log_file.read_text():
            await asyncio.sleep(0.05)
    await first.kill()
    await first.start()  # at once: the journal of the one before may still end
    first._signal(signal.SIGINT)
    assert await asyncio.to_thread(first._process.wait, 60) == 0
    assert "Traceback" not in first.log_file.read_text()


@pytest.mark.parametrize(
    ("words", "said"),
    first_in_ci(
        2,
        [
            (("--dir", "d"), "give --store"),
            (("--name", "n1"), "--name names a cluster member"),
            (("--advertise", "127.0.0.1", "--buffer", "file:///b"), "leave it out"),
            (("--advertise", "auto"), "give the address"),
            (("--advertise", "127.0.0.1", "--port", "0"), "have to know the port"),
        ],
    ),
)
async def test_flags_that_do_not_go_together(cluster, words, said) -> None:
    assert said in await cluster.shell("up", *words, code=3)


async def test_a_store_that_is_restored_without_its_journals_serves(cluster) -> None:
    await cluster.start()
    await cluster.shell("channel", "create", "orders")
    await cluster.shell("cluster", "mode", "quorum", "--yes")
    await cluster.shell("produce", "orders", stdin=b"paid\n")
    backup = str(cluster.directory / "backup")
    await cluster.shell("backup", backup)
    await asyncio.gather(*(member.kill() for member in cluster.members))
    cluster.store = str(cluster.directory / "restored")
    await cluster.shell("restore", backup)
    cluster.members.append(cluster.member(4))
    await cluster.members[-1].start()
    assert await cluster.shell("consume", "orders") == "paid\n"
