"""Three members are killed in turn while they archive, merge, compact, trim and delete.

All intervals are shortened so that this work never pauses for long. Before each kill a partition is
trimmed, and once a log is split. Each of these strikes a log that has several rounds in flight. In
the end every key has its newest value, no retained message is missing, and the store holds no object
that nothing names.
"""

import re
from collections.abc import Collection, Sequence

from tests.kit.faults.leftovers import leftovers
from tests.kit.rig.cluster import BUSY, Cluster, Member
from tests.kit.rig.command import flag, scenario
from tests.kit.rig.history import TOMBSTONE
from tests.kit.rig.load import Load
from tests.kit.rig.native_clients import record_of
from tests.kit.rig.plan import ALL, EXPIRING, STATE, TRIMMED
from tests.kit.rig.run import Run

import woodpecker as wp
from woodpecker.log.formats import keys
from woodpecker.streaming.client.channel import Channel
from woodpecker.streaming.client.client import StreamingClient
from woodpecker.streaming.client.connection.calls import ask_owner
from woodpecker.streaming.codec.records import CHECKPOINTS, PCHANNELS
from woodpecker.streaming.core.archive import rules as archive
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.records import CheckpointsRecord
from woodpecker.streaming.core.splits.slots import slot_of
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.node.upkeep import checkpoints
from woodpecker.streaming.requests.splits import Portion, SplitLog

SETTINGS = {
    **BUSY,
    # With so little memory, rounds begin early, and wait side by side for their records.
    "tail_bytes": 192 << 10,
    "archive_min_age_ms": 6000,
    "archive_object_bytes": 32 << 10,
    "archive_block_bytes": 4 << 10,
    "archive_slice_bytes": 256 << 10,
}
# A log crosses this bound during the run. Earlier releases have no such setting, and always join.
BOUND = {"archive_unjoined_slices": 20}
# The index of offsets and the notes of a split are found by their names, without any record.
UNNAMED = "offsets/", "needs/", "origin"
NEWEST = 20  # about as many of a partition's messages are not recorded in the archive yet
ROUNDS = re.compile(
    r'^woodpecker_stream_archive_rounds\{.*pchannel="([^"]+)".*\} (\d+)', re.MULTILINE
)


@scenario(
    flag("--kills", 20),
    flag("--mode", "quorum", choices=("file", "object", "quorum")),
    name="archive",
)
async def archive_kills(run: Run, kills: int, mode: str) -> None:
    """Kill, trim and split while several rounds of archiving are in flight. It is always heavy."""
    run.is_heavy = True
    cluster = await Cluster(run, settings=SETTINGS | BOUND).start(3)
    load = await cluster.load(
        clients=(*ALL, "retention"), rate=9, burst=3, pace_s=0.8, sizes=(500, 5000)
    )
    client = await run.stack.enter_async_context(load.connect())
    store = await run.stack.enter_async_context(wp.connect(cluster.store, background=False))
    records = StreamRecords(store.environment.catalog.store, store.environment.runtime)
    for log in (await _logs(records, store)).values():
        await log.alter(mode=mode)
    strikes = _Strikes(run, cluster.members, load, client)
    for number in range(kills):
        async with run.fault("kills"):
            await strikes.trim()
            if number == kills // 2:
                await strikes.split()
            await strikes.kill()
    await load.finish()
    await check_what_is_left(run, load, store)


async def check_what_is_left(run: Run, load: Load, store: wp.Client) -> None:
    """Wait until the store has only objects that a log names, and check a finished load again."""
    records = StreamRecords(store.environment.catalog.store, store.environment.runtime)
    logs = await _logs(records, store)
    await run.until_none(lambda: _unfinished(load, records, store, logs), "I9 is broken", poll_s=1)
    await load.check()
    run.report.counts["logs"] = len(logs)
    for log in logs.values():
        await log.verify()


class _Strikes:
    """Strikes logs while they have several rounds in flight, and fails the run if they never do."""

    def __init__(
        self, run: Run, members: Sequence[Member], load: Load, client: StreamingClient
    ) -> None:
        self._run, self._rng = run, run.rng
        self._members, self._load, self._client = members, load, client

    async def trim(self) -> None:
        """Trim one partition among its newest messages, and note what that removes."""
        partition = self._rng.choice((await self._target([TRIMMED]))[1])
        messages = [one async for one in partition.consume(end="tail")]
        trimmed = await partition.trim(self._rng.choice(messages[-NEWEST:]).position)
        for one in messages:
            if one.position < trimmed.position:
                self._load.history.note("trimmed", TRIMMED, one.partition_number, *record_of(one))
        self._run.struck("trims")

    async def split(self) -> None:
        """Give half of a log's partitions to a new log on another member."""
        leader, partitions = await self._target(self._load.plan.topics)
        parent, moving = partitions[0].pchannel, self._rng.sample(partitions, len(partitions) // 2)
        heir = self._rng.choice([one for one in self._members if one is not leader])
        portions = [Portion(node=heir.name, slots=sorted(slot_of(one.vcid) for one in moving))]
        await ask_owner(
            self._client.environment,
            parent,
            lambda owner: SplitLog(pchannel=parent, term=owner.term, portions=portions),
            f"split of log {parent}",
        )
        self._run.struck("splits")

    async def kill(self) -> None:
        victim, _ = await self._target(self._load.plan.topics)
        await victim.kill()
        await victim.start()

    async def _target(self, names: Collection[str]) -> tuple[Member, list[Channel]]:
        """Wait for a log whose rounds overlap. Return its leader, and its part of these channels."""
        channels = [await self._client.open_channel(name) for name in names]
        partitions = [one.partition(number) for one in channels for number in range(one.partitions)]
        targets: list[tuple[Member, list[Channel]]] = []

        async def is_found() -> bool:
            member = self._rng.choice(self._members)
            for log, rounds in ROUNDS.findall(await member.page("metrics") or ""):
                if int(rounds) > 1 and (found := [p for p in partitions if p.pchannel == log]):
                    targets.append((member, found))
            return bool(targets)

        await self._run.until(is_found, "a log has several rounds in flight")
        return targets[0]


async def _logs(records: StreamRecords, store: wp.Client) -> dict[str, wp.Log]:
    found = (await records.all(PCHANNELS)).values()
    return {one.record.name: await store.open_log(one.record.log) for one in found}


async def fold_of(store: wp.Client, log: wp.Log) -> Fold:
    """Read a log's fold. Raises: Corrupt, NotFound, OutOfRange: also if it is trimmed meanwhile."""
    records = StreamRecords(store.environment.catalog.store, store.environment.runtime)
    fold = await checkpoints.load_checkpoint(records, log, store.environment.runtime)
    await checkpoints.fold_rest(log, fold, await log.tail(), checkpoints.ReplayProgress())
    return fold


async def _unfinished(
    load: Load, records: StreamRecords, store: wp.Client, logs: dict[str, wp.Log]
) -> list[str]:
    """Say what has not been freed yet, or is missing."""
    found = []
    try:
        for (topic, _), left in (await load.read([STATE, EXPIRING])).native.items():
            live = {one.key for one in left if topic == STATE and one.name != TOMBSTONE}
            # A partition's last message stays even if it is a tombstone.
            last = sum(topic == STATE and one.name == TOMBSTONE for one in left[-1:])
            if len(left) > len(live) + last:
                found.append(f"{topic} is not fully compacted or expired")
        # After a split, a log also stores objects that only its child names.
        named = {pchannel: set[str]() for pchannel in logs}
        for pchannel, log in logs.items():
            fold = await fold_of(store, log)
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
