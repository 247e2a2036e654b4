"""The catalog in memory agrees with the records, across elections and faults of the store."""

import asyncio
import random
from contextlib import suppress
from dataclasses import replace
from types import SimpleNamespace

import pytest
from tests.kit.faulty import Fault, Faults, FaultyMetadata
from tests.seeds import seeds

from woodpecker.errors import OutcomeUnknown, Unavailable
from woodpecker.log.metadata.memory import MemoryMetadata
from woodpecker.streaming.codec.records import (
    CATALOG,
    CATALOG_HEAD,
    COORDINATOR,
    VCHANNELS,
)
from woodpecker.streaming.coordinator.catalog import LIST_AGAIN_MS, ChannelCatalog
from woodpecker.streaming.core.channels import catalog as rules
from woodpecker.streaming.core.cluster.election import elected
from woodpecker.streaming.core.records import Life, VchannelRecord
from woodpecker.streaming.metadata import catalog as snapshot
from woodpecker.streaming.metadata.catalog import existing, listed_channels, stored_channels
from woodpecker.streaming.metadata.catalog_copy import CatalogCopy, as_channel
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time

NAMES = [f"t{number:03}" for number in range(100)]


class Store:
    """A metadata store whose coordinators never notice by themselves that they were replaced."""

    def __init__(self, seed=0):
        self.runtime = VirtualRuntime(seed)
        self.calm = MemoryMetadata(self.runtime)
        self.records = StreamRecords(self.calm, self.runtime)
        self.faults = Faults(self.runtime, seed)
        self.surprises = []

    async def elect(self, *, opens=True):
        stored = await self.records.change(COORDINATOR, lambda old: elected(old, "c", "c:1"))
        context = SimpleNamespace(
            records=StreamRecords(FaultyMetadata(self.calm, self.faults), self.runtime),
            runtime=self.runtime,
            epoch=stored.record.epoch,
            may_decide=lambda: True,
            on_deposed=lambda _: None,
        )
        catalog = ChannelCatalog(context, self.surprises.append)
        self.faults.requests.clear()
        if opens:
            await catalog.open()
        return catalog


async def write(catalog, *names, **fields):
    async def one(name):
        record = VchannelRecord(name=name, vcid=1, pchannel="p0", state=Life.ACTIVE)
        await catalog.change(name, lambda _: replace(record, **fields))

    await asyncio.gather(*map(one, names))


@on_virtual_time
async def test_a_start_reads_neither_each_channel_nor_deleted_ones(monkeypatch):
    monkeypatch.setattr(snapshot, "SAVE_AFTER_CHANGES", 10)
    store = Store()
    store.faults.max_delay_ms = 1
    first = await store.elect()
    await write(first, *NAMES)
    await write(first, *NAMES[50:], state=Life.DELETED)
    await first.maintain()
    assert list((await store.elect()).channels) == NAMES[:50]
    assert not [key for _, key in store.faults.requests if key.startswith(VCHANNELS.prefix)]
    assert len(store.faults.requests) <= 5


@pytest.mark.parametrize("name", ["old", "new"])
@on_virtual_time
async def test_a_delayed_write_of_a_replaced_coordinator_never_lands(name):
    store = Store()
    first = await store.elect()
    await write(first, "old")
    store.faults.script("put", Fault.HELD, key=VCHANNELS.prefix)
    late = asyncio.create_task(write(first, name, state=Life.DELETING))
    await asyncio.sleep(1)
    second = await store.elect()
    store.faults.gate.set()
    with pytest.raises(Unavailable, match="another coordinator"):
        await late
    assert await listed_channels(store.records) == second.channels
    assert [one.name for one in await second.find(["old", "new"])] == ["old"]


@on_virtual_time
async def test_a_replaced_coordinator_does_not_deny_a_new_channel_or_set_a_copy_back():
    store, copy = Store(), CatalogCopy()
    first, second = await store.elect(), await store.elect()
    await write(second, "new")
    await copy.sync(second.sync)
    for question in (first.find(["new"]), first.confirm_all(""), copy.sync(first.sync)):
        with pytest.raises(Unavailable, match="another coordinator"):
            await question
    assert list(copy.channels) == ["new"]


@pytest.mark.parametrize("damage", ["head", "page", "missing page"])
@on_virtual_time
async def test_a_damaged_snapshot_is_rebuilt_from_the_records(damage):
    store = Store()
    await write(first := await store.elect(), *NAMES)
    await first.maintain()
    for one in await store.calm.list(CATALOG_HEAD.path if damage == "head" else f"{CATALOG}0"):
        version = await store.calm.put(one.key, b"nonsense", expect=one.version)
        if damage == "missing page":
            await store.calm.remove(one.key, expect=version)
    second = await store.elect()
    assert ("list", VCHANNELS.prefix) in store.faults.requests
    await second.maintain()
    assert list(second.channels) == list((await store.elect()).channels) == NAMES
    assert ("list", VCHANNELS.prefix) not in store.faults.requests


@on_virtual_time
async def test_large_records_do_not_overflow_a_page():
    store = Store()
    first = await store.elect()
    await write(first, *NAMES, attributes=(("note", "x" * 30_000),))
    assert (await store.elect()).channels == first.channels


@on_virtual_time
async def test_channels_are_found_in_the_store_while_the_catalog_is_slow_to_load():
    store = Store()
    await write(await store.elect(), "t")
    loading = await store.elect(opens=False)
    assert [one.name for one in await loading.find(["t", "none"])] == ["t"]
    assert not await CatalogCopy().sync(loading.sync)
    with pytest.raises(Unavailable, match="still loading"):
        await write(loading, "other")


@on_virtual_time
async def test_late_writes_of_a_coordinator_without_a_snapshot_are_found():
    store = Store()

    async def write_as_below_level_5(name, state=Life.ACTIVE):
        record = VchannelRecord(name=name, vcid=1, pchannel="p0", state=state)
        await store.records.change(VCHANNELS.key(name), lambda _: record)

    await store.elect(opens=False)
    await write_as_below_level_5("deleted")
    second = await store.elect()
    assert list(second.channels) == ["deleted"]
    await write_as_below_level_5("late")
    await write_as_below_level_5("deleted", Life.DELETED)
    await store.runtime.sleep_ms(LIST_AGAIN_MS)
    await second.maintain()
    assert list(second.channels) == ["late"]
    assert sorted(record.name for record in store.surprises) == ["deleted", "late"]
    assert list((await store.elect()).channels) == ["late"]
    assert ("list", VCHANNELS.prefix) not in store.faults.requests


@pytest.mark.parametrize("seed", seeds(12, fast=3))
@on_virtual_time
async def test_memory_snapshot_and_copy_agree_with_the_records_after_faults(seed, monkeypatch):
    monkeypatch.setattr(snapshot, "SAVE_AFTER_CHANGES", 3)
    monkeypatch.setattr(snapshot, "PAGE_CHANNELS", 4)
    monkeypatch.setattr(rules, "SPARE_CHANGES", -10)
    store, chance, copy = Store(seed), random.Random(seed), CatalogCopy()
    terms = [await store.elect()]
    store.faults.rate, store.faults.max_delay_ms = 0.15, 60

    async def keep_writing():
        for vcid in range(20):
            catalog, state = chance.choice(terms[-2:]), chance.choice([Life.ACTIVE, *Life])
            with suppress(Unavailable, OutcomeUnknown, TimeoutError):
                async with asyncio.timeout(chance.choice([0.1, 0.3, 1])):
                    await write(catalog, chance.choice(NAMES[:24]), vcid=vcid, state=state)
                    await copy.sync(catalog.sync)
                    await catalog.maintain()

    writers = asyncio.gather(*(keep_writing() for _ in range(5)))
    for _ in range(2):
        await asyncio.sleep(chance.uniform(0.5, 2))
        terms.append(await store.elect())
    await writers
    store.faults.calm()
    await terms[-1].maintain()
    await asyncio.sleep(5)
    stored = await listed_channels(store.records)
    assert terms[-1].channels == stored
    saved = await stored_channels(store.records)
    assert saved is None or existing(saved.values()) == stored
    await copy.sync(terms[-1].sync)
    active = [one for one in stored.values() if one.state is Life.ACTIVE]
    assert copy.channels == {one.name: as_channel(one) for one in active}
    assert (await store.elect()).channels == stored
