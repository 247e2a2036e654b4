"""Upgrades a cluster of the previous release member by member."""

import json
from dataclasses import replace

from tests.faults.surroundings import UNHURRIED, begin_with, unnamed, upgrade
from tests.kit.rig.cluster import Cluster
from tests.kit.rig.command import scenario
from tests.kit.rig.plan import HEAVY
from tests.kit.rig.run import TIED
from tests.processes import COMMAND

from woodpecker.streaming.core.features import LEVEL
from woodpecker.testing.servers.process import ServerProcess, free_port

# Each client keeps one handle, which must survive all the restarts.
PLAN = {"reopen_s": 0, "rate": 3.0, "pace_s": 1.0}


def released_cluster(run):
    """Return three members that are yet to start."""
    begin_with(run)
    store, metadata = f"file://{run.directory}/store", f"file://{run.directory}/metadata"
    settings = None if run.is_heavy else UNHURRIED
    cluster = Cluster(run, store, metadata=metadata, settings=settings)
    for number in (1, 2, 3):
        cluster.add(host=replace(TIED, address=f"127.0.0.{number}"))
    return cluster


async def roll(run, members):
    for member in members:
        async with run.fault("member upgraded"):
            await upgrade(member)


async def ask(cluster, *words):
    """Return a command's result, without the warnings that may follow it."""
    return json.JSONDecoder().raw_decode(await cluster.command("--output", "json", *words))[0]


@scenario()
async def rolling_upgrade(run):
    """Upgrade every member and the store, and take backups on the way."""
    from tests.faults.upgrades.backups import Backup

    cluster = released_cluster(run)
    first, *others = map(unnamed, cluster.members)
    load = await (await cluster.start()).load(**PLAN | (HEAVY if run.is_heavy else {}))
    await roll(run, [first])
    mixed = Backup(run, cluster, load, "mixed-backup")
    await mixed.take_amid_writes()
    assert "upgrade them first" in await cluster.command("cluster", "upgrade", code=3)
    await roll(run, others)
    standby = await start_released_standby(run, cluster)
    assert "coordinator on standby" in await cluster.command("cluster", "upgrade", code=3)
    await standby.kill()
    assert await cluster.command("cluster", "upgrade") == f"the store is at feature level {LEVEL}\n"
    await load.progress()
    upgraded = Backup(run, cluster, load, "upgraded-backup")
    assert "not one moment" not in await cluster.command("backup", upgraded.path)
    await load.progress()
    # Finishing starts new readers, which must get nothing that the old ones have acknowledged.
    await load.stop()
    await load.finish()
    await cluster.kill()
    await mixed.check()
    await upgraded.check()


async def start_released_standby(run, cluster):
    listen, http = (f"{TIED.address}:{free_port()}" for _ in range(2))
    where = ["--store", cluster.store, "--metadata", cluster.metadata]
    argv = [*COMMAND, "coordinator", "serve", *where, "--listen", listen, "--http", http]
    options = {"data_dir": run.directory / "standby", "env": run.env, "host": TIED}
    standby = ServerProcess(argv, ready_url=f"http://{http}/readyz", **options)
    run.stack.push_async_callback(standby.kill)
    standby.spawn()
    await standby.wait_ready(run.patience_s)
    return standby
