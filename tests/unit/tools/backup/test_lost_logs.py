"""A whole restore replaces what its backup lacks, says so, and leaves no trace of the original."""

import asyncio
from dataclasses import replace

import pytest
from tests.unit.kafka.service_kit import a_store
from tests.unit.streaming.core.test_restoring import SPLIT
from tests.unit.tools.backup.kit import send
from tests.unit.tools.backup.place_kit import ignore, site
from tests.unit.tools.backup.test_corrected_folds import record
from tests.unit.tools.backup.test_parts import ARCHIVED_S, serving
from tests.unit.tools.backup.test_verdicts import flip_in_store

import woodpecker as wp
from woodpecker.streaming.codec import records as codec
from woodpecker.streaming.coordinator.channels import VCID_BLOCK
from woodpecker.streaming.core.backup.expiry import AgeLimits
from woodpecker.streaming.core.features import LEVEL
from woodpecker.streaming.core.records import (
    CoordinatorRecord,
    Counters,
    Features,
    Life,
    PchannelRecord,
)
from woodpecker.streaming.core.splits.layout import LayoutRecord
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.node.upkeep.checkpoints import load_checkpoint
from woodpecker.testing.virtual import on_virtual_time
from woodpecker.tools.backup.index import Backup
from woodpecker.tools.backup.records import encoded
from woodpecker.tools.backup.restoring import Choices, restore_all
from woodpecker.tools.backup.service import restore_service
from woodpecker.tools.backup.sources import open_backup

pytestmark = pytest.mark.usefixtures("no_threads")

# No clock gives a term this high.
HIGH = 10**9


def records_in(store):
    return StreamRecords(store.environment.catalog.store, store.environment.runtime)


def pchannel(name, **fields):
    found = PchannelRecord(name=name, log=f"stream.{name}", log_id="old", **fields)
    return {codec.PCHANNELS.key(name): found}


def channels(*records):
    return {codec.VCHANNELS.key(one.name): one for one in records}


async def restore_records(store, values, tails=None, imported=None):
    values = {key.path: encoded(one) for key, one in values.items()}
    backup = Backup(logs=(), records=values, checkpoints={}, tails=tails or {})
    return await restore_service(store, backup, imported or {}, AgeLimits(0))


@on_virtual_time
async def test_a_lost_log_continues_after_its_end_with_its_own_partitions_empty():
    values = pchannel("p0", term=4) | pchannel("p5000", term=6) | pchannel("p1")
    values |= {codec.LAYOUT: LayoutRecord(splits=(SPLIT,)), codec.FEATURES: Features(level=LEVEL)}
    # The split has given vcid 1 to the child.
    values |= channels(record(1), record(2, retention_age_s=60), record(3, state=Life.DELETED))
    async with a_store() as store:
        problems = await restore_records(store, values, {"stream.p0": 7, "stream.p5000": 30})
        assert [one.where for one in problems[:3]] == ["stream.p0", "stream.p5000", "stream.p1"]
        found, records = {}, records_in(store)
        for name in ("p0", "p5000", "p1"):
            log = await store.open_log(f"stream.{name}")
            assert (await records.load(codec.PCHANNELS.key(name))).record.log_id == log.log_id
            assert (await store.environment.catalog.read(log.name)).options.timestamps == "exact"
            fold = await load_checkpoint(records, log, store.environment.runtime)
            assert (fold.next_seq, fold.features) == (await log.tail(), LEVEL)
            ages = {vcid: one.retention_age_s for vcid, one in fold.vchannels.items()}
            found[name] = fold.next_seq, fold.term, fold.parent, ages
    assert found == {
        "p0": (SPLIT.seq + 1, 4, "", {2: 60}),
        "p5000": (31, 6, "p0", {1: None}),
        "p1": (1, 0, "", {}),
    }


@on_virtual_time
async def test_a_lost_log_gets_the_options_of_a_log_that_is_pinned_like_it():
    values = pchannel("p0") | pchannel("p1", mode="object") | pchannel("p2", mode="object")
    async with a_store() as store:
        imported = {
            name: await store.create_log(name, linger_ms=linger_ms)
            for name, linger_ms in (("stream.p0", 3), ("stream.p2", 7))
        }
        (problem,) = await restore_records(store, values, imported=imported)
        assert (await store.environment.catalog.read(problem.where)).options.linger_ms == 7


@pytest.mark.parametrize(
    ("term", "channel_epoch", "coordinator_epoch"),
    [(HIGH, 0, 0), (HIGH - 900, 900, 0), (1, 0, HIGH)],
)
@on_virtual_time
async def test_terms_epochs_and_vcids_continue_above_all_that_clients_have_seen(
    term, channel_epoch, coordinator_epoch
):
    leader = CoordinatorRecord(epoch=coordinator_epoch, holder="old", address="old:1")
    values = pchannel("p0", term=term) | channels(record(1, epoch=channel_epoch))
    values |= {codec.COORDINATOR: leader, codec.COUNTERS: Counters(next_vcid=2, homes=1)}
    async with a_store() as store:
        await restore_records(store, values)
        log, channel, leader, counters = [
            (await records_in(store).load(key)).record for key in values
        ]
    assert HIGH < log.term == leader.epoch < HIGH + 900
    assert (channel, leader.address) == (record(1), "")
    assert counters == Counters(next_vcid=log.term * VCID_BLOCK, homes=1)


@pytest.mark.deep
@on_virtual_time
async def test_damage_that_an_older_version_has_copied_without_looking_is_found():
    async with serving() as (here, service):
        for name in ("empty", "orders"):
            channel = await service.native.create_channel(name, partitions=4)
        await send(channel.partition(1), range(300))
        await asyncio.sleep(ARCHIVED_S)
        flip_in_store(here, "archive/")
        with pytest.raises(wp.Corrupt):
            await here.back_up()
    source = await open_backup(here.place(), await here.place().find((await here.names())[0]))
    source.index = replace(
        source.index, backup=replace(source.index.backup, lacks=(), is_checked=False)
    )
    async with a_store() as copy:
        with pytest.raises(wp.Corrupt, match="channel 'orders:1' is damaged"):
            await restore_all(copy, source, ignore)


@pytest.mark.parametrize("used", ["log", "record", "restored", "unfinished"])
@on_virtual_time
async def test_a_whole_restore_refuses_a_store_that_has_anything(used):
    async with site() as here, a_store() as copy:
        await here.append("log", 1)
        first, second = [await open_backup(here.place(), await here.back_up()) for _ in range(2)]
        if used == "log":
            await copy.create_log("mine")
        elif used == "record":
            await records_in(copy).put(codec.FEATURES, Features(), expect=None)
        elif used == "restored":
            await restore_all(copy, first, ignore)
        else:
            second.index = replace(second.index, backup=replace(second.index.backup, lacks=("a",)))
            with pytest.raises(wp.Corrupt):
                await restore_all(copy, second, ignore)
        before = await records_in(copy).load(codec.RESTORE), await copy.list_logs()
        with pytest.raises(wp.InvalidRequest, match=r"has logs or channels|has not finished"):
            await restore_all(copy, first, ignore, Choices(accepts_loss=True))
        assert (await records_in(copy).load(codec.RESTORE), await copy.list_logs()) == before
