"""Kills a member after every step of a join, and trims, backs up and splits in the middle of one."""

import asyncio
import os
import sys
from contextlib import asynccontextmanager, suppress
from pathlib import Path

from tests.faults.power.scenarios import host
from tests.faults.splits import ONE_LOG, QUICK_EXPIRY, order_a_split, stored_files
from tests.kit.faults.archive_kills import check_what_is_left
from tests.kit.rig.cluster import BUSY, Cluster
from tests.kit.rig.command import flag, scenario
from tests.kit.rig.native_clients import record_of
from tests.kit.rig.plan import ALL, ORDERS, TRIMMED
from tests.seeds import ROOT

import woodpecker as wp
from woodpecker.log.storage.local_files import TEMP_PREFIX

# Every message fills a block, and a few seconds of a partition fill a slice.
SIZES = {
    "archive_block_bytes": 1 << 10,
    "archive_built_bytes": 8 << 10,
    "archive_object_bytes": 32 << 10,
    "archive_slice_bytes": 48 << 10,
    "archive_unjoined_slices": 0,
}
PLAN = {"partitions": 2, "logs": 1, "rate": 2.0, "pace_s": 1.0, "sizes": (1500, 4000)}


@scenario(flag("--mode", "file", choices=("file", "object")))
async def joins(run, mode):
    """Kill a member after every step of a join, beside readers, trims, backups and a split."""
    from tests.faults import join_steps
    from tests.faults.upgrades.backups import Backup

    cluster = Cluster(
        run,
        program=(sys.executable, "-m", join_steps.__name__, str(run.directory)),
        env={"PYTHONPATH": str(ROOT)},
        settings=BUSY | ONE_LOG | QUICK_EXPIRY | SIZES,
        journal=False,
    )
    cluster.add(host=host(1))
    await cluster.start()
    load = await cluster.load(clients=(*ALL, "retention"), ack_wait_s=30.0, **PLAN)
    store = await run.stack.enter_async_context(wp.connect(cluster.store, background=False))
    await (await store.open_log("stream.p0")).alter(mode=mode)
    reading, backups = run.spawn(_read_again_and_again(run, load)), []

    async def back_up():
        backups.append(Backup(run, cluster, load, f"backup-{len(backups)}"))
        await backups[-1].take_amid_writes()

    async with run.fault("kills after every step"):
        for step in join_steps.STEPS:
            await _kill_after(run, cluster, step)
            await _trim(run, load)
        await _kill_a_purge(run, cluster, load, join_steps.PURGE)
    async with run.fault("a trim and a backup during a join"), _stalled(run):
        await _trim(run, load)
        await back_up()
    await cluster.add(host=host(2)).start()
    async with run.fault("a split during a join"), _stalled(run):
        await order_a_split(load)
        await run.until(lambda: _has_split(store), "the log is split")
    async with run.fault("a kill after the split"):
        await _kill_after(run, cluster, run.rng.choice(join_steps.STEPS))
    await back_up()
    reading.cancel()
    await load.finish()
    await _trim(run, load)
    await check_what_is_left(run, load, store)
    await _check_files(run, Path(cluster.store), load)
    await cluster.kill()
    for backup in backups:
        await backup.check()


async def _kill_after(run, cluster, step):
    def dead():
        return [member for member in cluster.members if member.has_died]

    (order := run.directory / step).touch()
    await run.until(dead, f"a join reaches the step {step}")
    assert not order.exists(), "a member has died by itself"
    run.struck(f"kill after {step}")
    (victim,) = dead()
    victim.spawn()
    await victim.wait_ready()


async def _kill_a_purge(run, cluster, load, step):
    """A trim may happen to end at the border of a slice, and then needs no purge."""
    killing = run.spawn(_kill_after(run, cluster, step))
    while not (await asyncio.wait([killing], timeout=3))[0]:
        if (run.directory / step).exists():
            await _trim(run, load)
    await killing


@asynccontextmanager
async def _stalled(run):
    """Keep a join waiting in the middle of its upload."""
    from tests.faults.join_steps import STALL, STALLED

    (run.directory / STALL).touch()
    await run.until((run.directory / STALLED).exists, "a join is under way")
    yield
    (run.directory / STALLED).unlink()


async def _has_split(store):
    return any(name.startswith("stream.p50") for name in await store.list_logs())


async def _read_again_and_again(run, load):
    """The load's readers stay at the tail, whereas this one meets the slices that are replaced."""
    before = {}
    while True:
        with suppress(wp.Unavailable):
            found = (await load.read([ORDERS])).native
            for place, records in before.items():
                run.check(found[place][: len(records)] == records, f"{place} only grows", "loss")
            before = found
            run.report.counts["reads from the start"] += 1
        await run.sleep(0.5, 1.5)


async def _trim(run, load):
    """Remove a few messages of each partition, which leaves most of its first slice."""
    async with load.connect() as client:
        channel = await client.open_channel(TRIMMED)
        for number in range(channel.partitions):
            partition = channel.partition(number)
            messages = [one async for one in partition.consume(end="tail")]
            # A trim keeps a batch whole, so the choice must reach beyond the first one.
            borders = [one.position for one in messages if not one.position.index]
            trimmed = await partition.trim(run.rng.choice(borders[:5]))
            for one in messages:
                if one.position < trimmed.position:
                    load.history.note("trimmed", TRIMMED, number, *record_of(one))
                    run.report.counts["messages trimmed"] += 1


async def _check_files(run, directory, load):
    """Neither a trimmed message nor an unfinished upload stays in the store."""
    marks = {name.encode() + b" " for _, _, _, name, *_ in load.history.rows("trimmed")}
    kept = (await load.read([TRIMMED])).native[TRIMMED, 0][0].name.encode() + b" "

    def having(marks):
        return [path for path, data in stored_files(directory) if any(one in data for one in marks)]

    def uploads():
        return [*directory.glob(f"**/archive/{TEMP_PREFIX}*")]

    await run.until(lambda: having([kept]), "the search finds a message that is kept")
    await run.until_none(lambda: having(marks), "these files hold trimmed messages", poll_s=1)
    # A temporary file is swept only after nobody has written to it for a long time.
    for path in uploads():
        with suppress(FileNotFoundError):
            os.utime(path, (0, 0))
            run.report.counts["temporary files aged"] += 1
    await run.until_none(uploads, "these uploads stay behind", poll_s=1)
