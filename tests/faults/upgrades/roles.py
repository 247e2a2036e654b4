"""Upgrades the separate processes of the first release, and takes them back to it."""

from __future__ import annotations

from contextlib import asynccontextmanager

from tests.faults.surroundings import source_of, unnamed
from tests.kit.rig.cluster import Cluster
from tests.kit.rig.command import scenario
from tests.kit.rig.load import Load
from tests.processes import clean_env

import woodpecker as wp

FIRST = "73890b9"
# That release has no partitions, queues, compaction or Kafka.
CLIENTS = ("native", "native transactions", "subscription", "followers")
PLAN = {"clients": CLIENTS, "partitions": 1, "pace_s": 0.1}


def released():
    return clean_env(PYTHONPATH=source_of(FIRST))


async def start_roles(run):
    from tests.integration.cluster_kit import dev_cluster

    starting = dev_cluster(run.directory, "--streaming", "2", env=released())
    return await run.stack.enter_async_context(starting)


@asynccontextmanager
async def appending(run, url):
    """Append to a plain log, which the load has no client for."""
    from tests.integration import cluster_kit

    async with wp.connect(url) as client:
        log = await client.create_log("events")
        appends = cluster_kit.Load(writer := await log.open_writer(), pause_s=0.02)
        await appends.more()
        yield appends
        written = await appends.stop()
        await writer.close()
        run.check(await cluster_kit.read_all(log) == written, "the log has its entries", "loss")


@scenario(has_cluster=False)
async def upgrade_roles(run):
    """Upgrade each process of the first release, and then downgrade each."""
    roles = await start_roles(run)
    await Load(run, (), roles.streaming, **PLAN).start()
    processes = [*roles.nodes, *roles.of_role("streaming"), *roles.of_role("coordinator")]
    async with appending(run, roles.url) as appends:
        for step, env in (("upgraded", clean_env()), ("downgraded", released())):
            for process in processes:
                async with run.fault(f"{process.role} {step}"):
                    await process.stop()
                    await process.start(env=env)
                await appends.more()


@scenario(has_cluster=False)
async def roles_to_members(run):
    """Replace the first release's processes with members on the same journals, and go back."""
    roles = await start_roles(run)
    first = roles.nodes[0]
    metadata = first.flag("metadata") if "--metadata" in first.argv else None
    cluster, members = Cluster(run, first.flag("store"), metadata=metadata, settings={}), {}
    for node in roles.nodes:
        port = node.address.rpartition(":")[2]
        flags = ("--dir", node.flag("dir"), "--journal-port", port)
        members[node] = unnamed(cluster.add(journal=False, flags=flags))
        argv = members[node].argv
        argv[argv.index("--kafka") + 1] = "off"
    others = [*roles.of_role("streaming"), *roles.of_role("coordinator")]
    await Load(run, (), [*roles.streaming, *cluster.addresses], **PLAN).start()
    for node, member in members.items():
        async with run.fault("node replaced"):
            await node.stop()
            await member.start()
    async with run.fault("other roles stopped"):
        for process in others:
            await process.stop()
    for process in reversed(others):
        await process.start(env=released())
    for node, member in members.items():
        async with run.fault("member replaced"):
            await member.stop()
            await node.start(env=released())
