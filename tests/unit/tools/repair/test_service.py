"""The records that a repair leaves to the streaming service, and the logs that it passes over."""

from contextlib import asynccontextmanager
from dataclasses import replace
from types import SimpleNamespace

import pytest
from tests.unit.streaming.replicas.test_applying import parked, resume
from tests.unit.tools.backup.kit import Address, read, send
from tests.unit.tools.backup.test_parts import bring_back, serving
from tests.unit.tools.repair.kit import Store, a_store
from tests.unit.tools.repair.test_layout import split

import woodpecker as wp
from woodpecker.app.dialing import access_of
from woodpecker.log.continuation import create_continuation
from woodpecker.log.handle import Log
from woodpecker.streaming.codec import records as codec
from woodpecker.streaming.coordinator.channels import VCID_BLOCK
from woodpecker.streaming.core.backup.adoption import Stage
from woodpecker.streaming.core.backup.history import LEAST_TERM_JUMP
from woodpecker.streaming.core.cluster.election import NOBODY
from woodpecker.streaming.core.features import LEVEL
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.records import (
    Assignment,
    CatalogHead,
    CheckpointsRecord,
    CoordinatorRecord,
    Counters,
    Features,
    Life,
    PchannelRecord,
)
from woodpecker.streaming.core.splits.layout import LayoutRecord
from woodpecker.streaming.metadata.layout import change_layout
from woodpecker.streaming.metadata.stamps import stamps_of
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.node.upkeep import checkpoints
from woodpecker.testing.virtual import on_virtual_time
from woodpecker.tools.repair import service
from woodpecker.tools.repair.service_survey import survey_service

pytestmark = pytest.mark.deep

# The clock alone leads to a much lower term.
HIGH_TERM = 10**9


class Service(Store):
    def __init__(self, client):
        super().__init__(client)
        self.stream = StreamRecords(self.records, self.env.runtime)

    @asynccontextmanager
    async def running(self):
        address = Address(self.client)
        async with address.serving(self.client), address.connect() as native:
            yield native

    async def messages(self):
        async with self.running() as native:
            names = await native.list_channels()
            return {name: await read(await native.open_channel(name)) for name in names}

    async def record(self, key):
        return (await self.stream.load(key)).record

    async def all(self, table):
        return {name: one.record for name, one in (await self.stream.all(table)).items()}

    async def change(self, key, **fields):
        await self.stream.change(key, lambda found: replace(found, **fields))

    async def stop(self):
        """Do what a member does when it notices old metadata."""
        await stamps_of(self.env).stop_service("the metadata is old")

    async def is_stopped(self):
        return bool(await stamps_of(self.env).find_problem())

    async def log_of(self, channel):
        pchannel = (await self.record(codec.VCHANNELS.key(channel))).pchannel
        return await self.client.open_log(f"stream.{pchannel}")


@asynccontextmanager
async def a_service():
    """Channel a is on a shared log, b on one that is pinned to a mode, and c has been deleted."""
    async with a_store() as store:
        site = Service(store.client)
        async with site.running() as native:
            await send(await native.create_channel("a", retention_age_s=10**6), [1, 2])
            await send(await native.create_channel("b", mode="object"), [3])
            await native.create_channel("c")
            site.with_c = await site.snapshot()
            await native.delete_channel("c")
        yield site


MESSAGES = {"a": [1, 2], "b": [3]}


@pytest.mark.parametrize(
    "source", ["a log", "an idle log's record", "the coordinator", "a topic", "a tombstone"]
)
@on_virtual_time
async def test_the_new_term_is_above_every_term_and_epoch_that_was_given_out(source):
    async with a_service() as site:
        p0 = codec.PCHANNELS.key("p0")
        term = (await site.record(p0)).term
        if source == "a log":
            await site.change(p0, term=HIGH_TERM - 1)
            await site.messages()
            await site.change(p0, term=term)
        elif source == "an idle log's record":
            log = await site.client.create_log("stream.p9", timestamps="exact")
            idle = PchannelRecord(name="p9", log=log.name, log_id=log.log_id, term=HIGH_TERM)
            await site.stream.put(codec.PCHANNELS.key("p9"), idle, expect=None)
        elif source == "the coordinator":
            await site.change(codec.COORDINATOR, epoch=HIGH_TERM)
        elif source == "a topic":
            await site.change(codec.VCHANNELS.key("a"), epoch=HIGH_TERM - term, pchannel="p0")
        else:
            gone = replace(await site.record(codec.VCHANNELS.key("a")), name="gone", vcid=99)
            gone = replace(gone, state=Life.DELETED, pchannel="p77", epoch=HIGH_TERM)
            await site.stream.put(codec.VCHANNELS.key("gone"), gone, expect=None)
        before = await site.all(codec.PCHANNELS)
        await site.stop()
        await site.repair()
        new = HIGH_TERM + LEAST_TERM_JUMP
        free = {"state": Assignment.UNASSIGNED, "owner": None, "former": ()}
        assert await site.all(codec.PCHANNELS) == {
            name: replace(one, term=new, epoch=new, **free) for name, one in before.items()
        }
        nobody = CoordinatorRecord(epoch=new, holder=NOBODY, address="")
        assert await site.record(codec.COORDINATOR) == nobody
        assert await site.record(codec.CATALOG_HEAD) == CatalogHead(epoch=new)
        assert (await site.record(codec.COUNTERS)).next_vcid == new * VCID_BLOCK
        assert {one.epoch for one in (await site.all(codec.VCHANNELS)).values()} == {0}
        assert await site.messages() == MESSAGES


@on_virtual_time
async def test_lost_records_return_as_the_logs_show_them():
    async def essence():
        logs, channels = await site.all(codec.PCHANNELS), await site.all(codec.VCHANNELS)
        return (
            {name: (one.log, one.log_id, one.mode) for name, one in logs.items()},
            {
                name: (one.vcid, one.pchannel, one.retention_age_s)
                for name, one in channels.items()
                if one.state is Life.ACTIVE
            },
            await site.record(codec.FEATURES),
            (await site.record(codec.COUNTERS)).pchannels,
        )

    async with a_service() as site:
        lost = await essence()
        await site.put_back()
        told = str((await site.repair()).changes)
        assert await essence() == lost
        assert all(f"{name} is recovered" in told for name in ("'a'", "'b'", *lost[0]))
        assert await site.messages() == MESSAGES


@pytest.mark.parametrize("level", [4, 5])
@on_virtual_time
async def test_an_older_service_keeps_its_feature_level_and_gets_no_newer_records(level):
    async with a_store() as store:
        site = Service(store.client)
        await site.stream.put(codec.FEATURES, Features(level=level), expect=None)
        await site.stream.put(codec.COUNTERS, Counters(homes=3, next_vcid=2**60), expect=None)
        await site.stop()
        await site.repair()
        assert await site.record(codec.FEATURES) == Features(level=level)
        assert await site.record(codec.COUNTERS) == Counters(homes=3, next_vcid=2**60)
        assert (await site.record(codec.CATALOG_HEAD) is not None) == (level == 5)


@on_virtual_time
async def test_a_deleted_topic_stays_deleted_even_if_no_stamp_shows_that_its_record_is_old():
    async with a_service() as site:
        path = codec.VCHANNELS.key("c").path
        old = [one for one in site.with_c if one.key == path]
        await site.put_back([one for one in await site.snapshot() if one.key != path] + old)
        assert "topic 'c' has been deleted" in (await site.repair()).changes[0]
        assert await site.messages() == MESSAGES


@on_virtual_time
async def test_logins_are_demanded_again_even_if_only_the_rules_are_lost():
    async with a_service() as site:
        await access_of(site.client).add_key("ann", with_key=False)
        await site.put_back([one for one in await site.snapshot() if one.key != codec.ACCESS.path])
        assert "demands logins" in (await site.plan()).changes[0]
        assert [one.kind for one in (await site.repair()).holds] == ["logins"]
        assert not (await site.record(codec.ACCESS)).is_open


@on_virtual_time
async def test_the_service_stays_stopped_while_one_of_its_logs_cannot_be_repaired():
    async with a_service() as site:
        log = await site.log_of("b")
        await site.client.run_background()
        await site.put_back()
        await site.flip(f"{log.log_id}/sealed/{0:012}")
        assert (await site.plan()).changes[-1] == service.STAYS_STOPPED
        assert (await site.try_repair()).problems
        assert await site.is_stopped()
        assert not await site.all(codec.VCHANNELS)


@on_virtual_time
async def test_logs_that_are_not_the_services_or_were_never_used_are_passed_over():
    async with a_service() as site:
        await site.write("stream.p7", "of a user")
        await site.write("stream.pages", "of a user", timestamps="exact")
        await site.write("recovered-" + "0" * 32, "of a user")
        # Interrupted splits have left one child before its first checkpoint, and one after it.
        parent, logs = await site.manifest("stream.p0"), await site.all(codec.PCHANNELS)
        await create_continuation(site.env, "stream.p5000", parent, 9)
        child = await create_continuation(site.env, "stream.p5001", parent, 9)
        fold, name = (
            Fold(next_seq=9, parent="p0", features=LEVEL, counted_from=0),
            checkpoints.name_of(9, "0" * 32),
        )
        await checkpoints.put_checkpoint(child, site.env.runtime, fold, name)
        healthy = await site.plan()
        assert not healthy.changes + healthy.problems
        await site.stop()
        await site.repair()
        assert (await site.all(codec.PCHANNELS)).keys() == logs.keys()
        assert await site.record(codec.CHECKPOINTS.key(child.log_id)) is None
        assert await site.messages() == MESSAGES


@on_virtual_time
async def test_the_newest_intact_checkpoints_within_the_log_replace_those_that_are_gone():
    async with a_service() as site:
        log, runtime = await site.log_of("a"), site.env.runtime
        key, tail = codec.CHECKPOINTS.key(log.log_id), await log.tail()
        await log.objects.delete(*[one.name for one in await log.objects.list(checkpoints.PREFIX)])
        fold, refs = Fold(), []
        for seq in (*range(tail - 3, tail + 1), tail + 1):
            await checkpoints.fold_rest(log, fold, min(seq, tail), checkpoints.ReplayProgress())
            name = checkpoints.name_of(seq, runtime.token())
            written = replace(fold, next_seq=seq)
            refs.append(await checkpoints.put_checkpoint(log, runtime, written, name))
        await site.flip(refs[3].object)
        gone = replace(refs[0], object=checkpoints.name_of(0, "0" * 32))
        old = CheckpointsRecord(checkpoints=(gone,), has_archive=True)
        await site.stream.change(key, lambda _: old)
        await site.repair()
        assert await site.record(key) == replace(
            old, checkpoints=(refs[2], refs[1]), reserve=(refs[0],)
        )
        assert await site.messages() == MESSAGES


@on_virtual_time
async def test_a_log_that_cannot_be_folded_keeps_the_service_stopped_until_its_loss_is_accepted():
    async with a_service() as site:
        log, channels = await site.log_of("b"), await site.all(codec.VCHANNELS)
        claim = (await site.manifest(log.name)).claim
        async with log.open_writer(claim=(claim.number, claim.holder)) as writer:
            await writer.append(b"not a batch", timestamp_us=site.env.runtime.now_us() + 10**6)
        assert "cannot be recovered" in (await site.try_repair()).problems[0]
        assert not await site.is_stopped()
        await site.stop()
        assert "--accept-loss" in (await site.try_repair()).problems[-1]
        assert await site.is_stopped()
        assert "cannot be recovered" in (await site.try_repair(accept_loss=True)).problems[0]
        assert not await site.is_stopped()
        assert (await site.all(codec.VCHANNELS))["b"] == channels["b"]


@on_virtual_time
async def test_an_outage_of_the_bucket_is_not_blamed_on_lost_journals(monkeypatch):
    async def refuse(*_):
        raise wp.Unavailable("the bucket is down")

    async with a_service() as site:
        monkeypatch.setattr(Log, "earliest", refuse)
        with pytest.raises(wp.Unavailable, match=r"^the bucket is down$"):
            await site.plan()


@on_virtual_time
async def test_a_split_during_the_repair_is_not_overwritten(monkeypatch):
    newer = LayoutRecord(splits=(split("p0", "p5001"),), next_child=5002)

    async def survey_and_split(env):
        survey = await survey_service(env)
        await change_layout(site.stream, lambda _: newer)
        return survey

    async with a_service() as site:
        child = await create_continuation(
            site.env, "stream.p5000", await site.manifest("stream.p0"), 9
        )
        fold = Fold(next_seq=9, parent="p0", features=LEVEL, counted_from=0)
        await checkpoints.put_first_checkpoint(site.stream, child, site.env.runtime, fold, "0" * 32)
        await site.stop()
        monkeypatch.setattr(service, "survey_service", survey_and_split)
        with pytest.raises(wp.Conflict, match="during the repair"):
            await service.repair_service(site.env)
        assert await site.record(codec.LAYOUT) == newer
        assert await site.is_stopped()


@pytest.mark.parametrize("stage", [None, Stage.WRITING])
@on_virtual_time
async def test_the_log_of_a_restored_channel_is_kept_from_the_next_restore(stage):
    async with serving() as (here, running):
        site = Service(here.store)
        await send(await running.native.create_channel("a"), [1, 2])
        await here.back_up()
        await bring_back(here, running, "a=copy")
        ((name, before),) = (await site.all(codec.RESTORED_LOGS)).items()
        key = codec.RESTORED_LOGS.key(name)
        if stage:
            await site.change(key, stage=stage)
        else:
            await site.stream.remove(key, expect=(await site.stream.load(key)).version)
        await site.stop()
        await site.try_repair()
        ((same, after),) = (await site.all(codec.RESTORED_LOGS)).items()
        assert (same, after.log_id, after.stage) == (name, before.log_id, Stage.ADOPTED)
        assert not stage or after == before


@on_virtual_time
async def test_a_barrier_that_old_metadata_takes_for_unfinished_holds_no_later_one_back():
    async with a_store() as plain:
        store = Service(plain.client)
        async with store.running() as native:
            rows = await native.create_channel("rows", partitions=2)
            async with parked(db := SimpleNamespace(client=native, rows=rows), 1):
                old = await store.snapshot()
            await resume(db)
            for payload in (b"Y", b"Z"):
                await native.broadcast(["rows"], payload, barrier=True)
        await store.put_back(old)
        await store.repair()
        async with store.running() as native:
            await native.broadcast(["rows"], b"new", barrier=True)
            await native.broadcast(["rows"], b"X", key="schema", barrier=True)
            rows, seen = await native.open_channel("rows"), []
            async with rows.replica(seen.extend):
                assert [message.payload for message in seen] == [b"X", b"Y", b"Z", b"new"]
