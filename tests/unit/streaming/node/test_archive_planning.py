"""Which merges, joins and moves a leader plans, on made-up slices of real sizes."""

import asyncio
import random
from contextlib import asynccontextmanager
from itertools import count

import pytest
from msgspec import structs
from tests.seeds import seeds
from tests.unit.streaming.core.test_joining import DAY_US, MB
from tests.unit.streaming.node.kit import VCID, one_node
from tests.unit.streaming.node.test_archive_rounds import OTHER

from woodpecker.streaming.core.archive import joining
from woodpecker.streaming.core.archive.records import (
    ArchiveObject,
    Extension,
    Policy,
    Replacement,
    Slice,
)
from woodpecker.streaming.node.archive import merge_planner
from woodpecker.streaming.node.archive.merge_planner import MergePlanner
from woodpecker.testing.virtual import on_virtual_time

# VCID joins three large slices at a time, and OTHER four.
SMALL, LARGE, SETTLED = 10_000, 245 * MB, 600 * MB


class MadeUp:
    """Lists slices in a leader's fold. Each has one message, so its offset is also its number."""

    def __init__(self, member):
        leader = member.leader
        self.member, self.leader, self.fold = member, leader, leader.sequencer.fold
        self.planner = MergePlanner(leader, compacted=False)
        self.tick = leader.sequencer.clock_us
        self._tokens = count(joining.JOINS_BIT)

    def slices(self, vcid=VCID):
        return self.fold.archives.of(vcid).slices

    def add(self, sizes, vcid=VCID):
        """Append slices that share an object."""
        token, first, slices = next(self._tokens), self.fold.archives.of(vcid).end_offset, []
        for at, size in enumerate(sizes, first):
            self.tick += 1
            bounds = at, at + 1, at, at + 1, self.tick, self.tick
            slices.append(Slice(token, at, size, 100, 0, *bounds, 0, 1, size))
        self._store(slices)
        end = first + len(sizes)
        self.fold.archives.extend(Extension(vcid, first, end, end, 0, tuple(slices)))
        self.fold.changes.note(vcid)
        return slices

    def _store(self, slices):
        token, size_bytes = slices[0].token, sum(one.size_bytes for one in slices)
        stored = {token: ArchiveObject(token, 0, 0, size_bytes)}
        self.fold.archive_objects.add_slices(slices, stored, 0)

    def trim(self, offset, vcid=VCID, *, tick=None):
        dropped = self.fold.archives.drop_below(vcid, 0, offset)
        self.fold.changes.note(vcid)
        self.fold.archive_objects.drop_slices(dropped, tick or self.leader.sequencer.clock_us)

    def carry_out(self, job):
        first, last = job.old[0], job.old[-1]
        assert job.size_bytes == sum(one.size_bytes for one in job.old)
        made = structs.replace(
            first, token=next(self._tokens), size_bytes=job.size_bytes, content_bytes=0,
            end_offset=last.end_offset, end_seq=last.end_seq, last_tick=last.last_tick,
        )  # fmt: skip
        self._store([made])
        change = Replacement(job.vcid, tuple(one.location for one in job.old), (made,))
        assert self.fold.archives[job.vcid].find(change.old) is not None, "jobs overlap"
        self.fold.archive_objects.drop_slices(self.fold.archives.replace(change), self.tick)
        self.fold.changes.note(job.vcid)

    def damage(self, one, vcid=VCID):
        self.leader.archive.damaged.add(vcid, one.location, "made up")

    async def fresh(self):
        return ranges_of(await self.planner.fresh_jobs())

    async def moved(self):
        await self.planner.fresh_jobs()
        jobs = await self.planner.moves()
        assert not any(job.is_join or job.is_merge for job in jobs)
        return [job.old[0].first_offset for job in jobs]


def ranges_of(jobs):
    return [(job.vcid, job.old[0].first_offset, job.old[-1].end_offset) for job in jobs]


@asynccontextmanager
async def made_up(**settings):
    """The leader's own merger never gets a turn, because it could not read these slices."""
    settings = {"archive_unjoined_slices": 0, "archive_interval_ms": 10**7} | settings
    async with one_node(**settings) as (cluster, member):
        await cluster.create(member, OTHER)
        yield MadeUp(member)


async def one_pass(log, planner, succeeds=lambda: True):
    """Do what a merger would, and return how many jobs there were."""
    jobs = await planner.fresh_jobs()
    for job in jobs:
        assert not log.leader.archive.damaged.any_of(job.old)
        if succeeds():
            log.carry_out(job)
    while planner.backlog:
        for job in planner.old_jobs(planner.backlog.popitem()[1]):
            jobs.append(job)
            log.carry_out(job)
    return len(jobs)


@pytest.mark.parametrize("seed", seeds(8, fast=2))
@on_virtual_time
async def test_a_planner_that_remembers_overlooks_nothing_that_a_new_one_finds(seed, monkeypatch):
    rng = random.Random(seed)
    monkeypatch.setattr(merge_planner, "STEP_SLICES", rng.choice([7, 1000]))
    async with made_up() as log:
        log.planner.since_tick = log.tick + rng.choice([0, 100])
        for _ in range(40):
            vcid, size = rng.choice([VCID, OTHER]), rng.choice([SMALL, SMALL, LARGE, SETTLED])
            added = log.add([size] * rng.randint(1, 3 if size == SETTLED else 12), vcid)
            if rng.random() < 0.05:
                log.damage(added[0], vcid)
            if rng.random() < 0.1:
                log.trim(rng.choice(log.slices(vcid)).first_offset, vcid)
            await one_pass(log, log.planner, lambda: rng.random() < 0.7)
            if rng.random() < 0.3:
                while await one_pass(log, log.planner):
                    pass
                assert await one_pass(log, MergePlanner(log.leader, compacted=False)) == 0


@on_virtual_time
async def test_slices_that_wait_are_merged_once_enough_have_followed():
    async with made_up() as log:
        log.add([SETTLED, LARGE, *[SMALL] * 7])
        assert await log.fresh() == []
        log.add([SMALL])
        assert await log.fresh() == await log.fresh() == [(VCID, 2, 10)]


@pytest.mark.parametrize(("size", "slices"), [(SMALL, 8), (LARGE, 3)])
@on_virtual_time
async def test_a_slice_is_planned_again_once_it_no_longer_counts_as_damaged(size, slices):
    async with made_up(sweep_interval_ms=5_000) as log:
        log.damage(log.add([size] * slices)[0])
        assert await log.fresh() == []
        await asyncio.sleep(6)
        assert await log.fresh() == [(VCID, 0, slices)]


@on_virtual_time
async def test_each_channel_belongs_to_the_planner_for_its_policy():
    async with made_up() as log:
        compacting = MergePlanner(log.leader, compacted=True)
        for vcid in (VCID, OTHER):
            log.add([SMALL] * 8, vcid)
            log.fold.policies.set(vcid, Policy(version=1))
        log.fold.policies.set(OTHER, policy := Policy(compact=True))
        assert await log.fresh() == [(VCID, 0, 8)]
        (job,) = await compacting.fresh_jobs()
        assert (job.vcid, job.policy, job.is_merge, job.is_join) == (OTHER, policy, True, False)


@on_virtual_time
async def test_slices_that_a_compaction_has_shrunk_are_merged_after_all():
    async with made_up() as log:
        log.fold.policies.set(VCID, Policy(compact=True))
        log.planner = MergePlanner(log.leader, compacted=True)
        log.add([10 * MB] * 8)
        assert await log.fresh() == []
        shrunk = [structs.replace(one, size_bytes=SMALL, content_bytes=0) for one in log.slices()]
        log.fold.archives[VCID] = structs.replace(log.fold.archives[VCID], slices=tuple(shrunk))
        log.fold.changes.note(VCID)
        assert await log.fresh() == [(VCID, 0, 8)]


@on_virtual_time
async def test_settled_slices_are_looked_at_again_when_their_limits_change():
    async with made_up() as log:
        log.fold.policies.set(VCID, Policy(retention_bytes=8 * SMALL))
        log.add([SMALL] * 8)
        assert await log.fresh() == []
        log.fold.policies.set(VCID, Policy())
        log.fold.changes.note(VCID)
        assert await log.fresh() == [(VCID, 0, 8)]


@pytest.mark.parametrize(("excess", "joins"), [(0, 0), (1, 1), (2, 1), (3, 2), (5, 2), (6, 3)])
@pytest.mark.parametrize("are_old", [False, True])
@on_virtual_time
async def test_joins_remove_the_excess_that_merges_leave_in_the_order_of_time(
    excess, joins, are_old
):
    # The merge removes seven of the 22 slices.
    async with made_up(archive_unjoined_slices=15 - excess) as log:
        for vcid, slices in ((VCID, 3), (OTHER, 4), (VCID, 3), (OTHER, 4)):
            log.add([LARGE] * slices, vcid)
        log.add([SMALL] * 8)
        log.planner.since_tick = log.tick if are_old else 0
        for _ in range(2):
            merge, *found = await log.fresh()
            found += [(one.vcid, one.first_offset, one.end_offset) for one in backlog_of(log)]
            assert merge == (VCID, 6, 14)
            assert found == [(VCID, 0, 3), (OTHER, 0, 4), (VCID, 3, 6)][:joins]
            assert len(backlog_of(log)) == joins * are_old


def backlog_of(log):
    return list(log.planner.backlog.values())


@on_virtual_time
async def test_a_join_leaves_a_merge_its_slices_and_follows_it():
    async with made_up() as log:
        log.add([LARGE, *[SMALL] * 8, *[LARGE] * 5])
        jobs = await log.planner.fresh_jobs()
        assert ranges_of(jobs) == [(VCID, 1, 9), (VCID, 11, 14)]
        for job in jobs:
            log.carry_out(job)
        assert await log.fresh() == [(VCID, 0, 11)]


@on_virtual_time
async def test_a_join_right_beside_merges_need_not_wait_for_them():
    async with made_up() as log:
        log.add([*[SMALL] * 8, SETTLED, *[LARGE] * 3, *[SMALL] * 8])
        assert await log.fresh() == [(VCID, 0, 8), (VCID, 12, 20), (VCID, 9, 12)]


@pytest.mark.parametrize("are_old", [False, True])
@pytest.mark.parametrize("reason", [None, "checkpoints", "storage class"])
@on_virtual_time
async def test_a_log_with_few_slices_joins_them_only_for_a_reason(reason, are_old):
    async with made_up(archive_unjoined_slices=1000, checkpoint_age_ms=1000) as log:
        if reason == "storage class":
            log.member.site.env.has_storage_class = lambda _: True
        now_us = log.leader.sequencer.age_clock_us
        cost_us = joining.costly_from(log.add([LARGE] * 4, OTHER), log.leader.settings) - now_us
        log.trim(4, OTHER)
        log.tick = now_us - cost_us + (-DAY_US if reason == "checkpoints" else DAY_US)
        log.add([LARGE] * 3)
        if not are_old:
            log.planner.since_tick = 0
        assert await one_pass(log, log.planner) == (reason is not None)


@on_virtual_time
async def test_a_row_of_the_backlog_is_planned_from_what_is_left_of_it():
    async with made_up() as log:
        log.add([LARGE] * 9)
        log.planner.since_tick = log.slices()[5].last_tick
        assert await log.fresh() == [(VCID, 6, 9)]
        first, second = backlog_of(log)
        assert ranges_of(log.planner.old_jobs(first)) == [(VCID, 0, 3)]
        log.trim(3)
        assert log.planner.old_jobs(first) == []
        assert ranges_of(log.planner.old_jobs(second)) == [(VCID, 3, 6)]
        log.damage(log.slices()[0])
        assert ranges_of(log.planner.old_jobs(second)) == [(VCID, 4, 7)]
        log.trim(9)
        assert log.planner.old_jobs(second) == []


@on_virtual_time
async def test_only_slices_that_may_still_change_count_as_unsettled():
    async with made_up() as log:
        for sizes, unsettled in [
            ([SETTLED] * 2, 0),
            ([LARGE] * 3, 3),
            ([SETTLED] * 2, 3),
            ([SMALL] * 4, 7),
        ]:
            log.add(sizes)
            await log.fresh()
            assert log.planner.unsettled_slices == unsettled
        await one_pass(log, log.planner)
        await log.fresh()
        assert log.planner.unsettled_slices == 4


@pytest.mark.parametrize("step_slices", [1, 3, 1000])
@on_virtual_time
async def test_all_sound_slices_of_half_dead_objects_are_moved_and_no_others(
    monkeypatch, step_slices
):
    monkeypatch.setattr(merge_planner, "STEP_SLICES", step_slices)
    async with made_up() as log:
        log.add([SETTLED] * 3, OTHER)
        log.trim(1, OTHER)
        slices = log.add([SETTLED] * 10)
        log.add([SETTLED] * 2)
        log.trim(4)
        assert await log.moved() == []
        log.trim(5)
        assert await log.moved() == [5, 6, 7, 8, 9]
        log.damage(slices[7])
        assert await log.moved() == [5, 6, 8, 9]


@pytest.mark.parametrize(("age_days", "moved"), [(0.5, []), (1, [1, 2])])
@on_virtual_time
async def test_even_a_few_dead_bytes_leave_the_store_within_a_day(age_days, moved):
    async with made_up() as log:
        log.add([SMALL, SETTLED, SETTLED])
        log.trim(1, tick=log.tick - int(age_days * DAY_US))
        assert await log.moved() == moved


@on_virtual_time
async def test_the_rest_of_an_object_waits_for_the_joins_that_have_begun_to_empty_it():
    async with made_up() as log:
        token = log.add([LARGE] * 4)[0].token
        log.trim(3)
        log.planner.joined_bytes[token] = 3 * LARGE
        assert await log.moved() == []
        log.planner.joined_bytes.clear()
        assert await log.moved() == [3]


@pytest.mark.parametrize(
    ("size", "bound", "dead_s", "is_moved"),
    [
        (LARGE, 0, 60, False),
        (LARGE, 0, 7200, True),
        (LARGE, 50_000, 60, True),
        (SMALL, 0, 60, True),
        (SETTLED, 0, 60, True),
    ],
)
@on_virtual_time
async def test_a_new_leader_spares_for_a_while_only_what_it_will_probably_join(
    size, bound, dead_s, is_moved
):
    async with made_up(archive_unjoined_slices=bound) as log:
        log.add([size] * 2)
        log.trim(1, tick=log.tick - dead_s * 1_000_000)
        assert await log.moved() == [1] * is_moved
