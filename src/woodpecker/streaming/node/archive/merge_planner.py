"""Finds the slices that are due for merging, joining or moving, in short steps."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from msgspec import Struct

from woodpecker.client.objects import storages_with_class
from woodpecker.core.disk_space import PartlyDead
from woodpecker.streaming.core.archive import joining
from woodpecker.streaming.core.archive.expiry import limits_of
from woodpecker.streaming.core.archive.merging import Fate, Run, is_worth_rewriting, weight_of
from woodpecker.streaming.core.archive.pacing import Work
from woodpecker.streaming.core.archive.records import Policy, Slice
from woodpecker.streaming.core.features import JOINS
from woodpecker.streaming.node.archive.pace import ArchivePace
from woodpecker.streaming.node.leader import PchannelLeader

STEP_SLICES = 1_000


class Job(Struct, frozen=True):
    """Adjacent slices that become one. A single slice is moved unchanged.

    Attributes:
        policy: the channel's policy when the job was planned [C52].
        turn: the number of jobs of the same kind that the channel has before this one.
    """

    vcid: int
    old: tuple[Slice, ...]
    size_bytes: int
    policy: Policy
    is_merge: bool = False
    turn: int = 0

    @property
    def is_join(self) -> bool:
        return not self.is_merge and len(self.old) > 1


class OldRange(Struct, frozen=True, gc=False):
    """Slices that were due for a join before this leader could join any."""

    vcid: int
    first_offset: int
    end_offset: int
    last_tick: int
    slices: int


class _Progress(Struct):
    """What is known about a channel as long as its ``rules`` stay the same.

    Attributes:
        offset: the slices below it are settled, or in the backlog.
        idle: the channel's slices, if nothing was due among them.
    """

    rules: object
    offset: int = 0
    unsettled: int = 0
    idle: tuple[Slice, ...] | None = None


class MergePlanner:
    """Plans for either the compacted channels of one leader, or the others.

    Attributes:
        unsettled_slices: those that ``fresh_jobs`` last found due or waiting, without the backlog.
        backlog: by vcid and first offset. It has at most one row for every two slices of the fold.
        joined_bytes: by token, how much of an object has died through this leader's joins.
        since_tick: older slices are from before the upgrade to joins, or from an earlier leader.
    """

    def __init__(self, leader: PchannelLeader, *, compacted: bool) -> None:
        self.unsettled_slices = 0
        self.backlog: dict[tuple[int, int], OldRange] = {}
        self.joined_bytes = Counter[int]()
        self.since_tick = leader.archive.leader_tick
        self._leader = leader
        self._fold = leader.sequencer.fold
        self._has_joins = self._fold.features >= JOINS
        self._compacted = compacted
        self._pace = ArchivePace(leader.runtime, leader.context.archive_budget, Work.MERGING)
        self._progress: dict[int, _Progress] = {}
        self._cold_storages: set[int] = set()
        self._seen = 0

    def channels(self) -> Iterator[int]:
        """Yield each vcid that belongs to this planner at the moment when it is yielded."""
        fold = self._fold
        for vcid in list(fold.policies if self._compacted else fold.archives):
            if vcid in fold.archives and fold.policies.of(vcid).compact == self._compacted:
                yield vcid

    async def fresh_jobs(self) -> list[Job]:
        """Return the merges and joins that are due, and add those of old slices to the backlog."""
        fold, jobs, progress = self._fold, [], {}
        if fold.archives and not self._compacted:
            self._cold_storages = await storages_with_class(self._leader.log.objects)
        self._pace.start()
        for vcid in self.channels():
            if not self._has_joins and fold.features >= JOINS:
                self._has_joins, self.since_tick = True, fold.last_tick
            rules = limits_of(fold, vcid), fold.policies.of(vcid), self._has_joins
            known = self._progress.get(vcid)
            progress[vcid] = known if known and known.rules == rules else _Progress(rules)
            if progress[vcid].idle is not fold.archives[vcid].slices:
                jobs += await self._plan(vcid, progress[vcid])
            await self._count(1)
        self._progress = progress
        self.unsettled_slices = sum(one.unsettled for one in progress.values())
        return jobs

    async def _plan(self, vcid: int, known: _Progress) -> list[Job]:
        slices, policy = self._fold.archives[vcid].slices, self._fold.policies.of(vcid)
        jobs: list[Job] = []
        turns = Counter[Fate]()
        # A compaction can shrink any slice, so none is settled for good.
        is_settled, known.unsettled = not self._compacted, 0
        for fate, old in self._runs(vcid, known.offset):
            first, last = old[0], old[-1]
            if fate is Fate.JOIN and last.last_tick <= self.since_tick:
                self.backlog[vcid, first.first_offset] = OldRange(
                    vcid, first.first_offset, last.end_offset, last.last_tick, len(old)
                )
                is_settled &= joining.will_be_settled(self._fold, vcid, old, self._leader.settings)
            elif fate is not Fate.SETTLED:
                is_settled = False
                known.unsettled += len(old)
                if fate is not Fate.WAITING:
                    jobs.append(
                        Job(vcid, old, _size_of(old), policy, fate is Fate.MERGE, turns[fate])
                    )
                    turns[fate] += 1
            if is_settled:
                known.offset = last.end_offset
            await self._count(len(old))
        known.idle = None if jobs or self._leader.archive.damaged.has_any(vcid) else slices
        return jobs

    def old_jobs(self, old: OldRange) -> list[Job]:
        """Plan a row of the backlog again, because its slices may have been moved or removed."""
        jobs, policy = [], self._fold.policies.of(old.vcid)
        for fate, slices in self._runs(old.vcid, old.first_offset):
            if fate is Fate.JOIN and slices[0].first_offset < old.end_offset:
                jobs.append(Job(old.vcid, slices, _size_of(slices), policy))
            if slices[-1].end_offset >= old.end_offset:
                break
        return jobs

    def look_again(self, vcid: int) -> None:
        """Forget which slices of a channel are settled."""
        self._progress.pop(vcid, None)

    def _runs(self, vcid: int, offset: int) -> Iterator[Run]:
        leader = self._leader
        return joining.runs_of(
            self._fold,
            vcid,
            leader.settings,
            leader.sequencer.age_clock_us,
            self._fold.archives.of(vcid).at_offset(offset),
            is_damaged=leader.archive.damaged.has,
            cold_storages=self._cold_storages,
        )

    async def moves(self) -> list[Job]:
        """Return a job for each slice in an object that is worth rewriting."""
        self._pace.start()
        due = await self._due_objects() if self._progress else set()
        jobs: list[Job] = []
        for vcid in self.channels() if due else ():
            slices, policy = self._fold.archives[vcid].slices, self._fold.policies.of(vcid)
            for first in range(0, len(slices), STEP_SLICES):
                some = slices[first : first + STEP_SLICES]
                jobs += [
                    Job(vcid, (one,), one.size_bytes, policy)
                    for one in some
                    if one.token in due and self._may_move(vcid, one)
                ]
                await self._count(len(some))
        return jobs

    async def _due_objects(self) -> set[int]:
        now_us, settings = self._leader.sequencer.clock_us, self._leader.settings
        table, joined, due = self._fold.archive_objects, self.joined_bytes, set[int]()
        for token in [token for token in joined if token not in table]:
            del joined[token]
        if self._leader.disk.room.is_short:
            return await self._due_on_short_disk()
        objects = list(table.values())
        for first in range(0, len(objects), STEP_SLICES):
            some = objects[first : first + STEP_SLICES]
            due.update(
                one.token
                for one in some
                if one.dead_tick and is_worth_rewriting(one, now_us, settings, joined[one.token])
            )
            await self._count(len(some))
        return due

    async def _due_on_short_disk(self) -> set[int]:
        now_us, settings = self._leader.sequencer.clock_us, self._leader.settings
        # The rest of an object that has only just begun to die will often expire in a moment.
        before_us = now_us - settings.archive_interval_ms * 1000
        objects, found = list(self._fold.archive_objects.values()), list[PartlyDead]()
        for first in range(0, len(objects), STEP_SLICES):
            some = objects[first : first + STEP_SLICES]
            found += [
                PartlyDead(
                    one.token, one.size_bytes, one.used_bytes,
                    is_due=one.dead_tick < before_us and is_worth_rewriting(one, now_us, settings),
                )
                for one in some
                if one.dead_tick
            ]  # fmt: skip
            await self._count(len(some))
        return await self._leader.disk.to_rewrite(found) if found else set()

    def _may_move(self, vcid: int, one: Slice) -> bool:
        leader, settings = self._leader, self._leader.settings
        stored = self._fold.archive_objects.get(one.token)
        if stored is None or leader.archive.damaged.has(one):
            return False
        # Nothing records why bytes died under an earlier leader, but here joins are the likely cause.
        if (
            stored.dead_tick < leader.archive.leader_tick
            and not leader.disk.room.is_short
            and weight_of(one) >= settings.archive_block_bytes
            and joining.may_be_joined(self._fold, vcid, one, settings)
        ):
            return is_worth_rewriting(
                stored, leader.sequencer.clock_us, settings, stored.size_bytes
            )
        return True

    async def _count(self, slices: int) -> None:
        self._seen += slices
        if self._seen >= STEP_SLICES:
            self._seen = 0
            await self._pace.rest()


def _size_of(slices: tuple[Slice, ...]) -> int:
    return sum(one.size_bytes for one in slices)
