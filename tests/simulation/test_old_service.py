"""A service notices old metadata, and its repair brings back all that it had acknowledged."""

import asyncio
import sys
from contextlib import contextmanager, suppress
from dataclasses import replace

import pytest
from tests.combinations.stateful.old_metadata import put_back, repair, snapshot_of
from tests.seeds import seeds
from tests.simulation.old_service import LONG_S, run_seed, tell
from tests.unit.streaming.split_kit import run_cluster

import woodpecker as wp
from woodpecker.app.dialing import access_of
from woodpecker.log.formats import keys
from woodpecker.streaming.codec.records import COUNTERS, LAYOUT, PCHANNELS, VCHANNELS
from woodpecker.streaming.core.access.grants import Quota
from woodpecker.streaming.core.access.users import with_quota
from woodpecker.streaming.core.backup import repairing, topic_notes
from woodpecker.streaming.core.backup.stamps import PREFIX, stamps_in
from woodpecker.streaming.core.channels import recovering
from woodpecker.streaming.core.groups.records import home_of
from woodpecker.streaming.core.refusals import Refused
from woodpecker.streaming.metadata import stamps
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.node import owner
from woodpecker.streaming.node.splitting import delete_unused_log
from woodpecker.streaming.node.upkeep.sharing import FamilyNeeds
from woodpecker.testing.sim.objects import SimObjectStore
from woodpecker.tools.repair import service

MANIFEST = keys.manifest("stream.p0")


@pytest.mark.parametrize("seed", seeds(1, slow=3))
def test_the_metadata_of_a_random_moment_loses_nothing(seed):
    run_seed(seed)


def test_a_leader_whose_idle_writer_has_ended_is_replaced():
    async def scenario(story):
        await story.create("a")
        ((_, leader),) = story.town.leaders()
        leader.writer._committer.end(wp.Corrupt("its segment is not in the old manifest"))
        await asyncio.wait_for(story.send("a"), 60)
        await story.check()

    tell(scenario)


def test_a_leader_that_finds_an_old_manifest_in_a_proof_stops_the_service():
    async def scenario(story):
        await story.create("a")
        key = keys.manifest("stream.p0")
        old = snapshot_of(story.town)[key]
        for change in (story.send, story.wait, story.send, story.wait):
            await change("a")
        put_back(story.town, snapshot_of(story.town) | {key: old})
        ((_, leader),) = story.town.leaders()
        with pytest.raises(Refused, match="older than the data"):
            await leader.prove()
        assert "older than the data" in leader.context.stamps.problem
        await story.repair()
        await story.check()

    tell(scenario)


async def lose_a_seal(story):
    await story.create("a")
    # With so many small blocks, the seal rewrites the segment and deletes them.
    for _ in range(40):
        await story.send("a")
    await story.restart()
    old = snapshot_of(story.town)[MANIFEST]
    assert not await story.maintain()
    await restart_with(story, old)


async def lose_a_drop(story):
    await story.create("a")
    await story.wait()
    assert not await story.maintain()
    versions = [moment[MANIFEST] for moment in story.moments if MANIFEST in moment]
    await restart_with(story, [old for old in versions if b'"first_segment":0' in old.value][-1])


async def restart_with(story, manifest):
    assert not await story.put_back(snapshot_of(story.town) | {MANIFEST: manifest})
    assert await story.needs_repair()


@pytest.mark.parametrize("lose", [lose_a_seal, lose_a_drop])
def test_a_manifest_that_lacks_only_a_seal_or_a_drop_catches_up(lose):
    async def scenario(story):
        await lose(story)
        assert not await story.maintain()
        assert not await story.needs_repair()
        await story.check()

    tell(scenario, eager_archive=lose is lose_a_drop)


def test_a_drop_that_cannot_be_repeated_tells_the_operator_to_repair():
    async def scenario(story):
        await story.create("a")
        await story.restart()
        while b'"trim_point":0' in snapshot_of(story.town)[MANIFEST].value:
            await asyncio.sleep(1)
        # These messages keep the next segment, so a drop has to read the end of the trimmed one.
        await story.send("a")
        old = snapshot_of(story.town)[MANIFEST]
        assert not await story.maintain()
        await restart_with(story, old)
        (error,) = await story.maintain()
        assert "woodpecker repair" in str(error)
        await story.check()
        await story.repair()
        assert not await story.maintain()
        await story.check()

    tell(scenario, eager_archive=False)


def without_homes(story):
    """Return the metadata from the first start, before groups were given their place."""
    snapshot = next(one for one in story.moments if COUNTERS.path in one)
    assert b'"homes":0' in snapshot[COUNTERS.path].value
    return snapshot


def test_transactions_work_on_members_that_have_run_through_a_repair():
    async def scenario(story):
        await story.create("a")
        assert await story.put_back(without_homes(story), kill=False)
        await story.repair()
        await asyncio.wait_for(story.transact("a"), 60)

    tell(scenario)


async def with_groups_in_other_logs(story):
    """Return old metadata with one log and no homes, after groups have got three logs."""
    await story.create("a")
    await story.cluster.kill()
    async with story.cluster.store() as store:
        stored = StreamRecords(store.environment.catalog.store, store.environment.runtime)
        await stored.change(COUNTERS, lambda found: replace(found, homes=0))
        old = snapshot_of(story.town)
        await stored.change(COUNTERS, lambda found: replace(found, pchannels=3, homes=3))
    await story.cluster.start()
    return old


def test_offsets_that_are_committed_after_a_repair_outlive_the_members_that_ran_through_it():
    async def scenario(story):
        old = await with_groups_in_other_logs(story)
        # The repair finds this group in the first log, and concludes that one log holds all.
        name = next(one for one in "ghijklmn" if home_of(f"group-{one}", 3) == 0)
        await story.create(name)
        await story.commit(name)
        # Members would exit if they found the records of their earlier runs.
        now = snapshot_of(story.town)
        members = {key: one for key, one in now.items() if key.startswith("stream/node/")}
        assert await story.put_back(old | members, kill=False)
        await story.repair()
        for name in "cdef":
            await story.create(name)
            await story.commit(name)
        await story.restart()
        await story.check()

    tell(scenario)


def test_a_member_that_starts_on_old_metadata_does_not_hide_groups_from_the_repair():
    async def scenario(story):
        old = await with_groups_in_other_logs(story)
        for name in "bcde":
            await story.create(name)
            await story.commit(name)
        await stops_and_recovers(story, old)

    tell(scenario)


async def before(story, change):
    """Create topic a, and return the metadata from before a change."""
    await story.create("a", retention_age_s=LONG_S)
    snapshot = snapshot_of(story.town)
    await change("a")
    return snapshot


async def stops_and_recovers(story, snapshot, *, kill=True):
    assert await story.put_back(snapshot, kill=kill), "old metadata is not noticed"
    await story.repair()
    await story.check()


async def a_later_topic(story):
    await stops_and_recovers(story, await before(story, lambda _: story.create("b", own_log=True)))


async def a_later_split(story):
    await stops_and_recovers(story, await before(story, story.split))


async def a_later_quota(story):
    async def add(name):
        async with story.cluster.store() as store:
            await access_of(store).change(lambda rules: with_quota(rules, name, Quota(channels=9)))

    # No member sees the stamp record change, so only the rare listing can tell.
    snapshot = await before(story, add)
    put_back(story.town, snapshot)
    await asyncio.sleep(310)
    assert not story.town.leaders()
    await stops_and_recovers(story, snapshot, kill=False)


async def a_later_broadcast(story):
    channel = await story.client.create_channel("a")
    snapshot = snapshot_of(story.town)
    await story.client.broadcast(["a"], b"1", key="1")
    assert await story.put_back(snapshot)
    await story.repair()
    await story.client.broadcast(["a"], b"2", key="2")
    assert [one.payload async for one in channel.consume(end="tail")] == [b"1", b"2"]


async def an_old_retention(story):
    snapshot = await before(story, story.keep_longer)
    put_back(story.town, snapshot)
    with suppress(wp.Corrupt):
        await story.client.alter_channel("a", retention_bytes=1 << 40)
    await stops_and_recovers(story, snapshot)


async def an_old_retention_without_a_note(story):
    """Only the logs know the retention of a topic that an earlier release has changed."""
    snapshot = await before(story, story.keep_longer)
    assert await story.put_back(snapshot), "old metadata is not noticed"
    noted = [key for key in story.town.bucket.objects if topic_notes.PREFIX in key]
    await story.town.objects.delete(noted)
    await story.repair()
    await story.check()


async def a_lost_protection(story):
    snapshot = await before(story, lambda name: story.client.alter_channel(name, protected=True))
    put_back(story.town, snapshot)
    with suppress(wp.Corrupt):
        await story.client.delete_channel("a")
    await stops_and_recovers(story, snapshot)


async def a_topic_created_again(story):
    snapshot = await before(story, lambda _: story.create("b"))
    put_back(story.town, snapshot)
    with suppress(wp.Corrupt):
        await story.client.create_channel("b")
    await stops_and_recovers(story, snapshot)


async def a_parent_that_frees_space(story):
    snapshot = await before(story, story.split)
    (parent,) = (leader for _, leader in story.town.leaders() if leader.name == "p0")
    put_back(story.town, snapshot)
    family = FamilyNeeds(parent)
    with suppress(wp.Corrupt):
        await family.read()
    assert family.is_needed(token=1, leader_tick=0)


async def a_child_that_looks_unused(story):
    await before(story, story.split)
    (child,) = (leader for _, leader in story.town.leaders() if leader.name == "p5000")
    log, records = child.log, child.context.records
    snapshot = next(one for one in story.moments if keys.manifest(log.name) in one)
    put_back(story.town, snapshot)
    async with story.cluster.store() as store:
        with pytest.raises(wp.Corrupt):
            await delete_unused_log(store.environment, records, log.name, log.log_id)
    await stops_and_recovers(story, snapshot)


async def only_an_old_layout(story):
    await before(story, story.split)
    await story.cluster.kill()
    snapshot = snapshot_of(story.town)
    del snapshot[LAYOUT.path]
    await stops_and_recovers(story, snapshot)


async def a_snapshot_of_the_empty_store(story):
    for change in (story.create, story.split, story.commit, story.transact, story.wait):
        await change("a")
    marker = snapshot_of(story.town)[keys.METADATA_MARKER]
    await stops_and_recovers(story, {marker.key: marker})


async def only_an_old_assignment(story):
    key = PCHANNELS.key("p0").path
    old = (await before(story, story.restart))[key]
    await stops_and_recovers(story, snapshot_of(story.town) | {key: old}, kill=False)


@contextmanager
def stamps_out_of_reach():
    """Imitate mode quorum in an outage of the bucket, where the logs and the metadata still work."""

    def refusing(real):
        def call(store, key, *args, **options):
            if key.startswith(PREFIX):
                raise wp.Unavailable("the bucket is unreachable")
            return real(store, key, *args, **options)

        return call

    with pytest.MonkeyPatch.context() as patch:
        for name in ("list", "create"):
            patch.setattr(SimObjectStore, name, refusing(getattr(SimObjectStore, name)))
        yield


async def a_topic_from_an_outage(story):
    await story.create("a")
    snapshot = snapshot_of(story.town)
    with stamps_out_of_reach():
        await story.create("b")
    await asyncio.sleep(6)
    assert len(stamps_in(story.town.bucket.objects)) >= 2
    await stops_and_recovers(story, snapshot)


async def a_restore_in_an_outage(story):
    channel = await story.client.create_channel("a")
    snapshot = snapshot_of(story.town)
    with stamps_out_of_reach():
        await story.client.broadcast(["a"], b"1", key="1")
        await asyncio.sleep(6)
        put_back(story.town, snapshot)
        for _, leader in story.town.leaders():
            with suppress(wp.Unavailable):
                await leader.context.stamps.check(needs_bucket=False)
                raise AssertionError("old metadata may be changed")
    await asyncio.sleep(6)
    assert not story.town.leaders()
    await story.repair()
    assert [one.payload async for one in channel.consume(end="tail")] == [b"1"]


async def changes_in_an_outage(story):
    snapshot = await before(story, lambda _: story.create("b"))
    with stamps_out_of_reach():
        await asyncio.sleep(40)
        await story.keep_longer("a")
        await story.grow("a")
        await story.delete("b")
    await asyncio.sleep(6)
    await stops_and_recovers(story, snapshot)


async def a_restore_that_memory_cannot_show(story):
    await story.create("a")
    async with story.cluster.store() as store:
        view = stamps.stamps_of(store.environment)
        await view.check()
        snapshot = snapshot_of(story.town)
        await story.keep_longer("a")
        await story.cluster.kill()
        await asyncio.sleep(30)
        put_back(story.town, snapshot)
        with stamps_out_of_reach(), suppress(wp.Unavailable):
            await view.check(needs_bucket=False, may_delete=True)
            raise AssertionError("an old retention may be sent")


def unchecked(function):
    """Return the mutation by which one function skips its check of the stamps."""
    real = stamps.Stamps.check

    def check(self, **options):
        is_skipped = sys._getframe(1).f_code.co_name == function
        return asyncio.sleep(0) if is_skipped else real(self, **options)

    return stamps.Stamps, "check", check


def without_broadcasts(counters, logs):
    return replace(repairing.recovered_counters(counters, logs), next_broadcast=1)


MUTANTS = [
    (a_later_topic, (stamps, "covers", lambda *_: True)),
    (a_later_split, (repairing, "recovered_layout", lambda layout, _: layout)),
    (a_later_quota, (stamps, "LIST_MS", 1e9)),
    (a_later_broadcast, (service, "recovered_counters", without_broadcasts)),
    (an_old_retention, unchecked("_apply")),
    (an_old_retention_without_a_note, (recovering, "_with_retention", lambda topic, _: topic)),
    (a_lost_protection, unchecked("delete")),
    (a_topic_created_again, unchecked("_made")),
    (a_parent_that_frees_space, unchecked("read")),
    (only_an_old_assignment, (stamps.Stamps, "_check_assignment", lambda *_: asyncio.sleep(0))),
    (a_topic_from_an_outage, (stamps.Stamps, "_store_owed", lambda *_: asyncio.sleep(0))),
    (a_restore_in_an_outage, (stamps, "continues", lambda *_: True)),
    (a_restore_that_memory_cannot_show, (stamps, "RESTORE_MS", 1e9)),
    (only_an_old_layout, (owner, "_check_splits", lambda *_: None)),
]


@pytest.mark.parametrize(
    "scenario",
    [
        *dict(MUTANTS),
        a_child_that_looks_unused,
        a_snapshot_of_the_empty_store,
        changes_in_an_outage,
    ],
)
def test_nothing_is_lost(scenario):
    tell(scenario)


@pytest.mark.parametrize(("scenario", "mutation"), MUTANTS)
def test_a_mutant_is_caught(scenario, mutation, monkeypatch):
    monkeypatch.setattr(*mutation)
    with pytest.raises(AssertionError):
        tell(scenario)


def test_a_topic_that_an_earlier_release_has_replaced_gets_a_generated_name():
    async def scenario(story):
        snapshot = await before(story, lambda _: story.create("b", 1))
        vcid, (values,) = (await story.client.open_channel("b")).vcid, story.topics["b"].partitions
        put_back(story.town, snapshot)
        await story.town.objects.delete([k for k in story.town.bucket.objects if PREFIX in k])
        await story.restart()
        await story.create("b", 1)
        await story.cluster.kill()
        await story.repair(accept_loss=True)  # of its settings, whose note is gone
        found = await story.client.open_channel(f"recovered-{vcid}")
        assert [one.payload async for one in found.consume(end="tail")] == list(values.values())
        assert not (await story.repair()).changes
        await story.client.delete_channel(found.name)
        await story.check()

    tell(scenario)


def test_repairs_raise_the_leader_epoch_of_a_recreated_topic_without_multiplying_it():
    async def leader_epoch(story):
        records = story.town.leaders()[0][1].context.records
        topic = (await records.load(VCHANNELS.key("a"))).record
        return topic.epoch + (await records.load(PCHANNELS.key(topic.pchannel))).record.term

    async def scenario(story):
        async def restore(snapshot):
            await story.cluster.kill()
            put_back(story.town, snapshot)
            await story.repair()
            return await leader_epoch(story)

        oldest = await before(story, story.keep_longer)
        first = await restore(oldest)
        await story.delete("a")
        # A new log has a low term, so the topic's record makes up the difference.
        await story.create("a", 1, own_log=True)
        snapshot = snapshot_of(story.town)
        await story.keep_longer("a")
        assert first < await restore(snapshot) < await restore(oldest) < first + 1_000
        await story.check()

    tell(scenario)


def test_a_request_just_after_a_repair_is_not_told_to_repair():
    async def scenario(story):
        await story.create("a")
        async with story.cluster.store() as store:
            view = stamps.stamps_of(store.environment)
            await view.stop_service("a repair has not finished")
            await asyncio.sleep(10)
            await view.resume_service()
            assert list(await story.client.list_channels()) == ["a"]

    tell(scenario)


def test_replaced_checkpoints_alone_stop_the_service():
    async def scenario(cluster):
        channel, snapshots = await cluster.client.create_channel("a"), []
        async with channel.producer() as producer:
            for _ in range(6):
                await producer.send(b"m")
                await asyncio.sleep(5)
                snapshots.append(snapshot_of(cluster.town))
        cluster.kill("n0")
        put_back(cluster.town, snapshots[1])
        with pytest.raises(wp.Corrupt, match=r"later checkpoints.*woodpecker repair"):
            await cluster.grow()
        await repair(cluster)
        await asyncio.sleep(6)
        assert len([one async for one in channel.consume(end="tail")]) == 6

    run_cluster(scenario, members=1, checkpoint_age_ms=2_000)


def test_old_stamps_are_deleted():
    async def scenario(cluster):
        for number in range(2 * stamps.DELETED_TOGETHER + 2):
            await cluster.client.create_channel(f"c{number}")
        return len(stamps_in(cluster.town.bucket.objects))

    assert 0 < run_cluster(scenario, members=1) <= stamps.DELETED_TOGETHER
