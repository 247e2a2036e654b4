"""A real etcd loses the metadata of a store that version 0.4.0 or today's code has written."""

import asyncio
import json
import subprocess
import sys

import pytest
from tests.integration.etcd_kit import PATIENCE_S, a_site
from tests.integration.stores.test_etcd_restore import entries_of
from tests.kit.servers.member import MemberNode
from tests.processes import clean_env, output_of

import woodpecker as wp

RELEASE = "c91a35ef"
CORRUPT = 14
LEDGER = """
import sys
import woodpecker as wp

with wp.blocking.connect(sys.argv[1], metadata=sys.argv[2], background=False) as client:
    with client.create_log("ledger", exist_ok=True, retention_bytes=1).open_writer() as writer:
        writer.append(b"a")
        writer.roll()
        writer.append(b"b")
"""


def slow(*values):
    return pytest.param(*values, marks=pytest.mark.slow)


async def holds_in(site, *command):
    code, told = await site.run("-o", "json", *command)
    found, _ = json.JSONDecoder().raw_decode(told[told.index("{") :])
    return code, found["holds"]


@pytest.mark.parametrize(
    ("writer", "members"), [(RELEASE, "killed"), ("today", "killed"), ("today", "running")]
)
@pytest.mark.slow
@pytest.mark.timeout(400)
async def test_a_cluster_that_was_switched_to_quorum_keeps_its_journals(
    tmp_path, seaweed, writer, members
):
    async with a_site(tmp_path, seaweed) as site:
        site.use(writer)
        await site.start_members(3)
        site.create("orders")
        acknowledged = site.send("orders", 30)
        await site.must("cluster", "mode", "quorum", "--yes")
        acknowledged += site.send("orders", 30)
        site.use("today")
        if members == "killed":
            await asyncio.gather(*(node.kill() for node in site.nodes))
            site.nodes.clear()
        await asyncio.to_thread(site.etcd.lose_data)

        plan = (await site.run("repair", "--dry-run"))[1]
        assert "service stays stopped" in plan and "service resumes" not in plan
        for command in (("repair", "--yes", "--accept-loss"), ("status",)):
            code, holds = await holds_in(site, *command)
            assert code == CORRUPT
            assert ("journals", "stream.p0") in {(one["kind"], one["log"]) for one in holds}
        count = ("--journals", "3") if writer == RELEASE else ()
        while len(site.nodes) < 3:
            site.add(MemberNode, serves_kafka=True).spawn()
        async with asyncio.timeout(PATIENCE_S):
            while (told := await site.run("repair", "--dry-run", *count))[1].count("Problems:"):
                await site.until_journals_serve()
        assert "rolled forward" in told[1]
        nodes = await site.must("node", "list")
        assert nodes.count("unsealed") == 3 and "(0 B)" not in nodes, nodes
        assert " serves " not in (await site.run("status"))[1]
        await site.must("repair", "--yes", *count)
        # These members are open to everybody, which the repair may not be able to know.
        for hold in (await holds_in(site, "status"))[1]:
            assert hold["kind"] != "journals"
            await site.must(*hold["command"].split()[1:])
        await asyncio.gather(*(node.wait_ready(PATIENCE_S) for node in site.nodes))

        acknowledged += site.send("orders", 30)
        assert len({row[:3] for row in acknowledged}) == 90
        site.check_stored(acknowledged)
        assert "mode quorum" in await site.must("status")


@pytest.mark.parametrize(
    ("writer", "metadata"),
    [(RELEASE, "lost"), slow(RELEASE, "old"), slow(RELEASE, "upgraded"), slow("today", "lost")],
)
async def test_an_old_retention_deletes_nothing(tmp_path, seaweed, writer, metadata):
    async def write():
        argv = [sys.executable, "-c", LEDGER, site.store, site.metadata]
        await output_of(argv, env=clean_env(**site.credentials))

    async def read():
        keys = {"access_key_id": seaweed.ACCESS_KEY, "secret_access_key": seaweed.SECRET_KEY}
        async with wp.connect(site.store, metadata=site.metadata, read_only=True, **keys) as client:
            options = (await (await client.open_log("ledger")).describe()).options
            return options.retention_bytes, await entries_of(client, "ledger")

    async with a_site(tmp_path, seaweed) as site:
        site.use(writer)
        await write()
        site.etcd.save_snapshot(tmp_path / "snapshot")
        await site.must("log", "alter", "ledger", "--retention-bytes", "1000000")
        await write()
        site.use("today")
        if metadata == "upgraded":
            await site.must("log", "gc")
        _, entries = await read()
        assert len(entries) == 4
        if metadata == "old":
            site.etcd.restore_snapshot(tmp_path / "snapshot")
        else:
            site.etcd.lose_data()

        if (writer, metadata) == (RELEASE, "lost"):
            argv = [sys.executable, "-m", "woodpecker", "--store", site.store, "repair", "--yes"]
            done = await asyncio.to_thread(
                subprocess.run, argv, env=clean_env(**site.credentials), capture_output=True
            )
            assert done.returncode and b"bucket has ever held it" in done.stderr
        code, (hold,) = await holds_in(site, "repair", "--yes")
        assert (code, hold["command"]) == (0, "woodpecker repair --resume-retention ledger")
        for release in (RELEASE, "today"):
            site.use(release)
            await site.must("log", "gc")
        is_noted = writer == "today" or metadata == "upgraded"
        assert await read() == (1_000_000 if is_noted else 1, entries)
        await site.must(*hold["command"].split()[1:])
        await site.must("log", "gc")
        assert ((await read())[1] == entries) is is_noted
