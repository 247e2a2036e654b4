"""Upgrades a member of 0.3.0, rolls it back, and has its slices joined after ``cluster upgrade``."""

from __future__ import annotations

import asyncio
import subprocess
from contextlib import suppress

from tests.faults.splits import ONE_LOG
from tests.faults.surroundings import begin_with, upgrade
from tests.kit.faults.archive_kills import fold_of
from tests.kit.rig.cluster import BUSY, Cluster
from tests.kit.rig.command import scenario
from tests.processes import COMMAND, clean_env

import woodpecker as wp
from woodpecker.streaming.core.features import LEVEL

# The release's limit is a sixteenth of its default, and the history fills several joined slices.
OLD_BYTES, JOINED_BYTES, MESSAGE_BYTES, COUNT = 1 << 20, 24 << 20, 128 << 10, 400
SHARED = BUSY | ONE_LOG | {"archive_object_bytes": 2 * OLD_BYTES}
OLD = SHARED | {"archive_slice_bytes": OLD_BYTES}
NEW = SHARED | {"archive_built_bytes": OLD_BYTES, "archive_slice_bytes": JOINED_BYTES}
NEW |= {"archive_unjoined_slices": 0}


@scenario(has_cluster=False)
async def upgrade_to_joins(run):
    """Upgrade a store from before joins, which begin only when its feature level is raised."""
    begin_with(run, "06ecce13")
    cluster = await Cluster(run, settings=OLD, journal=False).start(1)
    (member,) = cluster.members
    load = await cluster.load(partitions=1, logs=1, ack_wait_s=30.0)
    client = await run.stack.enter_async_context(load.connect())
    store = await run.stack.enter_async_context(wp.connect(cluster.store, background=False))
    history = await client.create_channel("history")
    payloads = [run.rng.randbytes(MESSAGE_BYTES) for _ in range(COUNT)]
    async with history.producer() as producer:
        for payload in payloads:
            await producer.send(payload)

    async def sizes():
        """Return the sizes of the history's slices, or none until they hold all of it."""
        with suppress(wp.Corrupt, wp.NotFound, wp.OutOfRange):
            fold = await fold_of(store, await store.open_log("stream.p0"))
            if (kept := fold.archives.of(history.vcid)).end_offset == COUNT:
                return [one.size_bytes for one in kept.slices]
        return []

    async def is_joined():
        slowed = (await member.metrics())["stream_slowed_channels"]
        run.check(not slowed, "no producer is slowed")
        found = await sizes()
        return found and sum(size for size in found if size < JOINED_BYTES // 2) < JOINED_BYTES

    async def check_history():
        assert [one.payload async for one in history.consume(end="tail")] == payloads

    await run.until(sizes, "the history is archived", poll_s=1)
    async with run.fault("member upgraded"):
        member.settings = NEW
        await upgrade(member)
    await check_history()
    await run.until(lambda: _has_tidied(cluster), "the member merges and frees", poll_s=1)
    async with run.fault("member rolled back"):
        await member.stop()
        assert max(await sizes()) < 2 * OLD_BYTES
        member.settings, member.env = OLD, member.env | run.env
        await member.start()
    await check_history()
    async with run.fault("member upgraded"):
        member.settings = NEW
        await upgrade(member)
    async with run.fault("store upgraded and joined"):
        await cluster.command("cluster", "upgrade")
        await run.until(is_joined, "the history is joined", poll_s=0.5)
    await check_history()
    await load.finish()
    await _check_refusals(run, cluster, await store.open_log("stream.p0"))


async def _has_tidied(cluster):
    return {kind for kind, _ in +await cluster.work()} >= {"merging", "freeing"}


async def _check_refusals(run, cluster, log):
    """The release neither serves the upgraded store, nor restores its backup."""
    (member,) = cluster.members
    await member.stop()
    await cluster.command("backup", backup := run.directory / "backup")
    restore = [*COMMAND, "--store", run.directory / "restored", "restore", backup]
    done = await asyncio.to_thread(
        subprocess.run, restore, env=clean_env(**run.env), capture_output=True, check=False
    )
    run.check(done.returncode and b"newer version" in done.stderr, f"the release refuses: {done}")
    member.settings, member.env = OLD, member.env | run.env
    tail = await log.tail()
    member.spawn()
    refusal = f"the service is at feature level {LEVEL}"
    await run.until(lambda: refusal in member.log_file.read_text(), "the release refuses to lead")
    run.check(await member.page("readyz") is None, "the release is not ready")
    await member.kill()
    # It may have exited before the kill.
    member.deaths = 0
    run.check(await log.tail() == tail, "the release has written nothing")
