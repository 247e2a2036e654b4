"""Finds the slices that are due for merging, joining or moving, in short steps."""

import heapq
import math
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence

from msgspec import Struct

from woodpecker.log.objects import storages_with_class
from woodpecker.log.rules.disk_space import PartlyDead
from woodpecker.streaming.core.agenda import Agenda
from woodpecker.streaming.core.archive import joining, linking
from woodpecker.streaming.core.archive.expiry import limits_of
from woodpecker.streaming.core.archive.merging import (
    Fate,
    Run,
    is_worth_rewriting,
    may_go_soon,
    waiting_objects,
    weight_of,
)
from woodpecker.streaming.core.archive.pacing import Work
from woodpecker.streaming.core.archive.records import ArchiveObject, Policy, Slice
from woodpecker.streaming.core.erasure import must_go
from woodpecker.streaming.node.archive.pace import ArchivePace
from woodpecker.streaming.node.leader import PchannelLeader

STEP_SLICES = 1_000


class Job(Struct, frozen=True):
    """Adjacent slices that become one. A single slice is moved unchanged.

    Attributes:
        policy: the channel's policy when the job was planned [C52].
        turn: the number of jobs of the same kind that the channel has before this one.
        keeps_links: linked payloads stay in their files, and ``size_bytes`` leaves them out.
        is_release: its purpose is to free linked files, so it must not wait as a join may.
    """

    vcid: int
    old: tuple[Slice, ...]
    size_bytes: int
    policy: Policy
    is_merge: bool = False
    turn: int = 0
    keeps_links: bool = False
    is_release: bool = False

    @property
    def is_join(self) -> bool:
        return not (self.is_merge or self.is_release) and len(self.old) > 1


def _merge_job(vcid: int, old: tuple[Slice, ...], policy: Policy, turn: int) -> Job:
    keeps_links = not policy.compact and linking.keeps_links(old)
    size_bytes = sum(slice_.stored_bytes for slice_ in old) if keeps_links else _size_of(old)
    return Job(vcid, old, size_bytes, policy, is_merge=True, turn=turn, keeps_links=keeps_links)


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
        merged: no slice below this offset will be merged.
        kept: the end of the last slice that only a join could change.
        passed: the number of slices beyond ``offset`` that are settled, or in the backlog.
        no_merges, no_joins: the channel's slices, if no such work was due among them.
        costly_tick: before it, only a log with too many slices needs a join of this channel.
        unsettled: its part of ``MergePlanner.unsettled_slices``.
    """

    rules: object
    offset: int = 0
    merged: int = 0
    kept: int = 0
    passed: int = 0
    no_merges: tuple[Slice, ...] | None = None
    no_joins: tuple[Slice, ...] | None = None
    costly_tick: int = 0
    unsettled: int = 0


class _Search(Struct):
    """How far one pass has looked for the joins of a channel.

    Attributes:
        slices: those of the channel when the pass came to it. ``at`` counts from the first.
        merges: the channel's merges in this pass, whose slices no other job may have.
        is_settled: whether all slices so far are settled, or in the backlog.
        is_idle: whether nothing was due so far.
    """

    vcid: int
    known: _Progress
    slices: tuple[Slice, ...]
    at: int
    runs: Iterator[Run]
    merges: Sequence[Job]
    policy: Policy
    passed: int = 0
    turn: int = 0
    is_settled: bool = True
    is_idle: bool = True


class MergePlanner:
    """Plans for either the compacted channels of one leader, or the others.

    Attributes:
        unsettled_slices: those that ``fresh_jobs`` last found due, waiting or kept, without the backlog.
        backlog: by vcid and first offset. It has at most one row for every two slices of the fold.
        joined_bytes: by token, how much of an object has died through this leader's joins.
        since_tick: older slices are from an earlier leader.
    """

    def __init__(self, leader: PchannelLeader, *, compacted: bool) -> None:
        self.unsettled_slices = 0
        self.backlog: dict[tuple[int, int], OldRange] = {}
        self.joined_bytes = Counter[int]()
        self.since_tick = leader.archive.leader_tick
        self._leader = leader
        self._fold = leader.sequencer.fold
        self._compacted = compacted
        self._pace = ArchivePace(leader.runtime, leader.context.archive_budget, Work.MERGING)
        self._progress: dict[int, _Progress] = {}
        self._agenda = self._fold.changes.follow(self._listed)
        self._join_agenda = Agenda()
        self._cold_storages: set[int] = set()
        self._seen = 0
        self._excess = 0  # the slices that further joins should remove in this pass
        self._due_ticks: dict[int, int] = {}  # since when each object has been worth rewriting
        self._released_us = leader.sequencer.clock_us  # when aged files were last chosen
        self._releasing: set[int] = set()  # those of them that are still listed

    @property
    def _listed(self) -> Iterable[int]:
        return self._fold.policies.compacted if self._compacted else self._fold.archives

    def owns(self, vcid: int) -> bool:
        """Return whether a channel has an archive, and belongs to this planner."""
        fold = self._fold
        return vcid in fold.archives and fold.policies.of(vcid).compact == self._compacted

    def channels(self) -> Iterator[int]:
        """Yield each vcid that belongs to this planner at the moment when it is yielded."""
        return filter(self.owns, list(self._listed))

    async def fresh_jobs(self) -> list[Job]:
        """Return the merges and joins to be made, and add the joins of old slices to the backlog."""
        fold, merges = self._fold, dict[int, list[Job]]()
        if fold.archives and not self._compacted:
            before = self._cold_storages
            self._cold_storages = await storages_with_class(self._leader.log.objects)
            if self._cold_storages != before:
                self._agenda.add(*self._listed)
        self._pace.start()
        self._excess = joining.excess_slices(fold, self._leader.settings)
        for vcid in self._agenda.due():
            if (known := self._progress_of(vcid)) is not None:
                if known.no_merges is not fold.archives[vcid].slices:
                    merges[vcid] = await self._merges(vcid, known)
                if known.no_merges is None:
                    self._agenda.add(vcid)
                self._join_agenda.add(vcid)
            await self._count(1)
        jobs = [job for some in merges.values() for job in some]
        self._excess -= sum(len(job.old) - 1 for job in jobs)
        self._excess -= sum(old.slices - 1 for old in self.backlog.values())
        return jobs + await self._joins(merges)

    def _progress_of(self, vcid: int) -> _Progress | None:
        """Return what is known about a channel, or None if this planner has no work there."""
        fold, known = self._fold, self._progress.get(vcid)
        # Most small channels have one slice, which only a storage class can change.
        if self.owns(vcid) and (len(fold.archives[vcid].slices) > 1 or self._cold_storages):
            rules = limits_of(fold, vcid), fold.policies.of(vcid)
            if known is None or known.rules != rules:
                self._forget(vcid)
                known = self._progress[vcid] = _Progress(rules)
            return known
        if known is not None:
            self._forget(vcid)
            # This takes the channel off that agenda.
            self._join_agenda.add(vcid)
        return None

    async def _merges(self, vcid: int, known: _Progress) -> list[Job]:
        """Plan a channel's merges. Each slice that is kept is looked at only once."""
        leader, archive, jobs = self._leader, self._fold.archives[vcid], list[Job]()
        policy, damaged = self._fold.policies.of(vcid), leader.archive.damaged
        if known.offset < known.merged:
            # What was joined in the last pass may be settled now.
            for fate, old in self._merge_runs(vcid, known.offset):
                if fate is not Fate.SETTLED or old[-1].end_offset > known.merged:
                    break
                known.offset, known.passed = old[-1].end_offset, 0
        # A compaction can shrink any slice, so none is settled for good.
        is_merged, passed = not self._compacted, 0
        is_settled = is_merged and known.offset >= known.merged
        for fate, old in self._merge_runs(vcid, max(known.offset, known.merged)):
            is_settled &= fate is Fate.SETTLED
            is_merged &= fate is Fate.SETTLED or fate is Fate.KEPT
            if fate is Fate.MERGE:
                jobs.append(_merge_job(vcid, old, policy, len(jobs)))
            elif fate is Fate.KEPT:
                known.kept = old[-1].end_offset
            elif fate is Fate.SETTLED and not is_settled:
                passed += len(old)
            if is_merged:
                known.merged = old[-1].end_offset
            if is_settled:
                known.offset = known.merged
            await self._count(len(old))
        if known.kept <= known.offset:
            known.passed = passed
        known.no_merges = None if jobs or damaged.has_any(vcid) else archive.slices
        return jobs

    async def _joins(self, merges: dict[int, list[Job]]) -> list[Job]:
        """Return the joins that the log needs, the oldest first.

        In the order of time, the slices that share an object leave it at about the same time.
        """
        jobs, searches, visited = [], list[tuple[int, int, _Search]](), []
        now_us = math.inf if self._excess > 0 else self._leader.sequencer.age_clock_us
        for vcid in self._join_agenda.due(now_us):
            visited.append(vcid)
            known = self._progress.get(vcid)
            if known and (search := self._search(vcid, known, merges.get(vcid, ()))):
                heapq.heappush(searches, (search.slices[search.at].first_tick, vcid, search))
            await self._count(1)
        while searches:
            _, vcid, search = heapq.heappop(searches)
            tick = self._joins_from(vcid, search.known, search.slices[search.at])
            if self._leader.sequencer.age_clock_us < tick:
                self._join_agenda.add_at(vcid, tick)
                continue
            run = next(search.runs)
            search.at += len(run.slices)
            if job := self._job_for(search, run):
                jobs.append(job)
                # The job may fail, which changes nothing in the fold.
                self._join_agenda.add(vcid)
            if search.at < len(search.slices):
                heapq.heappush(searches, (search.slices[search.at].first_tick, vcid, search))
            else:
                search.known.passed = search.passed
                if search.is_idle and not self._leader.archive.damaged.has_any(vcid):
                    search.known.no_joins = search.slices
                else:
                    self._join_agenda.add(vcid)
            await self._count(len(run.slices))
        for vcid in visited:
            self._count_unsettled(vcid)
            await self._count(1)
        return jobs

    def _count_unsettled(self, vcid: int) -> None:
        if (known := self._progress.get(vcid)) is not None:
            archive, before = self._fold.archives.of(vcid), known.unsettled
            later = len(archive.slices) - archive.at_offset(known.offset)
            known.unsettled = max(later - known.passed, 0)
            self.unsettled_slices += known.unsettled - before

    def _search(self, vcid: int, known: _Progress, merges: Sequence[Job]) -> _Search | None:
        fold, archive = self._fold, self._fold.archives.of(vcid)
        has_kept = known.kept > known.offset or joining.awaits_class(
            fold, vcid, self._cold_storages
        )
        if not has_kept or known.no_joins is archive.slices:
            return None
        at = archive.at_offset(known.offset)
        if at == len(archive.slices) or not joining.is_joined(fold, vcid, self._leader.settings):
            return None
        runs = self._runs(vcid, known.offset)
        return _Search(vcid, known, archive.slices, at, runs, merges, fold.policies.of(vcid))

    def _joins_from(self, vcid: int, known: _Progress, first: Slice) -> int:
        """Return a tick before which no join from this slice on is needed, without planning any."""
        if self._excess > 0 or joining.awaits_class(self._fold, vcid, self._cold_storages):
            return 0
        earliest = first.first_tick + joining.cheap_for_us(self._leader.settings)
        return max(earliest, known.costly_tick)

    def _needed_from(self, vcid: int, old: Sequence[Slice]) -> int:
        """Return the tick from which a log that has few slices needs this join."""
        if joining.awaits_class(self._fold, vcid, self._cold_storages):
            return 0
        return joining.costly_from(old, self._leader.settings)

    def _job_for(self, search: _Search, run: Run) -> Job | None:
        """Note the next run of a search, and return a job if it is to be done in this pass."""
        vcid, known, (fate, old) = search.vcid, search.known, run
        first, last, job = old[0], old[-1], None
        is_due = fate is Fate.JOIN or fate is Fate.MERGE
        is_free = is_due and not any(
            merge.old[0].first_offset < last.end_offset
            and first.first_offset < merge.old[-1].end_offset
            for merge in search.merges
        )
        if is_free and fate is Fate.JOIN and self._excess <= 0:
            known.costly_tick = self._needed_from(vcid, old)
            is_free = self._leader.sequencer.age_clock_us >= known.costly_tick
        is_old = is_free and fate is Fate.JOIN and last.last_tick <= self.since_tick
        if is_old:
            before = self.backlog.get((vcid, first.first_offset))
            self._excess -= len(old) - (before.slices if before else 1)
            self.backlog[vcid, first.first_offset] = OldRange(
                vcid, first.first_offset, last.end_offset, last.last_tick, len(old)
            )
            search.is_settled &= joining.will_be_settled(
                self._fold, vcid, old, self._leader.settings
            )
        elif fate is not Fate.SETTLED:
            search.is_settled = False
            search.is_idle &= not is_due
            if is_free:
                job = Job(vcid, old, _size_of(old), search.policy, turn=search.turn)
                if fate is Fate.MERGE:
                    job = _merge_job(vcid, old, search.policy, search.turn)
                search.turn += 1
                self._excess -= len(old) - 1
        if search.is_settled:
            known.offset, known.passed = last.end_offset, 0
        elif is_old or fate is Fate.SETTLED:
            search.passed += len(old)
        return job

    def old_jobs(self, old: OldRange) -> list[Job]:
        """Plan a row of the backlog again, because its slices may have been moved or removed."""
        jobs, policy = [], self._fold.policies.of(old.vcid)
        for fate, slices in self._runs(old.vcid, old.first_offset):
            if fate is Fate.JOIN and slices[0].first_offset < old.end_offset:
                jobs.append(Job(old.vcid, slices, _size_of(slices), policy))
            if slices[-1].end_offset >= old.end_offset:
                break
        now_us = self._leader.sequencer.age_clock_us
        is_early = any(now_us < self._needed_from(old.vcid, job.old) for job in jobs)
        if is_early and joining.excess_slices(self._fold, self._leader.settings) <= 0:
            self.look_again(old.vcid)
            return []
        return jobs

    def look_again(self, vcid: int) -> None:
        """Forget which slices of a channel are settled."""
        self._forget(vcid)
        self._agenda.add(vcid)

    def _forget(self, vcid: int) -> None:
        if (known := self._progress.pop(vcid, None)) is not None:
            self.unsettled_slices -= known.unsettled

    def _merge_runs(self, vcid: int, offset: int) -> Iterator[Run]:
        return joining.merges_of(
            self._fold,
            vcid,
            self._leader.settings,
            self._fold.archives.of(vcid).at_offset(offset),
            is_damaged=self._leader.archive.damaged.has,
            cold_storages=self._cold_storages,
        )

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
        """Return a job for each slice in an object that is worth rewriting, or releasing."""
        fold, settings = self._fold, self._leader.settings
        self._pace.start()
        has_channels = any(map(self.owns, self._listed))
        due, waiting = await self._due_objects() if has_channels else (set(), set())
        if tick := self._leader.archive.scrub_tick:
            urgent = {token for token, obj in fold.archive_objects.items() if must_go(obj, tick)}
            due, waiting = due | urgent, waiting - urgent
        # A log whose joins have just brought it below its bound will soon make more.
        is_joining = bool(due) and (
            joining.excess_slices(fold, settings) > -joining.MOST_PARTS or bool(self._cold_storages)
        )
        jobs: list[Job] = []
        for vcid in self.channels() if due else ():
            jobs += await self._moves_of(vcid, due, waiting, is_joining=is_joining)
        return jobs

    async def _moves_of(
        self, vcid: int, due: set[int], waiting: set[int], *, is_joining: bool
    ) -> list[Job]:
        fold, settings = self._fold, self._leader.settings
        slices, policy = fold.archives[vcid].slices, fold.policies.of(vcid)
        jobs, released = list[Job](), list[tuple[int, Slice]]()
        for first in range(0, len(slices), STEP_SLICES):
            some = slices[first : first + STEP_SLICES]
            for number, slice_ in enumerate(some, first):
                if slice_.links is None and slice_.token not in due:
                    continue
                tokens = due.intersection(token for token, _ in slice_.uses)
                if not tokens.isdisjoint(waiting) and may_go_soon(fold, vcid, slice_, settings):
                    tokens -= waiting
                if not tokens or not self._may_move(vcid, slice_, is_joining=is_joining):
                    continue
                if slice_.links is None or linking.keeps_links((slice_,), tokens):
                    size_bytes, keeps_links = slice_.stored_bytes, slice_.links is not None
                    jobs.append(Job(vcid, (slice_,), size_bytes, policy, keeps_links=keeps_links))
                else:
                    released.append((number, slice_))
            await self._count(len(some))
        groups = linking.release_groups(fold, vcid, released, settings)
        if self._leader.disk.room.is_short:
            groups = ((slice_,) for _, slice_ in released)
        return jobs + [
            Job(vcid, old, _size_of(old), policy, turn=turn, is_release=True)
            for turn, old in enumerate(groups)
        ]

    async def _due_objects(self) -> tuple[set[int], set[int]]:
        """Return the tokens of the objects that are worth rewriting, and of those that may wait."""
        now_us, settings = self._leader.sequencer.clock_us, self._leader.settings
        table, joined, due = self._fold.archive_objects, self.joined_bytes, list[ArchiveObject]()
        for token in [token for token in joined if token not in table]:
            del joined[token]
        if self._leader.disk.room.is_short:
            return await self._due_on_short_disk(), set()
        objects, ticks, files = self._closed_objects(), dict[int, int](), list[ArchiveObject]()
        for first in range(0, len(objects), STEP_SLICES):
            some = objects[first : first + STEP_SLICES]
            for obj in some:
                if linking.is_mostly_live(obj):
                    files.append(obj)
                elif obj.dead_tick and is_worth_rewriting(obj, now_us, settings, joined[obj.token]):
                    due.append(obj)
                    ticks[obj.token] = self._due_ticks.get(obj.token) or self._due_tick(obj, now_us)
            await self._count(len(some))
        self._due_ticks = ticks
        since = zip(due, ticks.values(), strict=True)
        waiting = waiting_objects(self._fold, since, now_us, settings)
        return ticks.keys() | self._to_release(files, now_us), waiting

    def _closed_objects(self) -> list[ArchiveObject]:
        """Leave out the linked files that only look dead because rounds are still adding to them."""
        store, objects = self._leader.archive, self._fold.archive_objects.values()
        return [obj for obj in objects if not (obj.is_linked and obj.token in store.pending)]

    def _to_release(self, files: Sequence[ArchiveObject], now_us: int) -> set[int]:
        """Return the tokens of the linked files whose turn has come, now or in an earlier pass."""
        settings = self._leader.settings
        aged = [obj for obj in files if linking.is_aged(obj, now_us, settings)]
        self._releasing.intersection_update(obj.token for obj in aged)
        others = [obj for obj in aged if obj.token not in self._releasing]
        rested_us = now_us - self._released_us
        chosen = linking.aged_files(others, now_us, rested_us, self.since_tick, settings)
        if chosen or not others:
            self._released_us = now_us
        self._releasing.update(obj.token for obj in chosen)
        return self._releasing.union(obj.token for obj in linking.surplus_files(files, settings))

    def _due_tick(self, stored: ArchiveObject, now_us: int) -> int:
        # An earlier leader may have waited already, and takeovers must not prolong that.
        return stored.dead_tick if stored.dead_tick < self._leader.archive.leader_tick else now_us

    async def _due_on_short_disk(self) -> set[int]:
        now_us, settings = self._leader.sequencer.clock_us, self._leader.settings
        # The rest of an object that has only just begun to die will often expire in a moment.
        before_us = now_us - settings.archive_interval_ms * 1000
        objects, found = self._closed_objects(), list[PartlyDead]()
        for first in range(0, len(objects), STEP_SLICES):
            some = objects[first : first + STEP_SLICES]
            found += [
                PartlyDead(
                    obj.token, obj.size_bytes, obj.used_bytes,
                    is_due=obj.dead_tick < before_us and is_worth_rewriting(obj, now_us, settings),
                )
                for obj in some
                if obj.dead_tick
            ]  # fmt: skip
            await self._count(len(some))
        return await self._leader.disk.to_rewrite(found) if found else set()

    def _may_move(self, vcid: int, slice_: Slice, *, is_joining: bool) -> bool:
        leader, settings = self._leader, self._leader.settings
        stored = self._fold.archive_objects.get(slice_.token)
        if stored is None or leader.archive.damaged.has(slice_):
            return False
        # Nothing records why bytes died under an earlier leader, but here joins are the likely cause.
        if (
            is_joining
            and slice_.links is None
            and not must_go(stored, leader.archive.scrub_tick)
            and stored.dead_tick < leader.archive.leader_tick
            and not leader.disk.room.is_short
            and weight_of(slice_) >= settings.archive_block_bytes
            and joining.may_be_joined(self._fold, vcid, slice_, settings)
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
    return sum(slice_.size_bytes for slice_ in slices)
