"""Upgrades a released cluster member by member. ``--release`` chooses where it begins."""

from __future__ import annotations

import asyncio
import json
from collections import Counter
from dataclasses import replace

from tests.faults.surroundings import NEWEST, RELEASES, UNHURRIED, begin_with, unnamed, upgrade
from tests.kit.rig.cluster import QUICK, Cluster
from tests.kit.rig.command import scenario
from tests.kit.rig.plan import HEAVY
from tests.kit.rig.run import TIED
from tests.processes import COMMAND

from woodpecker.bench.distant.distance import Distance
from woodpecker.bench.distant.proxy import delayed
from woodpecker.bench.servers import started
from woodpecker.streaming.core.features import CUTS, LEVEL
from woodpecker.testing.servers.process import ServerProcess, free_port

# Each client keeps one handle, which must survive all the restarts.
PLAN = {"reopen_s": 0, "rate": 3.0, "pace_s": 1.0}
MANY_LOGS = 8  # three members have a budget of six
# This outlasts the wait for a split, and a new coordinator's wait before it spaces blocks.
WATCH_S = 80
BACKLOG_BYTES, MESSAGE_BYTES, PARTITIONS = 900_000_000, 500_000, 6
# On a busy machine, no producer is fast enough to outrun the release's archiving.
STALLED = QUICK | {"archive_interval_ms": 86_400_000}


async def released_cluster(run, release, distance=None, **options):
    """Return three members that are yet to start, on a directory or on a bucket at a distance."""
    begin_with(run, release)
    store, metadata = f"file://{run.directory}/store", f"file://{run.directory}/metadata"
    if distance:
        place = await run.stack.enter_async_context(started("localbucket", run.directory))
        store = (await run.stack.enter_async_context(delayed(place.storage, distance))).url
    settings = None if run.is_heavy else UNHURRIED
    cluster = Cluster(run, store, metadata=metadata, settings=settings, **options)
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

    cluster = await released_cluster(run, NEWEST)
    assert run.release in RELEASES, f"choose a release among {', '.join(RELEASES)}"
    (first, *others), level = map(unnamed, cluster.members), RELEASES[run.release]
    load = await (await cluster.start()).load(**PLAN | (HEAVY if run.is_heavy else {}))
    await roll(run, [first])
    mixed = Backup(run, cluster, load, "mixed-backup")
    caveat = await mixed.take_amid_writes()
    assert ("not one moment" in caveat) == (level < CUTS), caveat
    if level < LEVEL:
        assert "upgrade them first" in await cluster.command("cluster", "upgrade", code=3)
    await roll(run, others)
    if level < LEVEL:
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


@scenario()
async def upgrade_with_backlog(run):
    """Upgrade a cluster that has accepted far more than it has archived."""
    cluster = await released_cluster(run, "06ecce13")
    for member in cluster.members:
        member.settings = STALLED
    load = await (await cluster.start()).load(**PLAN)
    client = await run.stack.enter_async_context(load.connect())
    bulk = await client.create_channel("bulk", partitions=PARTITIONS)
    noise, sent = run.rng.randbytes(MESSAGE_BYTES), Counter()

    async def backlog_bytes():
        found = [await member.metrics() for member in cluster.members]
        return sum(one["stream_archive_backlog_bytes"] for one in found)

    async def send(index, count):
        async with bulk.partition(index).producer() as producer:
            for _ in range(count):
                await producer.send(b"%d %d " % (index, sent[index]) + noise)
                sent[index] += 1

    async def is_behind():
        return await backlog_bytes() >= BACKLOG_BYTES

    async def has_caught_up():
        return await backlog_bytes() < BACKLOG_BYTES / 100

    each = BACKLOG_BYTES // MESSAGE_BYTES // PARTITIONS
    await asyncio.gather(*(send(index, each) for index in range(PARTITIONS)))
    await run.until(is_behind, "the release reports its backlog", poll_s=1)
    for member in cluster.members:
        run.say(f"{await backlog_bytes() / 1e6:.0f} MB are not archived")
        member.settings = QUICK
        await asyncio.gather(roll(run, [member]), *(send(index, 20) for index in range(PARTITIONS)))
    await cluster.command("cluster", "upgrade")
    await run.until(has_caught_up, "the backlog is archived", poll_s=1)
    for index, count in sent.items():
        read = 0
        async for message in bulk.partition(index).consume(end="tail"):
            assert message.payload == b"%d %d " % (index, read) + noise, (index, read)
            read += 1
        run.check(read == count, f"partition {index} has all {count} messages")


@scenario()
async def upgrade_uneven(run):
    """Upgrade a skewed cluster with many logs. None is slowed, or split before the level rises."""
    run.patience_s, flags = 3 * WATCH_S, ("--pchannels", str(MANY_LOGS))
    # It is the last release below feature level 8.
    cluster = await released_cluster(run, "e1953cc0", Distance(put_ms=120), flags=flags)
    await cluster.start(mode="object")
    load, ending = await cluster.load(**PLAN | {"rate": 1.0, "pace_s": 3.0}), asyncio.Event()

    async def has_split():
        state = await ask(cluster, "cluster", "status")
        assert not state["bill"]["interval_ms"], "blocks are spaced"
        return any(one["pchannel"] == "p5000" for one in state["pchannels"])

    async def is_reported():
        return "partition off log" in await cluster.command("status")

    async with load.connect() as client, asyncio.TaskGroup() as senders:
        wide = await client.create_channel("wide", partitions=MANY_LOGS)
        # The logs of a mode have their own bound, so these may be split.
        skewed = await client.create_channel("skewed", partitions=9, mode="object")
        for partition in map(wide.partition, range(MANY_LOGS)):
            senders.create_task(keep_busy(partition, 0, 0, ending))
        for partition in map(skewed.partition, range(9)):
            if partition.pchannel == skewed.partition(0).pchannel:
                senders.create_task(keep_busy(partition, 60_000, 0.5, ending))
        for member in cluster.members:
            del member.argv[-len(flags) :]
        await roll(run, cluster.members)
        for _ in range(WATCH_S // 20):
            await asyncio.sleep(20)
            assert not await has_split()
        await cluster.command("cluster", "upgrade")
        await run.until(has_split, "the busy log is split", poll_s=10)
        await run.until(is_reported, "status reports the split", poll_s=2)
        ending.set()


async def keep_busy(partition, size_bytes, pause_s, ending):
    count = 0
    async with partition.producer() as producer:
        while not ending.is_set():
            await producer.send((b"%d" % count).ljust(size_bytes))
            count += 1
            await asyncio.sleep(pause_s)
    assert [int(one.payload) async for one in partition.consume(end="tail")] == list(range(count))


@scenario()
async def upgrade_with_users(run):
    """Upgrade members that have users and journals, but no secret file, as the guide says."""
    cluster = await (await released_cluster(run, NEWEST)).start(mode="quorum")
    await cluster.command("channel", "create", "orders", "--partitions", 6)
    await cluster.command("user", "add", "shop")
    journals = "wp://" + ",".join(
        f"{one.host.address}:{one.journal_port}" for one in cluster.members
    )
    sent = []

    async def send():
        # So many keys reach the logs of all members.
        for key in range(6):
            sent.append(f"order-{len(sent)}")
            await cluster.command("produce", "orders", "--key", key, "-m", sent[-1])

    async def refuses_strangers():
        return "shared secret" in await cluster.command("log", "list", store=journals, code=None)

    for member in cluster.members:
        member.argv.append("--allow-anonymous")
        await upgrade(member)
        await send()
    await cluster.command("cluster", "upgrade")
    await run.until(refuses_strangers, "the journals demand the secret")
    for member in cluster.members:
        member.argv.remove("--allow-anonymous")
        await member.restart()
    await send()
    assert sorted((await cluster.command("consume", "orders")).split()) == sorted(sent)
    assert "quorum" in await cluster.command("segment", "list", "stream.p0")
