"""A cluster that the released version started is updated process by process under load, and set back."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest
from tests.integration.cluster_kit import Load, Process, dev_cluster, read_all
from tests.integration.released_kit import released_env
from tests.integration.streaming_kit import Sender, judge, payloads
from tests.processes import clean_env

import woodpecker as wp
from woodpecker.app.streaming import connect
from woodpecker.testing.servers.member import ClusterMember

pytestmark = pytest.mark.timeout(600)


@pytest.fixture
def released():
    return released_env()


async def restart(process: Process, env: dict[str, str]) -> None:
    await process.stop()
    await process.start(env=env)


async def test_each_process_is_updated_and_set_back_under_load(tmp_path, released):
    async with (
        dev_cluster(tmp_path, "--streaming", "2", env=released) as cluster,
        wp.connect(cluster.url) as client,
        connect(cluster.streaming) as streaming,
    ):
        channel = await streaming.create_channel("orders")
        log = await client.create_log("events")
        writer = await log.open_writer()
        load, sender = Load(writer), Sender(cluster.streaming, "orders", "shop")
        await load.more()
        await sender.more(20)
        order = ("logstore", "streaming", "coordinator")
        processes = [process for role in order for process in cluster.of_role(role)]
        for env in (clean_env(), released):
            for process in processes:
                await restart(process, env)
                await load.more()
                await sender.more(20)
        written = await load.stop()
        await asyncio.wait_for(sender.stop(), 60)
        await writer.close()
        assert await read_all(log) == written
        judge(await payloads(channel), sender)
        assert not sender.unknown


def member_of(node: Process, directory: Path) -> ClusterMember:
    """A member that goes on with the journal of a LogStore node, at its port."""
    flags = ("--kafka", "off", "--journal-port", node.address.rpartition(":")[2])
    found = ClusterMember(
        f"member-{node.name}",
        directory,
        store=node.flag("store"),
        metadata=node.flag("metadata") if "--metadata" in node.argv else None,
        flags=(*flags, "--dir", node.flag("dir")),
    )
    found._env = clean_env()
    return found


@pytest.mark.slow
async def test_separate_roles_become_members_and_go_back_under_load(tmp_path, released):
    """Machine by machine: ``up`` with the directory of a ``logstore serve``; then the other roles end."""
    async with dev_cluster(tmp_path, "--streaming", "2", env=released) as cluster:
        members = [member_of(node, tmp_path) for node in cluster.nodes]
        addresses = [*cluster.streaming, *(member.address for member in members)]
        others = [*cluster.of_role("streaming"), *cluster.of_role("coordinator")]
        async with connect(addresses) as streaming:
            channel = await streaming.create_channel("orders")
            sender = Sender(addresses, "orders", "shop")
            await sender.more(20)
            try:
                for node, member in zip(cluster.nodes, members, strict=True):
                    await node.stop()
                    await member.start()
                    await sender.more(20)
                for process in others:
                    await process.stop()
                await sender.more(20)
                for process in reversed(others):
                    await process.start(env=released)
                for node, member in zip(cluster.nodes, members, strict=True):
                    await member.stop()
                    await node.start(env=released)
                    await sender.more(20)
                await asyncio.wait_for(sender.stop(), 60)
            finally:
                await asyncio.gather(*(member.kill() for member in members))
            judge(await payloads(channel), sender)
