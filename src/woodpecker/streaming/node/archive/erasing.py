"""Removes the old values of deleted keys that had moved. ``core/archive/moved_keys.py`` has the rules."""

import asyncio
from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import aclosing, closing

from woodpecker.base.runtime.waves import in_pool
from woodpecker.errors import Corrupt, Unavailable
from woodpecker.streaming.codec.slices import Entry
from woodpecker.streaming.core.archive.compaction import Due
from woodpecker.streaming.core.archive.key_map import KeyMap
from woodpecker.streaming.core.archive.marks import Marks
from woodpecker.streaming.core.archive.moved_keys import Division, Erasure, Goal, Verdict
from woodpecker.streaming.core.archive.records import Policy, Slice
from woodpecker.streaming.core.channels.growth import count_of_offset, last_count
from woodpecker.streaming.core.channels.partitioning import partition_of
from woodpecker.streaming.core.features import MOVED_KEYS
from woodpecker.streaming.core.memory import Purpose
from woodpecker.streaming.core.records import partition_name
from woodpecker.streaming.metadata.layout import load_layout
from woodpecker.streaming.node.archive.compaction import Cleaned, CompactionPass, Damaged
from woodpecker.streaming.node.archive.compactor import Job, Output, passes_hold, room_for
from woodpecker.streaming.node.archive.keyed_entries import open_entry
from woodpecker.streaming.node.archive.pace import ArchivePace
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.read.message_holds import load_holds
from woodpecker.streaming.requests import Channel, Request
from woodpecker.streaming.requests.moved_keys import ErasureReport, GetErasure, ListMovedKeys

ASKING_S = 20.0
LOGS_AT_ONCE = 16
# A round may reread all old values for one key, so a channel then rests this many times as long.
REST_FACTOR = 20


class Eraser:
    """Works on the compacted partitions of one leader that have a cut, in the compactor's task."""

    def __init__(self, leader: PchannelLeader, pace: ArchivePace) -> None:
        self._leader = leader
        self._pace = pace
        self._due_ms: dict[int, float] = {}  # by vcid

    async def run(self) -> None:
        """Do a round for each channel that has rested. Raises: WoodpeckerError, Refused."""
        leader, clock = self._leader, self._leader.runtime.monotonic_ms
        fold, erasures = leader.sequencer.fold, leader.archive.erasures
        self._due_ms = {
            vcid: self._due_ms.get(vcid, 0)
            for vcid in fold.growths
            if fold.policies.of(vcid).compact
        }
        for vcid in erasures.keys() - self._due_ms.keys():
            del erasures[vcid]
        if not self._due_ms or not await leader.has_level(MOVED_KEYS):
            return
        now_ms, done = clock(), set[int]()
        # A channel that fails goes to the end, so that it does not keep the others from their turn.
        for vcid in sorted(self._due_ms, key=self._due_ms.__getitem__):
            if vcid in done or self._due_ms[vcid] > now_ms or vcid not in fold.vchannels:
                continue
            begun_ms = self._due_ms[vcid] = clock()
            partitions = await self._partitions_of(vcid)
            own = [one.vcid for one in partitions if one.vcid in self._due_ms]
            done.update(own)
            self._due_ms.update(dict.fromkeys(own, begun_ms))
            if own and (worked_ms := await self._round(partitions)):
                self._due_ms.update(dict.fromkeys(own, clock() + REST_FACTOR * worked_ms))

    async def _partitions_of(self, vcid: int) -> list[Channel]:
        """Return all partitions of a partition's channel, or none while it is being changed."""
        fold, catalog = self._leader.sequencer.fold, self._leader.context.catalog
        name, count = fold.vchannels[vcid].name, last_count(fold.growths.of(vcid))
        topic = await catalog.topic_of(vcid, name) or name
        first = await catalog.find(topic, lambda known: known.partitions == count)
        if first is None or first.partitions != count:
            return []
        names = [partition_name(topic, number) for number in range(1, count)]
        others = [await catalog.find(name, lambda _: True) for name in names]
        return [] if None in others else [first, *filter(None, others)]

    async def _round(self, partitions: Sequence[Channel]) -> float:
        """Exchange reports and apply keys. Return how long the latter took, in milliseconds."""
        leader, vcids = self._leader, tuple(one.vcid for one in partitions)
        fold, erasures = leader.sequencer.fold, leader.archive.erasures
        logs = [leader.context.layouts.holders.of(one.pchannel, one.vcid) for one in partitions]

        async def ask(log: str) -> ErasureReport:
            return await self._ask(log, GetErasure(pchannel=log, vcids=vcids))

        reports = await in_pool(ask, sorted(set(logs)), LOGS_AT_ONCE)
        clean = {
            at: offset
            for report in reports
            for at, offset in zip(report.numbers, report.clean_offsets, strict=True)
        }
        if len(clean) < len(vcids):
            # The channel is growing, or a log has been split.
            leader.context.layouts.note(await load_layout(leader.context.records))
            return 0
        begun_ms = leader.runtime.monotonic_ms()
        counts = sorted({count for report in reports for count in report.counts})
        clean_offsets = [clean[number] for number in range(len(vcids))]
        for number, vcid in enumerate(vcids):
            if vcid not in fold.vchannels:
                continue
            division = Division(number, partitions[0].first_partitions, counts)
            erasure = erasures.get(vcid)
            if erasure is None or (erasure.division, erasure.vcids) != (division, vcids):
                erasure = erasures[vcid] = Erasure(division, vcids)
            policy, now_ms = fold.policies.of(vcid), leader.runtime.monotonic_ms()
            cleared = (report.cleared[number] for report in reports)
            erasure.note_reports(cleared, now_ms, policy.delete_retention_ms)
            archive = fold.archives.of(vcid)
            erasure.note_end(archive.slices[-1].end_offset if archive.slices else 0)
            if erasure.goal is None and erasure.unread(clean_offsets):
                erasure.goal = Goal(clean_offsets, fold.offsets[vcid].next)
            try:
                await self._pursue(vcid, policy, erasure, logs)
            except Damaged as error:
                leader.archive.damaged.add(vcid, error.location, error)
        return leader.runtime.monotonic_ms() - begun_ms

    async def _pursue(self, vcid: int, policy: Policy, erasure: Erasure, logs: list[str]) -> None:
        """Apply the keys up to a partition's goal, or as many as fit into memory."""
        leader, goal, fold = self._leader, erasure.goal, self._leader.sequencer.fold
        archive = fold.archives.of(vcid)
        if goal is None or not policy.compact or leader.archive.damaged.any_of(archive.slices):
            return
        # [C1426] A producer with old metadata may have left a value that is not archived yet.
        if vcid in fold.uncopied and archive.end_offset < goal.own_end:
            return
        erasing = _ErasingPass(leader, self._pace, vcid, policy, erasure.division)
        self._pace.start()
        await erasing.scan(erasure)
        unread = erasure.unread(goal.clean_offsets)
        reached: Mapping[int, int] | None = {at: offsets.stop for at, offsets in unread.items()}
        if erasure.suspects and unread:
            reached = await self._erase(erasing, erasure, unread, logs)
        if reached is None:
            return
        await leader.settled()
        # A successor may have been given values that this leader has never seen.
        await leader.prove()
        erasure.note_applied(reached, erasing.blocked, erasing.blocked_by_last)
        if not erasure.unread(goal.clean_offsets):
            erasure.goal = None

    async def _erase(
        self, erasing: _ErasingPass, erasure: Erasure, unread: Mapping[int, range], logs: list[str]
    ) -> Mapping[int, int] | None:
        """Return how far each partition's keys were applied, or None if something forbade it."""
        leader, vcid = self._leader, erasing.vcid
        await load_holds(leader, vcid)
        if (job := erasing.job_for(erasure.suspects)) is None:
            erasure.suspects = []
            return {}
        if passes_hold(leader, job):
            return None
        most_keys, memory_bytes = room_for(leader, [job], max(1, sum(map(len, unread.values()))))
        async with (
            leader.context.archive_budget.tidying,
            leader.context.budget.memory.reserve(Purpose.TIDYING, memory_bytes),
        ):
            with closing(KeyMap(most_keys, bytes.fromhex(leader.runtime.token()))) as keys:
                reached, count = await self._pull(erasure, unread, logs, keys, most_keys)
                if count:
                    if not await self._rewrite(erasing, job, keys):
                        return None
                    erasure.suspects = erasing.suspects
        return reached

    async def _pull(
        self,
        erasure: Erasure,
        unread: Mapping[int, range],
        logs: list[str],
        keys: KeyMap,
        most: int,
    ) -> tuple[dict[int, int], int]:
        """Map each key to the cut before its newest tombstone. Return the offsets and the rows read."""
        reached, listed = {}, 0
        for number, offsets in unread.items():
            first = offsets.start
            while first < offsets.stop and listed < most:
                request = ListMovedKeys(
                    pchannel=logs[number], vcid=erasure.vcids[number], number=number,
                    first=first, end=offsets.stop, most_keys=most - listed,
                )  # fmt: skip
                page = await self._ask(request.pchannel, request)
                if page.end <= first:
                    break  # its new leader has compacted less
                self._pace.start()
                for key, count in zip(page.keys, page.counts, strict=True):
                    if keys.get(key) < count:
                        keys.put(key, count)
                    listed += 1
                    if listed % 100 == 0:
                        await self._pace.rest()
                first = reached[number] = page.end
        return reached, listed

    async def _rewrite(self, erasing: _ErasingPass, job: Job, keys: KeyMap) -> bool:
        """Record the slices without the values that go, and return whether all were admitted."""
        with Output(self._leader, self._pace) as output:
            self._pace.start()
            async with aclosing(erasing.results(job.due.to_read, keys)) as results:
                async for cleaned in results:
                    output.add(job, cleaned, 0)
                    if not cleaned.is_last:
                        await output.make_room()
                    elif output.is_full and await output.flush():
                        return False
                    self._pace.start()
            if await output.flush():
                return False
        # Under another policy, merging may have replaced slices that then looked expired.
        return self._leader.sequencer.fold.policies.of(job.vcid) == job.policy

    async def _ask[Reply](self, log: str, request: Request[Reply]) -> Reply:
        try:
            async with asyncio.timeout(ASKING_S):
                reply: Reply = await self._leader.context.ask_about_keys(log, request)
                return reply
        except TimeoutError as error:
            raise Unavailable(f"the leader of {log} does not answer") from error


class _ErasingPass(CompactionPass):
    """Rewrites slices as a compaction does, but judges by the tombstones of other partitions.

    Attributes:
        suspects: the ranges of offsets with remaining values whose keys may be elsewhere.
        blocked, blocked_by_last: the partitions whose tombstones delete one of those values.
    """

    def __init__(
        self,
        leader: PchannelLeader,
        pace: ArchivePace,
        vcid: int,
        policy: Policy,
        division: Division,
    ) -> None:
        super().__init__(leader, pace, vcid, policy, {})
        self.vcid = vcid
        self.suspects: list[tuple[int, int]] = []
        self.blocked: set[int] = set()
        self.blocked_by_last: set[int] = set()
        self._division = division
        self._found: list[int] = []  # the first and the last suspect of the current slice

    async def scan(self, erasure: Erasure) -> None:
        """Add the suspects in the slices that have not been examined. Raises: Damaged."""
        archive = self._leader.sequencer.fold.archives.of(self.vcid)
        for slice_ in archive.slices[archive.at_offset(erasure.scanned_to) :]:
            self._found = []
            async with aclosing(self._entries(slice_)) as blocks:
                async for entries in blocks:
                    for entry in entries:
                        if entry.end_offset > erasure.scanned_to:
                            await self._kept_of(entry, None)
            if not self._is_wanted:
                raise Unavailable("the channel's policy has changed")
            erasure.suspects += self._range_found()
            erasure.scanned_to = slice_.end_offset

    def job_for(self, suspects: Sequence[tuple[int, int]]) -> Job | None:
        """Return the job of rewriting the slices that have suspects, if any are left."""
        archive = self._leader.sequencer.fold.archives.of(self.vcid)
        numbers = {
            number
            for first, end in suspects
            for number in range(archive.at_offset(first), archive.at_offset(end - 1) + 1)
        }
        slices = tuple(archive.slices[at] for at in sorted(numbers) if at < len(archive.slices))
        if not slices:
            return None
        cut = self._cuts[-1]
        return Job(self.vcid, self._policy, Due(slices, slices, cut.offset), (cut.seq, 0))

    async def results(self, slices: Sequence[Slice], keys: KeyMap) -> AsyncGenerator[Cleaned]:
        """Yield what remains of each slice. Raises: Damaged."""
        with closing(Marks(0, 0)) as marks:
            for slice_ in slices:
                self._found = []
                async with aclosing(self._clean_slice(slice_, keys, marks)) as pieces:
                    async for cleaned in pieces:
                        # Its own tombstones and unreadable batches are as they were.
                        cleaned.has_old_tombstones = True
                        cleaned.has_unreadable = slice_.has_unreadable
                        yield cleaned
                self.suspects += self._range_found()

    async def _clean_entry(
        self, entry: Entry, keys: KeyMap, marks: Marks, cleaned: Cleaned, *, is_expired: bool
    ) -> Entry | None:
        return await self._rest_of(entry, await self._kept_of(entry, keys))

    async def _kept_of(self, entry: Entry, keys: KeyMap | None) -> bytes:
        """Return for each message whether it stays, and note the suspects among those."""
        kept = bytearray()
        try:
            for records in open_entry(entry).steps():
                for record in records:
                    offset = entry.offset + record.offset_delta
                    key = None if record.is_tombstone else record.key
                    kept.append(key is None or self._stays(key, offset, keys))
                await self._worked(len(records))
        except Corrupt:
            # It may hold a value of any key.
            self._note_suspect(entry.offset)
            if keys is not None:
                self.blocked.update(range(self._division.counts[-1]))
            return b"\1"
        return bytes(kept)

    def _stays(self, key: bytes, offset: int, keys: KeyMap | None) -> bool:
        count = count_of_offset(self._cuts, offset)
        if not self._division.may_be_elsewhere(key, count):
            return True
        deleted = -1 if keys is None else keys.get(key)
        verdict = self._division.judge(key, count, deleted)
        if verdict is Verdict.GOES and offset < self._last_offset:
            return False
        if verdict is not Verdict.STAYS:
            waiting = self.blocked_by_last if verdict is Verdict.GOES else self.blocked
            waiting.add(partition_of(key, deleted))
        self._note_suspect(offset)
        return True

    def _note_suspect(self, offset: int) -> None:
        self._found[1:] = [offset]

    def _range_found(self) -> list[tuple[int, int]]:
        return [(self._found[0], self._found[-1] + 1)] if self._found else []
