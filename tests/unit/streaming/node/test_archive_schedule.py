"""When a leader copies, expires and compacts, and how it goes on after a failure."""

import asyncio
from dataclasses import replace

import pytest
from tests.unit.streaming.core.test_joining import a_fold
from tests.unit.streaming.node.archive_kit import (
    DISK_OBJECTS,
    SHORT_BYTES,
    TIGHT_BYTES,
    put_on_disk,
    watch_records,
)
from tests.unit.streaming.node.kit import VCID, is_class, produce, until
from tests.unit.streaming.node.test_archive_compaction import a_topic
from tests.unit.streaming.node.test_archive_reading import control
from tests.unit.streaming.node.test_archive_rounds import (
    OTHER,
    archived,
    copied,
    copied_at_last,
    shared_log,
    start_of,
)

from woodpecker.errors import Unavailable
from woodpecker.streaming.core.archive.pacing import Work
from woodpecker.streaming.core.archive.records import Policy, SetPolicy
from woodpecker.streaming.core.batch_meta import Keep
from woodpecker.streaming.core.refusals import ErrorCode
from woodpecker.streaming.node.archive import figures as figures_module
from woodpecker.streaming.node.archive.damage import DamagedSlices
from woodpecker.streaming.node.archive.figures import ArchiveFigures
from woodpecker.streaming.node.archive.pace import ArchiveBudget
from woodpecker.streaming.node.archive.portions import Portions
from woodpecker.streaming.node.archive.starts import Starts
from woodpecker.streaming.node.archive.store import ArchiveStore
from woodpecker.streaming.node.read.moving_starts import delete_below
from woodpecker.streaming.settings import DEFAULTS
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time

USUAL = {"archive_interval_ms": 60_000, "archive_min_age_ms": 60_000}
NEVER_BY_THE_CLOCK = {"archive_interval_ms": 10**7, "archive_min_age_ms": 10**7}


def archived_end(member, vcid=VCID):
    return member.leader.sequencer.fold.archives.of(vcid).end_offset


class Outage:
    """Makes every write of an archive's object fail while it lasts."""

    def __init__(self, monkeypatch):
        self.lasts, self.attempts, write = True, 0, ArchiveStore.write

        async def write_or_fail(*arguments):
            self.attempts += 1
            if self.lasts:
                raise Unavailable("the bucket is unreachable")
            await write(*arguments)

        monkeypatch.setattr(ArchiveStore, "write", write_or_fail)


@on_virtual_time
async def test_each_outage_is_logged_once_retried_at_leisure_and_loses_nothing(monkeypatch, caplog):
    outage = Outage(monkeypatch)
    async with shared_log() as (_, member, producing):
        for number in range(2):
            outage.lasts, outage.attempts = True, 0
            await producing.put(b"%d" % number)
            await asyncio.sleep(10)
            assert 5 <= outage.attempts <= 10
            assert caplog.text.count("the bucket is unreachable") == number + 1
            assert member.leader.archive.figures.lag_ms > 5_000
            outage.lasts = False
            await copied(member)
            assert member.leader.archive.figures.lag_ms == 0
        assert await archived(member) == [(0, b"0"), (1, b"1")]


@pytest.mark.parametrize("how", ["fails", "hangs"])
@on_virtual_time
async def test_slices_expire_although_copying_gets_nowhere(monkeypatch, how):
    async def hang(*_):
        await asyncio.Event().wait()

    async with shared_log() as (_, member, producing):
        await control(member, Keep(retention_age_s=10))
        await producing.put(b"a")
        await copied(member)
        if how == "fails":
            Outage(monkeypatch)
        else:
            monkeypatch.setattr(ArchiveStore, "write", hang)
        await producing.put(b"stuck", vcid=OTHER)
        await until(lambda: start_of(member)[1] == 1, within_s=12)


@on_virtual_time
async def test_copying_goes_on_although_expiring_fails(monkeypatch):
    async def fail(*_):
        raise Unavailable("the metadata is unreachable")

    monkeypatch.setattr(Starts, "drop_expired_slices", fail)
    async with shared_log() as (_, member, producing):
        for value in (b"a", b"b"):
            await producing.put(value)
            await copied(member)
        assert await archived(member) == [(0, b"a"), (1, b"b")]


@on_virtual_time
async def test_a_busy_log_keeps_its_size_limit_between_the_checks_by_the_clock():
    settings = NEVER_BY_THE_CLOCK | {"archive_object_bytes": 4000, "tail_bytes": 20_000}
    async with shared_log(**settings) as (_, member, producing):
        await control(member, SetPolicy(policy=Policy(retention_bytes=30_000)))
        for _ in range(150):
            await producing.put(bytes(2000))
            await asyncio.sleep(0.5)
        assert 30_000 <= (150 - start_of(member)[1]) * 2000 <= 150_000


@pytest.mark.parametrize(("disk_bytes", "is_early"), [(1 << 30, False), (SHORT_BYTES, True)])
@on_virtual_time
async def test_a_short_disk_leaves_only_about_a_step_of_the_log_uncopied(disk_bytes, is_early):
    async with shared_log(**USUAL, archive_object_bytes=200_000) as (_, member, producing):
        await put_on_disk(member, disk_bytes)
        await producing.put(bytes(1000))
        await asyncio.sleep(8)
        assert archived_end(member) == 0
        for _ in range(100):
            await producing.put(bytes(1000))
        await asyncio.sleep(8)
        assert (archived_end(member) > 50) == is_early


@on_virtual_time
async def test_a_short_disk_copies_at_once_what_an_earlier_leader_has_left():
    async with shared_log(**USUAL, **DISK_OBJECTS) as (cluster, _, producing):
        await producing.put(bytes(20_000))
        await cluster.assign(member := await cluster.node("n2"))
        await put_on_disk(member, TIGHT_BYTES)
        await until(lambda: archived_end(member) == 1, within_s=10)


@pytest.mark.parametrize(("disk_bytes", "within_s"), [(SHORT_BYTES, 7), (TIGHT_BYTES, 3)])
@pytest.mark.parametrize("work", ["expiry", "compaction"])
@on_virtual_time
async def test_a_short_disk_frees_space_within_seconds(work, disk_bytes, within_s):
    async with a_topic(archive_interval_ms=60_000, **DISK_OBJECTS) as topic:
        await topic.cluster.create(topic.member, OTHER)
        await topic.native((b"a", b"0"), (b"a", b"1"))
        await copied_at_last(topic.member)
        await put_on_disk(topic.member, disk_bytes)
        if work == "expiry":
            await control(topic.member, Keep(retention_age_s=1))
        else:
            await topic.set_policy()
        await until(
            lambda: sum(one.messages for one in topic.archive.slices) < 2, within_s=within_s
        )


@on_virtual_time
async def test_a_short_disk_neither_stops_the_clock_nor_waits_for_it_after_a_failure(monkeypatch):
    outage = Outage(monkeypatch)
    async with shared_log(**USUAL, **DISK_OBJECTS) as (_, member, producing):
        await put_on_disk(member, TIGHT_BYTES)
        await producing.put(b"less than a step")
        await until(lambda: outage.attempts, within_s=130)
        outage.lasts = False
        await until(lambda: archived_end(member) == 1, within_s=3)


@pytest.mark.parametrize("slow_producers", [True, False])
@on_virtual_time
async def test_a_short_disk_slows_only_the_heavy_channel_and_only_while_it_is_short(
    slow_producers, caplog
):
    async def keep_sending(producing, vcid, size_bytes, seconds):
        """Return whether a batch was refused."""
        for _ in range(4 * seconds):
            await producing.send(bytes(size_bytes), vcid=vcid)
            if is_class(await producing.answer(), ErrorCode.LATER):
                return True
            await asyncio.sleep(0.25)
        return False

    async with shared_log(slow_producers=slow_producers, **DISK_OBJECTS) as (cluster, member, one):
        figures, light = member.leader.archive.figures, await produce(cluster, member, "b")
        disk = await put_on_disk(member, 1 << 30)
        disk.others_bytes = disk.total_bytes - 2_500_000
        await asyncio.sleep(2)
        loads = keep_sending(one, VCID, 100_000, 4), keep_sending(light, OTHER, 9, 4)
        assert await asyncio.gather(*loads) == [slow_producers, False]
        assert list(figures.slowed_topics) == [f"c{VCID}"] * slow_producers
        assert (figures.slowed_by_disk, figures.slowed_bytes_s > 0) == (slow_producers,) * 2
        disk.others_bytes = 0
        await asyncio.sleep(3)
        assert (list(figures.slowed_topics), figures.slowed_bytes_s) == ([], 0)
        assert caplog.text.count("producers are slowed") == slow_producers


@pytest.mark.parametrize(("lag_ms", "due_s"), [(1, 10), (30_000, 30)])
@on_virtual_time
async def test_a_short_compaction_lag_is_kept_without_rounds_in_between(monkeypatch, lag_ms, due_s):
    records = watch_records(monkeypatch)
    async with a_topic(**NEVER_BY_THE_CLOCK) as topic:
        await topic.set_policy(min_dirty_ratio=1.0, max_compaction_lag_ms=lag_ms)
        for end in (2, 4):
            await asyncio.sleep(100)
            await topic.native((b"a", b"old"), (b"a", b"new"))
            assert (await topic.settled(due_s - 9))[-2] == (end - 2, b"a", b"old")
            assert await topic.settled(20) == [(end - 1, b"a", b"new")]
        assert sum(len(record.extensions) for record in records) == 2


@on_virtual_time
async def test_the_goal_of_the_rounds_never_moves_back():
    async with shared_log(**NEVER_BY_THE_CLOCK) as (_, member, producing):
        portions = Portions(member.leader)
        await producing.put(b"a")
        portions.advance_by_clock()
        assert portions.goal is None
        await producing.put(b"b")
        assert portions.advance_to_end() == member.leader.sequencer.acked
        goal = portions.goal
        assert (goal.seq, goal.offsets) == (member.leader.sequencer.acked, {VCID: 2})
        portions.advance_to(replace(goal, seq=goal.seq - 1))
        assert portions.goal is goal
        portions.advance_to(again := replace(goal, is_partial=True))
        assert portions.goal is again


def figures_of(fold, budget):
    runtime = VirtualRuntime()
    return ArchiveFigures(fold, runtime, DamagedSlices("log", fold, runtime, 1000), budget)


@pytest.mark.parametrize("most_due", [2, 1024])
@on_virtual_time
async def test_the_debt_is_what_is_due_and_not_gathered(monkeypatch, most_due):
    monkeypatch.setattr(figures_module, "MOST_DUE", most_due)
    budget = ArchiveBudget(DEFAULTS)
    figures, other = (figures_of(a_fold([1]), budget) for _ in range(2))
    other.became_due(5, 7)
    for seq, size_bytes in ((10, 1000), (20, 200), (30, 30)):
        figures.became_due(seq, size_bytes)
        await asyncio.sleep(1)
    assert (figures.copying.size_bytes, budget.debts[Work.COPYING]) == (1230, 1237)
    for seq, debt_bytes in ((9, 1230), (10, 230), (30, 0), (10, 230)):
        figures.gathered(seq)
        assert figures.copying.size_bytes == debt_bytes
    assert (figures.lag_ms, figures.stuck_ms) == (3000, 3000)
    figures.recorded(10, 900)
    assert (figures.lag_ms, figures.stuck_ms, figures.has_due) == (2000, 0, True)
    figures.recorded(30, 90)
    assert (figures.lag_ms, figures.copied_bytes, figures.has_due) == (0, 990, False)
    figures.merging.set(5)
    figures.close()
    assert budget.debts == dict.fromkeys(Work, 0) | {Work.COPYING: 7}


@on_virtual_time
async def test_the_sizes_follow_the_archive():
    async with shared_log(archive_built_bytes=1, archive_min_age_ms=20_000) as (_, member, one):
        figures, fold = member.leader.archive.figures, member.leader.sequencer.fold
        for size_bytes in (100, 5000):
            await one.put(bytes(size_bytes))
        await asyncio.sleep(7)
        assert (figures.backlog_bytes, figures.slices, figures.stored_bytes) == (5100, 0, 0)
        await copied(member)
        first, second = fold.archives[VCID].slices
        await delete_below(member.leader, VCID, 1)
        await asyncio.sleep(7)
        assert (figures.backlog_bytes, figures.slices) == (0, 1)
        assert figures.stored_bytes == first.size_bytes + second.size_bytes
        assert figures.dead_bytes == first.size_bytes
