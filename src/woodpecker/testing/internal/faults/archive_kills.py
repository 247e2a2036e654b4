"""Three members are killed in turn while they archive, merge, compact, trim and delete.

All intervals are shortened so that this work never pauses for long. Before each kill a partition is
trimmed, and once a log is split. Each of these strikes a log that has several rounds in flight. In
the end every key has its newest value, no retained message is missing, and the store holds no object
that nothing names.
"""

from __future__ import annotations

import asyncio
import random
import re
import shutil
import time
from collections.abc import Collection, Sequence
from pathlib import Path

import aiohttp

import woodpecker as wp
from woodpecker.app.streaming import connect
from woodpecker.codec import keys
from woodpecker.streaming.client.channel import Channel
from woodpecker.streaming.client.client import StreamingClient
from woodpecker.streaming.client.connection.calls import ask_owner
from woodpecker.streaming.codec.records import CHECKPOINTS, PCHANNELS
from woodpecker.streaming.core.archive import rules as archive
from woodpecker.streaming.core.records import CheckpointsRecord
from woodpecker.streaming.core.splits.slots import slot_of
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.node.upkeep import checkpoints
from woodpecker.streaming.requests.splits import Portion, SplitLog
from woodpecker.testing.internal.faults.archive_load import (
    EXPIRING,
    NAMES,
    PARTITIONS,
    STATE,
    TRIMMED,
    ArchiveLoad,
    by_key,
)
from woodpecker.testing.internal.faults.leftovers import leftovers
from woodpecker.testing.internal.faults.members import JOURNAL, environment
from woodpecker.testing.internal.rig.report import Report, say
from woodpecker.testing.servers.member import MemberNode
from woodpecker.testing.servers.process import Host

SETTINGS = {
    "archive_interval_ms": 1000,
    # With so little memory, rounds begin early, and wait side by side for their records [C435].
    "tail_bytes": 192 << 10,
    "archive_min_age_ms": 6000,
    "archive_object_bytes": 32 << 10,
    "archive_block_bytes": 4 << 10,
    "archive_slice_bytes": 256 << 10,
    "checkpoint_age_ms": 1000,
    "free_interval_ms": 500,
    "free_patience_ms": 1000,
    "sweep_interval_ms": 5000,
    "session_ttl_ms": 3000,
    "beat_ms": 1000,
}
# The index of offsets and the notes of a split are found by their names, without any record.
UNNAMED = "offsets/", "needs/", "origin"
MORE = 300  # messages that must be acknowledged between two kills
PATIENCE_S, POLL_S = 120.0, 0.5
ROUNDS = re.compile(
    r'^woodpecker_stream_archive_rounds\{.*pchannel="([^"]+)".*\} (\d+)', re.MULTILINE
)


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
        strikes = _Strikes(report, members, client, rng)
        for log in (await _logs(records, store)).values():
            await log.alter(mode=mode)
        async with asyncio.TaskGroup() as sending:
            sending.create_task(load.send_natively())
            sending.create_task(load.send_by_kafka())
            for number in range(kills):
                await _progress(load)
                await asyncio.sleep(rng.uniform(0, 2))
                await strikes.trim(load)
                if number == kills // 2:
                    await strikes.split()
                victim = await strikes.kill()
                say(f"  kill {number + 1}, {victim.name}: {load.acked} native messages so far")
            await _progress(load)
            load.is_ending = True
        logs = await _logs(records, store)
        until_s = time.monotonic() + PATIENCE_S
        while left := await _unfinished(load, records, store, logs):
            if time.monotonic() > until_s:
                break
            await asyncio.sleep(POLL_S)
        for text in left:
            report.fail("I9", text)
        await load.judge(report)
    report.counts["logs"] = len(logs)
    for log in logs.values():
        await log.verify()


class _Strikes:
    """Strikes logs while they have several rounds in flight, and fails the run if they never do."""

    def __init__(
        self, report: Report, members: Sequence[MemberNode], client: StreamingClient,
        rng: random.Random,
    ) -> None:  # fmt: skip
        self._report = report
        self._members = members
        self._client = client
        self._rng = rng

    async def trim(self, load: ArchiveLoad) -> None:
        """Trim one partition."""
        _, partitions = await self._target("trims", [TRIMMED])
        await load.trim(self._rng.choice(partitions), self._report)

    async def split(self) -> None:
        """Give half of a log's partitions to a new log on another member."""
        leader, partitions = await self._target("splits", NAMES)
        parent, moving = partitions[0].pchannel, self._rng.sample(partitions, len(partitions) // 2)
        heir = self._rng.choice([one for one in self._members if one is not leader])
        portions = [Portion(node=heir.node, slots=sorted(slot_of(one.vcid) for one in moving))]
        await ask_owner(
            self._client.environment,
            parent,
            lambda owner: SplitLog(pchannel=parent, term=owner.term, portions=portions),
            f"split of log {parent}",
        )

    async def kill(self) -> MemberNode:
        """Kill a leader, start it again, and return it."""
        victim, _ = await self._target("kills", NAMES)
        await victim.kill()
        await _start(victim)
        return victim

    async def _target(self, what: str, names: Collection[str]) -> tuple[MemberNode, list[Channel]]:
        """Wait for a log whose rounds overlap. Return its leader, and its part of these channels."""
        channels = [await self._client.open_channel(name) for name in names]
        partitions = [one.partition(number) for one in channels for number in range(PARTITIONS)]
        until_s = time.monotonic() + PATIENCE_S
        while time.monotonic() < until_s:
            member = self._rng.choice(self._members)
            for pchannel, rounds in await _rounds_of(member):
                if rounds > 1 and (found := [p for p in partitions if p.pchannel == pchannel]):
                    self._report.counts[what] += 1
                    self._report.counts[f"rounds in flight at {what}"] += rounds
                    return member, found
            await asyncio.sleep(POLL_S / 5)
        raise TimeoutError(f"no log had several rounds in flight, so {what} would prove nothing")


async def _rounds_of(member: MemberNode) -> list[tuple[str, int]]:
    async with aiohttp.request("GET", f"http://{member.http}/metrics") as reply:
        return [(name, int(rounds)) for name, rounds in ROUNDS.findall(await reply.text())]


async def _logs(records: StreamRecords, store: wp.Client) -> dict[str, wp.Log]:
    found = (await records.all(PCHANNELS)).values()
    return {one.record.name: await store.open_log(one.record.log) for one in found}


async def _start(member: MemberNode) -> None:
    member.spawn()
    await member.wait_ready()


async def _progress(load: ArchiveLoad) -> None:
    goal = load.acked + MORE
    async with asyncio.timeout(PATIENCE_S):
        while load.acked < goal:  # noqa: ASYNC110  a counter is simpler than an event here
            await asyncio.sleep(POLL_S / 5)


async def _unfinished(
    load: ArchiveLoad, records: StreamRecords, store: wp.Client, logs: dict[str, wp.Log]
) -> list[str]:
    """Say what has not been freed yet, or is missing."""
    found = []
    try:
        found += [
            f"{name} is not fully compacted or expired"
            for name in (STATE, EXPIRING)
            if by_key(await load.read(name)) != load.expected(name)
        ]
        # After a split, a log also stores objects that only its child names.
        named = {pchannel: set[str]() for pchannel in logs}
        for pchannel, log in logs.items():
            fold = await checkpoints.load_checkpoint(records, log, store.environment.runtime)
            await checkpoints.fold_rest(log, fold, await log.tail(), checkpoints.Progress())
            for one in fold.archive_objects.values():
                named[one.stored_in or pchannel].add(archive.name_of(one))
            if fold.uncopied or (await log.describe()).bytes > 64 << 10:
                found.append(f"{log.name} is not trimmed behind its archive")
        for pchannel, log in logs.items():
            found += await _stray_objects(records, store, log, named[pchannel])
    except (wp.Corrupt, wp.NotFound, wp.OutOfRange) as error:
        # What was being read has been replaced, unless this persists.
        found.append(repr(error))
    return found


async def _stray_objects(
    records: StreamRecords, store: wp.Client, log: wp.Log, archived: set[str]
) -> list[str]:
    record = (await records.load(CHECKPOINTS.key(log.log_id))).record or CheckpointsRecord()
    named = archived | {ref.object for ref in record.refs}
    stored = {one.name for one in await log.objects.list() if not one.name.startswith(UNNAMED)}
    found = [f"{log.name}: nothing names {name}" for name in sorted(stored - named)]
    found += [f"{log.name}: {name} is missing" for name in sorted(named - stored)]

    def note(_: str, text: str) -> None:
        if keys.objects_prefix(log.log_id) not in text:
            found.append(text)

    # The members collect the garbage of killed writers only every few hours.
    await store.run_background(log.name)
    await leftovers(store, log.name, note)
    return found
