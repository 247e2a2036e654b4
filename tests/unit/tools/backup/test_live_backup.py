"""A backup of a busy service can be restored, and nobody skips a message afterwards."""

import asyncio
import json
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
from tests.unit.streaming.node.kit import (
    LOG,
    VCID,
    Cluster,
    P,
    a_cluster,
    one_channel,
    one_node,
    produce,
)
from tests.unit.tools.backup.kit import older_index

import woodpecker as wp
from woodpecker.kafka.backend.groups import LedGroupLog
from woodpecker.log.export import export
from woodpecker.log.metadata.node_records import NodeRecords
from woodpecker.log.rules.membership import NodeRecord
from woodpecker.log.storage.memory import MemoryObjectStore
from woodpecker.streaming import requests
from woodpecker.streaming.codec.records import CHECKPOINTS, KAFKA_BROKERS, PCHANNELS
from woodpecker.streaming.core.features import OLDEST_SERVED
from woodpecker.streaming.core.groups.records import Committed
from woodpecker.streaming.core.records import KafkaBroker, KafkaBrokers
from woodpecker.streaming.core.subscriptions.cursors import CursorRecord
from woodpecker.streaming.core.values import Position, Start, StartForm
from woodpecker.streaming.metadata.features import write_level
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.testing.virtual import on_virtual_time
from woodpecker.tools import backup

pytestmark = pytest.mark.usefixtures("no_threads")


@asynccontextmanager
async def busy_service():
    """One node whose log is trimmed and whose checkpoints turn over while ``write_for`` runs.

    It has no archive. ``test_archive_backup.py`` has the tests with one.
    """
    async with one_channel(VCID + 1, 2, checkpoint_age_ms=4_000) as (cluster, member):
        producer = await produce(cluster, member)

        async def write_for(seconds):
            for _ in range(seconds // 2):
                await producer.put(b"x", vcid=VCID + 1)
                await asyncio.sleep(2)

        await write_for(20)
        assert member.leader.earliest > 0
        yield cluster, member, write_for


async def back_up(cluster, directory, *, read_only=False):
    site = cluster.site()
    site.env = replace(site.env, read_only=read_only)
    await site.client.open()
    await backup.back_up(site.client, directory, lambda *_: None)


@asynccontextmanager
async def restored(directory):
    """A node that serves the restored store."""
    cluster = Cluster(seed=1)
    site = cluster.site()
    await site.client.open()
    await backup.restore(site.client, directory, lambda *_: None)
    cluster.admin = StreamRecords(site.store, site.runtime)
    cluster.log = await site.client.open_log(LOG)
    cluster.term = (await cluster.admin.load(PCHANNELS.key(P))).record.term
    await write_level(cluster.admin, OLDEST_SERVED)
    try:
        member = await cluster.node("n1")
        await cluster.assign(member)
        yield cluster, member
    finally:
        await cluster.stop()


def during(monkeypatch, owner, name, *, before=None, after=None):
    """Run something before or after each call of an asynchronous method."""
    plain = getattr(owner, name)

    async def slow(*args, **kwargs):
        if before:
            await before()
        result = await plain(*args, **kwargs)
        if after:
            await after()
        return result

    monkeypatch.setattr(owner, name, slow)


@on_virtual_time
async def test_checkpoints_that_turn_over_during_a_backup_stay_until_it_ends(tmp_path, monkeypatch):
    async with busy_service() as (cluster, member, write_for):
        during(monkeypatch, export._Export, "_write_segments", after=lambda: write_for(20))
        earliest = member.leader.earliest
        await back_up(cluster, tmp_path)
        assert await cluster.log.earliest() == earliest
        await write_for(12)
        assert await cluster.log.earliest() > earliest
        assert len(await cluster.log.objects.list("checkpoints/")) == 2
        assert len(await cluster.log.objects.list("offsets/")) == 1
    async with restored(tmp_path) as (copy, member):
        assert VCID + 1 in member.leader.sequencer.fold.vchannels
        assert not await copy.log.is_held()


@on_virtual_time
async def test_a_backup_that_could_not_be_restored_fails(tmp_path, monkeypatch):
    async with busy_service() as (cluster, _, write_for):
        during(monkeypatch, export._Export, "_write_segments", after=lambda: write_for(20))
        with pytest.raises(wp.Unavailable, match="checkpoint"):
            await back_up(cluster, tmp_path, read_only=True)
    assert not (tmp_path / "backup.json").exists()


@on_virtual_time
async def test_a_read_only_backup_succeeds_if_a_checkpoint_lasts(tmp_path):
    async with busy_service() as (cluster, _, _):
        await back_up(cluster, tmp_path, read_only=True)
    async with restored(tmp_path) as (_, member):
        assert VCID + 1 in member.leader.sequencer.fold.vchannels


@on_virtual_time
async def test_an_older_backup_whose_index_names_no_checkpoint_is_rescued(tmp_path):
    async with busy_service() as (cluster, _, _):
        await back_up(cluster, tmp_path)
    with older_index(tmp_path) as index:
        index["checkpoints"] = {}
    async with restored(tmp_path) as (_, member):
        assert VCID + 1 in member.leader.sequencer.fold.vchannels


@on_virtual_time
async def test_restoring_a_log_without_any_checkpoint_fails(tmp_path):
    async with busy_service() as (cluster, _, _):
        await back_up(cluster, tmp_path)
    await cluster.log.objects.delete(*[one.name for one in await cluster.log.objects.list()])
    await cluster.log.export(str(tmp_path / "logs" / f"{LOG}.wal"))
    with pytest.raises(wp.Corrupt, match=LOG):
        async with restored(tmp_path):
            pass


@on_virtual_time
async def test_the_restored_index_knows_nothing_beyond_the_restored_log(tmp_path, monkeypatch):
    async with busy_service() as (cluster, _, write_for):
        during(monkeypatch, export._Export, "_write_segments", after=lambda: write_for(10))
        await back_up(cluster, tmp_path)
    async with restored(tmp_path) as (copy, _):
        tail = await copy.log.tail()
        ends = [int(one.name.split("-")[1]) for one in await copy.log.objects.list("offsets/")]
        assert ends
        assert max(ends) <= tail


@on_virtual_time
async def test_a_group_is_not_restored_beyond_the_end_of_a_partition(tmp_path):
    async with one_node(checkpoint_age_ms=1_000) as (cluster, member):
        await cluster.create(member, VCID + 1)
        await (await produce(cluster, member)).put(b"a", b"b", b"c")
        # This is what the log of the group says if it is copied after those of its partitions.
        ahead = {
            VCID: Committed(offset=9, metadata="m", leader_epoch=-1),
            VCID + 1: Committed(offset=0, leader_epoch=-1, metadata=""),
        }
        await LedGroupLog(member.leader).commit("billing", ahead)
        await asyncio.sleep(3)
        await back_up(cluster, tmp_path)
    async with restored(tmp_path) as (copy, member):
        expected = (
            (VCID, Committed(offset=3, metadata="m", leader_epoch=-1)),
            (VCID + 1, Committed(offset=0, leader_epoch=-1, metadata="")),
        )
        assert member.leader.sequencer.fold.groups["billing"].offsets == expected
        # No owner may fall back to a checkpoint with the offsets as they were.
        record = (await copy.admin.load(CHECKPOINTS.key(copy.log.log_id))).record
        assert len(record.checkpoints) == 1
        await (await produce(copy, member)).put(b"d", b"e")
        successor = await copy.assign(await copy.node("n2"))
        assert successor.sequencer.fold.groups["billing"].offsets == expected


@pytest.mark.parametrize("is_older_backup", [False, True])
@on_virtual_time
async def test_a_subscription_is_not_restored_beyond_the_end(
    tmp_path, monkeypatch, is_older_backup
):
    async with one_node(level=4) as (cluster, member):
        producer = await produce(cluster, member)
        await producer.put(b"a")
        named = {"pchannel": P, "vcid": VCID, "cursor": "mailer"}
        start = Start(form=StartForm.EARLIEST)
        await cluster.store_cursor("mailer", CursorRecord(done=Position(0)))

        async def consume_more():
            await producer.put(b"b", b"c", b"d")
            done = Position(member.leader.sequencer.acked, low=member.leader.sequencer.acked)
            await cluster.store_cursor("mailer", CursorRecord(done=done))

        during(monkeypatch, export._Export, "_write_segments", after=consume_more)
        if is_older_backup:
            write_cursors = export._Export._write_cursors

            async def read_them_last(self, output, _):
                return await write_cursors(
                    self, output, await export.ordinary_cursors(self._env, self._log_id)
                )

            monkeypatch.setattr(export._Export, "_write_cursors", read_them_last)
        await back_up(cluster, tmp_path)
        end = member.leader.sequencer.acked - 3
    async with restored(tmp_path) as (copy, member):
        state = await member.endpoint.call(requests.OpenCursor(**named, start=start, attach=False))
        assert state.done <= Position(end)
        assert (await copy.log.cursor(f"{VCID}.mailer")).position <= end


@pytest.mark.parametrize("moment", ["before", "after"])
@pytest.mark.parametrize("step", ["ordinary_cursors", "_write_segments"])
@on_virtual_time
async def test_a_subscription_that_migrates_during_a_backup_is_restored(
    tmp_path, monkeypatch, step, moment
):
    async with one_node(level=4) as (cluster, member):
        await (await produce(cluster, member)).put(b"a")
        named = {"pchannel": P, "vcid": VCID, "cursor": "mailer"}
        start = Start(form=StartForm.LATEST)
        stored = CursorRecord(done=member.leader.position, generation=1)
        await cluster.store_cursor("mailer", stored)

        async def migrate():
            await cluster.upgrade(member)
            await asyncio.sleep(100)
            assert await cluster.log.cursors() == []

        during(
            monkeypatch,
            export._Export if step.startswith("_") else export,
            step,
            **{moment: migrate},
        )
        await back_up(cluster, tmp_path)
    async with restored(tmp_path) as (_, member):
        look = requests.OpenCursor(**named, start=start, attach=False)
        found = await member.endpoint.call(look)
        assert (found.done, found.generation) == (stored.done, 1)


@on_virtual_time
async def test_a_restored_store_does_not_know_the_addresses_of_the_original(tmp_path):
    async with one_node() as (cluster, _):
        broker = KafkaBroker(number=1, node="m1", addresses=(("", "127.0.0.1", 1),))
        brokers = KafkaBrokers(cluster="c", brokers=(broker,))
        await cluster.admin.change(KAFKA_BROKERS, lambda _: brokers)
        await back_up(cluster, tmp_path)
    async with restored(tmp_path) as (copy, _):
        found = (await copy.admin.load(KAFKA_BROKERS)).record
        assert found == replace(brokers, brokers=(replace(broker, addresses=()),))


@on_virtual_time
async def test_a_log_is_not_left_out_because_one_of_its_objects_vanished(tmp_path, monkeypatch):
    async with one_node() as (cluster, _):
        await cluster.log.objects.put("note", b"soon gone")
        site = cluster.site()
        await site.client.open()
        store = site.objects("")
        get = store.get

        async def deleted_first(key, *args, **kwargs):
            if key.endswith("note"):
                await cluster.log.objects.delete("note")
            return await get(key, *args, **kwargs)

        monkeypatch.setattr(store, "get", deleted_first)
        await backup.back_up(site.client, tmp_path, lambda *_: None)
    assert json.loads((tmp_path / "backup.json").read_text())["logs"] == [LOG]


@pytest.mark.parametrize(("has_journals", "mode"), [(False, "object"), (True, "quorum")])
@on_virtual_time
async def test_channels_of_mode_quorum_do_not_wait_for_journals_that_are_not_there(
    tmp_path, caplog, has_journals, mode
):
    async with a_cluster() as cluster:
        await cluster.log.alter(mode="quorum")
        await back_up(cluster, tmp_path)
    site = Cluster().site()
    await site.client.open()
    if has_journals:
        journal = NodeRecord(node="n1", boot=1, token="t", incarnation="i", address="127.0.0.1:1")
        await NodeRecords(site.store, site.runtime).put(journal, expect=None)
    await backup.restore(site.client, tmp_path, lambda *_: None)
    assert (await site.env.catalog.read(LOG)).options.mode == mode
    assert ("woodpecker cluster mode quorum" in caplog.text) != has_journals


@on_virtual_time
async def test_a_restore_waits_for_listings_that_lag(tmp_path, monkeypatch):
    async with busy_service() as (cluster, _, _):
        await back_up(cluster, tmp_path)
    plain, first_seen, clock = MemoryObjectStore.list, {}, asyncio.get_running_loop().time

    async def late(self, prefix, *, start_after=""):
        async for page in plain(self, prefix, start_after=start_after):
            yield [one for one in page if first_seen.setdefault(one.key, clock()) + 3 <= clock()]

    monkeypatch.setattr(MemoryObjectStore, "list", late)
    async with restored(tmp_path) as (_, member):
        assert VCID + 1 in member.leader.sequencer.fold.vchannels
