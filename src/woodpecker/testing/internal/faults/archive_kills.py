"""Three members are killed in turn while they archive, merge, compact, trim and delete.

All intervals are shortened so that this work never pauses for long. In the end every key has its
newest value, no retained message is missing, and the store holds no object that nothing names.
"""

from __future__ import annotations

import asyncio
import random
import shutil
import time
from collections.abc import Sequence
from pathlib import Path

import woodpecker as wp
from woodpecker.app.streaming import connect
from woodpecker.codec import keys
from woodpecker.streaming.codec.records import CHECKPOINTS, PCHANNELS
from woodpecker.streaming.core.archive import rules as archive
from woodpecker.streaming.core.records import CheckpointsRecord
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.node.upkeep import checkpoints
from woodpecker.testing.internal.faults.archive_load import EXPIRING, STATE, ArchiveLoad, by_key
from woodpecker.testing.internal.faults.arena import Report, say
from woodpecker.testing.internal.faults.leftovers import leftovers
from woodpecker.testing.internal.faults.members import JOURNAL, environment
from woodpecker.testing.servers.member import MemberNode
from woodpecker.testing.servers.process import Host

SETTINGS = {
    "archive_interval_ms": 200,
    "archive_min_age_ms": 0,
    "archive_block_bytes": 4 << 10,
    "archive_slice_bytes": 256 << 10,
    "checkpoint_age_ms": 1000,
    "free_interval_ms": 500,
    "free_patience_ms": 1000,
    "sweep_interval_ms": 5000,
    "session_ttl_ms": 3000,
    "beat_ms": 1000,
}
MORE = 300  # messages that must be acknowledged between two kills
PATIENCE_S, POLL_S = 120.0, 0.5


async def archive_kills(
    directory: Path, *, kills: int, mode: str, seed: int, command: str
) -> Report:
    """Run three members on a directory, with logs of the given mode."""
    report = Report(title="kills during archiving and compaction", seed=seed, command=command)
    began_s, url = time.monotonic(), str(directory / "store")
    members = [
        MemberNode(
            f"member-{number}",
            directory,
            store=url,
            host=Host(address=f"127.0.0.{number}", is_tied=True),
            serves_kafka=True,
        )
        for number in (1, 2, 3)
    ]
    shortened = ",".join(f"{name}={value}" for name, value in SETTINGS.items())
    with environment({**JOURNAL, "WOODPECKER_TEST_SETTINGS": shortened}):
        try:
            await asyncio.gather(*map(_start, members))
            async with wp.connect(url, background=False) as store:
                await _run(report, members, store, kills=kills, mode=mode)
        finally:
            await asyncio.gather(*(member.kill() for member in members))
            for member in members:
                shutil.rmtree(member.disk, ignore_errors=True)
    for member in members:
        if "Traceback" in member.log_file.read_text():
            report.fail("errors", f"{member.log_file} has a traceback")
    report.seconds = time.monotonic() - began_s
    return report


async def _run(
    report: Report, members: Sequence[MemberNode], store: wp.Client, *, kills: int, mode: str
) -> None:
    rng = random.Random(report.seed)
    records = StreamRecords(store.environment.catalog.store, store.environment.runtime)
    async with connect([one.channels for one in members], timeout_s=PATIENCE_S) as client:
        load = ArchiveLoad(client, [one.kafka for one in members], rng)
        await load.create()
        logs = [
            await store.open_log(one.record.log) for one in (await records.all(PCHANNELS)).values()
        ]
        for log in logs:
            await log.alter(mode=mode)
        async with asyncio.TaskGroup() as sending:
            sending.create_task(load.send_natively())
            sending.create_task(load.send_by_kafka())
            for number in range(kills):
                await _progress(load)
                await asyncio.sleep(rng.uniform(0, 2))
                owners = [one.record.owner for one in (await records.all(PCHANNELS)).values()]
                leading = {owner.node for owner in owners if owner is not None}
                victim = rng.choice([one for one in members if one.name in leading] or members)
                await victim.kill()
                await _start(victim)
                report.counts["kills"] += 1
                say(f"  kill {number + 1}, {victim.name}: {load.acked} native messages so far")
            await _progress(load)
            load.is_ending = True
        until_s = time.monotonic() + PATIENCE_S
        while left := await _unfinished(load, records, store, logs):
            if time.monotonic() > until_s:
                break
            await asyncio.sleep(POLL_S)
        for text in left:
            report.fail("I9", text)
        await load.judge(report)
    for log in logs:
        await log.verify()


async def _start(member: MemberNode) -> None:
    member.spawn()
    await member.wait_ready()


async def _progress(load: ArchiveLoad) -> None:
    goal = load.acked + MORE
    async with asyncio.timeout(PATIENCE_S):
        while load.acked < goal:  # noqa: ASYNC110  a counter is simpler than an event here
            await asyncio.sleep(POLL_S / 5)


async def _unfinished(
    load: ArchiveLoad, records: StreamRecords, store: wp.Client, logs: Sequence[wp.Log]
) -> list[str]:
    """Say what has not been freed yet, or is missing."""
    found = []
    try:
        found += [
            f"{name} is not fully compacted or expired"
            for name in (STATE, EXPIRING)
            if by_key(await load.read(name)) != load.expected(name)
        ]
        for log in logs:
            found += await _stray_objects(records, store, log)
    except (wp.Corrupt, wp.NotFound, wp.OutOfRange) as error:
        # What was being read has been replaced, unless this persists.
        found.append(repr(error))
    return found


async def _stray_objects(records: StreamRecords, store: wp.Client, log: wp.Log) -> list[str]:
    fold = await checkpoints.load_checkpoint(records, log, store.environment.runtime)
    await checkpoints.fold_rest(log, fold, await log.tail(), checkpoints.Progress())
    record = (await records.load(CHECKPOINTS.key(log.log_id))).record or CheckpointsRecord()
    named = {*map(archive.name_of, fold.archive_objects.values())}
    named |= {ref.object for ref in record.refs}
    stored = {one.name for one in await log.objects.list() if not one.name.startswith("offsets/")}
    found = [f"{log.name}: nothing names {name}" for name in sorted(stored - named)]
    found += [f"{log.name}: {name} is missing" for name in sorted(named - stored)]
    if fold.uncopied or (await log.describe()).bytes > 64 << 10:
        found.append(f"{log.name} is not trimmed behind its archive")

    def note(_: str, text: str) -> None:
        if keys.objects_prefix(log.log_id) not in text:
            found.append(text)

    # The members collect the garbage of killed writers only every few hours.
    await store.run_background(log.name)
    await leftovers(store, log.name, note)
    return found
