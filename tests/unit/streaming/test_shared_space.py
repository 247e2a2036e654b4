"""Logs that were split read, free, back up and restore what they share."""

import asyncio
from dataclasses import replace
from functools import partial
from unittest.mock import AsyncMock, patch

import pytest
from tests.combinations.stateful.kafka_client import KafkaClient
from tests.unit.streaming.split_kit import GrowingCluster, run_cluster
from tests.unit.tools.backup.kit import back_up
from tests.unit.tools.backup.place_kit import Site, ignore

import woodpecker as wp
from woodpecker.cli.channel.verify import _verify
from woodpecker.log.continuation import create_continuation
from woodpecker.log.formats import keys
from woodpecker.log.rules import space
from woodpecker.log.upkeep import retention
from woodpecker.streaming.codec.records import PCHANNELS
from woodpecker.streaming.coordinator.pchannels import Pchannels
from woodpecker.streaming.core.splits import layout as splits
from woodpecker.streaming.core.splits.needs import Needs
from woodpecker.streaming.metadata.layout import change_layout
from woodpecker.streaming.node.upkeep import reports
from woodpecker.tools import backup
from woodpecker.tools.backup.planning import Plan

pytestmark = pytest.mark.deep

# After both splits, these channels are in the root, in its child and in its grandchild.
NAMES = ("root", "child", "grandchild")
NEVER_ARCHIVED = {"archive_min_age_ms": 10**9}
run = partial(
    run_cluster,
    members=1,
    archive_interval_ms=2_000,
    archive_min_age_ms=0,
    archive_dead_age_ms=2_000,
    checkpoint_age_ms=2_000,
    free_interval_ms=1_000,
    free_patience_ms=0,
    sweep_interval_ms=5_000,
)


def payload(name, number):
    return b"<%s %d>" % (name.encode(), number)


async def send(cluster, number, names=NAMES):
    for name in names:
        channel = await cluster.client.create_channel(name, exist_ok=True)
        async with channel.producer() as producer:
            position = await producer.send(payload(name, number))
    return position


async def read(cluster, name, start="earliest"):
    channel = await cluster.client.open_channel(name)
    return [one.payload async for one in channel.consume(start, end="tail")]


async def split(cluster, pchannel, *names):
    channels = cluster.leaders[pchannel].sequencer.fold.vchannels
    await cluster.split(pchannel, n0=[vcid for vcid, one in channels.items() if one.name in names])


async def three_generations(cluster):
    """Write a message before, between and after two splits. Return the grandchild's positions."""
    positions = [await send(cluster, 0)]
    await asyncio.sleep(5)
    await split(cluster, "p0", "child", "grandchild")
    positions.append(await send(cluster, 1))
    await split(cluster, "p5000", "grandchild")
    return [*positions, await send(cluster, 2)]


async def split_off_one_message(cluster, archived_after_s=5):
    """Give a child the only message of a log, and return its position."""
    position = await send(cluster, 0, ["child"])
    await cluster.client.create_channel("root")
    await asyncio.sleep(archived_after_s)
    await split(cluster, "p0", "child")
    return position


async def assert_whole(cluster, names=NAMES):
    for name in names:
        expected = [payload(name, number) for number in range(3)]
        assert await read(cluster, name) == expected
        assert [row.value for row in await KafkaClient(cluster, name).read(0, 0)] == expected


async def free_space(cluster, seconds=15):
    """Let the leaders work, and then drop trimmed segments, which simulated members do not."""
    await asyncio.sleep(seconds)
    async with cluster.store() as store:
        for name in await store.list_logs():
            await retention.drop_trimmed(store.environment, name)


def copies_of(cluster, text):
    return [key for key, one in cluster.town.bucket.objects.items() if text in one.data]


async def restored(directory, settings):
    cluster = GrowingCluster(1, "restored", settings)
    async with cluster.store() as store:
        await backup.restore(store, directory, lambda *_: None)
    return cluster


def test_a_grandchild_reads_from_every_position_and_time_in_its_ancestors():
    async def scenario(cluster):
        positions = await three_generations(cluster)
        kafka = KafkaClient(cluster, "grandchild")
        for number, position in enumerate(positions):
            rest = [payload("grandchild", later) for later in range(number, 3)]
            assert await read(cluster, "grandchild", position) == rest
            assert await read(cluster, "grandchild", wp.Tick(position.tick)) == rest
            assert [row.value for row in await kafka.read(0, number)] == rest
        leader = cluster.leaders["p5001"]
        (vcid,) = leader.sequencer.fold.vchannels
        for number, position in enumerate(positions):
            assert await leader.index.start_of_offset(vcid, number) == (position.seq, number)

    run(scenario, **NEVER_ARCHIVED)


def test_ancestors_keep_their_logs_for_a_grandchild_and_then_trim_them():
    async def scenario(cluster):
        await three_generations(cluster)
        for name in ("root", "child"):
            await cluster.client.delete_channel(name)
        await free_space(cluster)
        await assert_whole(cluster, ["grandchild"])
        await cluster.client.delete_channel("grandchild")
        await free_space(cluster)
        assert not copies_of(cluster, b"<grandchild")
        lineage = cluster.leaders["p5001"].lineage
        with pytest.raises(wp.OutOfRange) as refused:
            await anext(lineage.read_batches(0))
        assert refused.value.earliest == await lineage.log.earliest()

    run(scenario, **NEVER_ARCHIVED)


def test_a_split_rewrites_no_object_and_the_idle_logs_stop_writing():
    async def scenario(cluster):
        await three_generations(cluster)
        await free_space(cluster)
        (shared,) = copies_of(cluster, payload("grandchild", 0))
        assert [shared] == copies_of(cluster, payload("root", 0))
        stored = dict(cluster.town.bucket.objects)
        await free_space(cluster)
        assert cluster.town.bucket.objects.keys() == stored.keys()
        assert sum("/needs/" in key for key in stored) == 3
        figures = [leader.archive.figures for leader in cluster.leaders.values()]
        size_bytes = sum(len(one.data) for key, one in stored.items() if "/archive/" in key)
        assert sum(one.stored_bytes for one in figures) == size_bytes
        async with cluster.store() as store:
            assert (await _verify(store, "grandchild"))["messages"] == 3

    run(scenario)


@pytest.mark.parametrize("deleted", ["root", "grandchild"])
def test_a_deleted_channel_leaves_an_object_that_other_logs_share(deleted):
    async def scenario(cluster):
        await three_generations(cluster)
        await cluster.client.delete_channel(deleted)
        await free_space(cluster, seconds=30)
        assert not copies_of(cluster, b"<" + deleted.encode())
        await assert_whole(cluster, set(NAMES) - {deleted})

    run(scenario)


def test_a_child_gives_nothing_up_while_a_lost_disk_could_undo_that():
    safe_end = space.safe_end

    def child_is_unsealed(manifest, visible):
        return (
            manifest.trim_point if manifest.name == "stream.p5000" else safe_end(manifest, visible)
        )

    async def scenario(cluster):
        await split_off_one_message(cluster)
        with patch.object(space, "safe_end", child_is_unsealed):
            await cluster.client.delete_channel("child")
            await free_space(cluster)
            assert any("/archive/" in key for key in copies_of(cluster, b"<child"))
        await free_space(cluster)
        assert not copies_of(cluster, b"<child")

    run(scenario)


@pytest.mark.slow
def test_with_default_settings_an_idle_parent_frees_its_childs_messages_within_15_minutes():
    async def scenario(cluster):
        await split_off_one_message(cluster, archived_after_s=200)
        await free_space(cluster, seconds=2_100)
        assert any("/archive/" in key for key in copies_of(cluster, b"<child"))
        await cluster.client.delete_channel("child")
        await free_space(cluster, seconds=900)
        assert not copies_of(cluster, b"<child")

    run_cluster(scenario, members=1, timeout_s=3_600, beat_ms=10_000, session_ttl_ms=30_000)


def test_a_damaged_report_frees_nothing_and_is_written_again():
    async def scenario(cluster):
        await split_off_one_message(cluster)
        await asyncio.sleep(5)
        log = cluster.leaders["p5000"].log
        (report,) = await log.objects.list(reports.PREFIX)
        key = keys.caller_object(log.log_id, report.name)
        cluster.kill("n0")
        await cluster.town.objects.delete([key])
        await cluster.town.objects.create(key, b"damaged")
        await cluster.grow()
        await free_space(cluster)
        assert (await reports.load_report(cluster.leaders["p5000"].log)).objects
        assert await read(cluster, "child") == [payload("child", 0)]

    run(scenario)


@pytest.mark.parametrize("settings", [{}, NEVER_ARCHIVED], ids=["archive", "log"])
def test_a_restore_ignores_reports_that_are_newer_than_the_copied_logs(settings, tmp_path):
    async def scenario(cluster):
        await three_generations(cluster)
        leader = cluster.leaders["p5001"]
        nothing = Needs(seq=10**6, low=leader.lineage.first_seq, objects={})
        cluster.kill("n0")
        async with cluster.store() as store:
            await reports.save_report(await store.open_log(leader.log.name), nothing, "later")
            await back_up(store, tmp_path)
        copy = await restored(tmp_path, cluster.town.plan.settings)
        await copy.grow()
        await assert_whole(copy, ["root", "child"])
        for name in ("root", "child"):
            await copy.client.delete_channel(name)
        await free_space(copy)
        await assert_whole(copy, ["grandchild"])

    run(scenario, **settings)


@pytest.mark.parametrize(("lost", "settings"), [("object", {}), ("seq", NEVER_ARCHIVED)])
def test_a_backup_fails_if_the_parent_lacks_what_its_child_needs(lost, settings, tmp_path):
    async def scenario(cluster):
        position = await split_off_one_message(cluster)
        async with cluster.store() as store:
            parent = await store.open_log("stream.p0")
            await parent.objects.delete(
                *(one.name for one in await parent.objects.list("archive/"))
            )
            await retention.trim(
                store.environment, parent.name, parent.log_id, before=position.seq + 1, force=True
            )
            with pytest.raises(wp.Unavailable, match=f"'stream.p5000' lacks {lost} .* of p0"):
                await back_up(store, tmp_path)

    run(scenario, **settings)


@pytest.mark.usefixtures("without_a_cut")
@pytest.mark.parametrize("step", ["check_splits", "records"])
@pytest.mark.parametrize("target", ["directory", "place"])
def test_a_backup_without_a_cut_starts_again_after_a_split(target, step, tmp_path, monkeypatch):
    plain = getattr(Plan, step)

    async def scenario(cluster):
        async def split_first(plan):
            monkeypatch.setattr(Plan, step, plain)
            await split_anyway(cluster)
            await send(cluster, 1)
            return await plain(plan)

        monkeypatch.setattr(Plan, step, split_first)
        await send(cluster, 0)
        copy, reports = GrowingCluster(1, "restored", cluster.town.plan.settings), {}
        async with cluster.store() as store, copy.store() as new:
            if target == "directory":
                await back_up(store, tmp_path)
                assert len([*(tmp_path / "logs").iterdir()]) == 2
                await backup.restore(new, tmp_path, ignore)
            else:
                place = Site(store.environment.runtime, store, None).place()
                made = await backup.back_up_to(store, place, reports.__setitem__)
                assert (made.logs, made.bytes) == (2, sum(one.bytes for one in reports.values()))
                await backup.prune(place)
                await backup.restore_from(new, place, made, ignore)
        cluster.kill("n0")
        await copy.grow()
        await send(copy, 2)
        await assert_whole(copy)

    run(scenario)


def test_a_backup_has_a_child_that_the_coordinator_has_not_recorded(tmp_path):
    async def scenario(cluster):
        await send(cluster, 0)
        await send(cluster, 1)
        with patch.object(Pchannels, "_create_child", lambda *_: asyncio.Event().wait()):
            splitting = asyncio.create_task(split(cluster, "p0", "child"))
            while not (await cluster.layout()).splits:
                await asyncio.sleep(0.01)
            cluster.kill("n0")
            splitting.cancel()
        assert (await cluster.records.load(PCHANNELS.key("p5000"))).record is None
        async with cluster.store() as store:
            await back_up(store, tmp_path)
        copy = await restored(tmp_path, cluster.town.plan.settings)
        await copy.grow()
        await send(copy, 2)
        await assert_whole(copy)

    run(scenario)


async def split_anyway(cluster):
    # A read-only backup cannot hold the log, and a hold may come just after the leader's check.
    with patch.object(wp.Log, "is_held", AsyncMock(return_value=False)):
        await split(cluster, "p0", "child")


def test_a_split_after_the_cut_is_not_in_the_backup(tmp_path):
    async def scenario(cluster):
        await send(cluster, 0)
        async with cluster.store() as store:
            await back_up(store, tmp_path, partial(split_anyway, cluster))
        copy = await restored(tmp_path, cluster.town.plan.settings)
        assert not (await copy.layout()).splits
        async with copy.store() as store:
            assert await store.list_logs() == ["stream.p0"]

    run(scenario)


def test_a_backup_leaves_out_an_undecided_split(tmp_path):
    async def scenario(cluster):
        await send(cluster, 0)
        begun = await change_layout(cluster.records, lambda old: splits.begun(old, "p0", "t", 1))
        async with cluster.store() as store:
            parent = await store.environment.catalog.read("stream.p0")
            await create_continuation(store.environment, "stream.p5000", parent, 100)
            await back_up(store, tmp_path)
        copy = await restored(tmp_path, cluster.town.plan.settings)
        assert await copy.layout() == replace(begun, attempts=())
        async with copy.store() as store:
            assert await store.list_logs() == ["stream.p0"]

    run(scenario)
