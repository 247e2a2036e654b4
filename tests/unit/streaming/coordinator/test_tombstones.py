"""A deleted channel leaves nothing, and nothing late brings it back or harms its successor."""

import asyncio
from dataclasses import replace

import pytest
from tests.kit.faulty import Fault
from tests.unit.streaming.coordinator.test_channels import failing, record_of, running

from woodpecker.log.metadata.base import ANY_VERSION
from woodpecker.log.metadata.memory import MemoryMetadata
from woodpecker.streaming.codec.records import CATALOG_HEAD, FEATURES, VCHANNELS
from woodpecker.streaming.coordinator import sweeping
from woodpecker.streaming.core.channels import tombstones
from woodpecker.streaming.core.channels.catalog import with_intent
from woodpecker.streaming.core.channels.leader_epochs import epochs_of
from woodpecker.streaming.core.records import Features, Life, VchannelRecord
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.requests import (
    AppendControl,
    CreateChannel,
    DeleteChannel,
    ListChannels,
    Locate,
)
from woodpecker.testing.virtual import on_virtual_time

KEEP_S, SWEEP_S = 120, 10
TITLE = (("title", "my biopsy"),)


@pytest.fixture(autouse=True)
def _short_times(monkeypatch):
    monkeypatch.setattr(sweeping, "SWEEP_MS", SWEEP_S * 1000)
    for module in (sweeping, tombstones):
        monkeypatch.setattr(module, "KEEP_MS", KEEP_S * 1000)


@pytest.fixture
def like_a_bucket(monkeypatch):
    async def remove(self, key, *, expect):
        if expect == ANY_VERSION and (found := await self.get(key)):
            await conditional(self, key, expect=found.version)
        return expect == ANY_VERSION

    conditional = MemoryMetadata.remove
    monkeypatch.setattr(MemoryMetadata, "remove", remove)


async def having(world, text):
    """Return the keys of all records and objects that have this text."""
    found = {one.key: one.value for one in await world.calm.list("", limit=10_000)}
    async for page in world.objects.list(""):
        found |= {info.key: bytes((await world.objects.get(info.key))[0]) for info in page}
    return [key for key, value in found.items() if text in key or text.encode() in value]


async def create(world, name="secret", **options):
    request = CreateChannel(name=name, request=world.runtime.token(), attributes=TITLE, **options)
    return await world.ask(request)


async def delete(world, name="secret"):
    await world.ask(DeleteChannel(name=name, request=world.runtime.token()))


async def forgotten(world):
    """Return the record of a channel that was then deleted, and whose tombstone is gone."""
    await create(world)
    record = await record_of(world, "secret")
    await delete(world)
    await world.sleep(KEEP_S + 3 * SWEEP_S)
    assert not await having(world, "secret")
    return record


async def replace_coordinator(world):
    await world.kill_coordinator("c1")
    second = await world.coordinator("c2")
    await world.until(lambda: second.is_leader)
    await world.until(world.all_assigned)
    await world.sleep(1)


@pytest.mark.parametrize("store", ["conditional", "bucket"])
@pytest.mark.parametrize("fails_over", [False, True])
@on_virtual_time
async def test_attributes_go_at_once_and_the_name_later(request, store, fails_over):
    if store == "bucket":
        request.getfixturevalue("like_a_bucket")
    world = await running()
    await create(world, partitions=3)
    # These put the channel into both slots of a page.
    for turn in "ab":
        names = [f"{turn}{number}" for number in range(70)]
        await asyncio.gather(*(world.ask(CreateChannel(name=one, request=one)) for one in names))
        await world.sleep(3)
    assert len(await having(world, "biopsy")) == 4
    await delete(world)
    assert (await record_of(world, "secret")).attributes == ()
    if fails_over:
        await replace_coordinator(world)
    await world.sleep(2 * SWEEP_S)
    assert not await having(world, "biopsy")
    await delete(world)
    await world.sleep(KEEP_S + SWEEP_S)
    assert not await having(world, "secret")
    assert len((await world.ask(ListChannels())).channels) == 140
    world.faults.requests.clear()
    await world.sleep(3 * SWEEP_S)
    assert not [key for _, key in world.faults.requests if "/vc/" in key or "channels" in key]
    await world.stop()


@on_virtual_time
async def test_the_tombstones_of_older_versions_go_from_level_12_on(monkeypatch):
    monkeypatch.setattr(sweeping, "MOST_WAITING", 4)
    monkeypatch.setattr(sweeping, "LISTED_TOGETHER", 3)
    world = await running()
    await world.kill_coordinator("c1")
    await world.records.change(FEATURES, lambda _: Features(level=11))
    await world.records.change(CATALOG_HEAD, lambda head: replace(head, is_swept=False))
    for n in range(1, 10):
        old = VchannelRecord(
            name=f"secret{n}", vcid=n, pchannel="p0", state=Life.DELETED, attributes=TITLE
        )
        await world.records.put(VCHANNELS.key(old.name), old, expect=None)
    await world.coordinator("c2")
    await world.sleep(2 * KEEP_S)
    assert len(await having(world, "secret")) == 9
    await world.records.change(FEATURES, lambda _: Features(level=12))
    await world.sleep(KEEP_S - SWEEP_S)
    assert not await having(world, "biopsy") and len(await having(world, "secret")) == 9
    await world.sleep(4 * KEEP_S)
    assert not await having(world, "secret")
    await world.stop()


@on_virtual_time
async def test_leader_epochs_keep_rising_without_the_tombstone():
    world = await running()
    old = await forgotten(world)
    term = (await world.pchannels())[old.pchannel].term
    await replace_coordinator(world)
    assert (await create(world)).first_epoch > epochs_of(old).of(term)
    await world.stop()


@on_virtual_time
async def test_a_name_that_is_deleted_again_keeps_its_tombstone_for_the_whole_time():
    world = await running()
    await create(world)
    await delete(world)
    await world.sleep(KEEP_S - SWEEP_S)
    creation = CreateChannel(name="secret", request="again")
    await world.ask(creation)
    await delete(world)
    await world.sleep(KEEP_S - SWEEP_S)
    with pytest.raises(Refused, match="deleted since"):
        await world.ask(creation)
    await world.stop()


@pytest.mark.parametrize("state", [Life.CREATING, Life.ACTIVE])
@on_virtual_time
async def test_the_late_write_of_a_paused_coordinator_revives_nothing(state):
    world = await running()
    old = await forgotten(world)

    def as_a_real_log(request):
        if isinstance(request, AppendControl) and request.kind == "vc-create":
            raise Refused(Refusal(kind=ErrorCode.GONE, message="it was deleted"))

    world.nodes["n1"].before = as_a_real_log if state is Life.ACTIVE else lambda _: None
    await world.records.put(VCHANNELS.key("secret"), replace(old, state=state), expect=None)
    await world.coordinators["c1"].leadership.channels.catalog.load("secret")
    for _ in range(2):
        assert (await world.ask(Locate(names=["secret"]))).channels == []
        await world.sleep(5)
    assert (await record_of(world, "secret")).state is Life.DELETED
    await world.stop()


@pytest.mark.parametrize("fails_over", [False, True])
@on_virtual_time
async def test_a_removal_with_an_unknown_outcome_meets_no_successor(like_a_bucket, fails_over):
    world = await running()
    await forgotten(world)
    await create(world)
    await delete(world)
    world.faults.script("remove", Fault.HELD if fails_over else Fault.DROPPED, key="vc/secret")
    await world.sleep(KEEP_S + 2 * SWEEP_S)
    if fails_over:
        await replace_coordinator(world)
    with pytest.raises(Refused, match=r"may still be being removed.* 15 min"):
        await create(world)
    await create(world, "other")
    await world.sleep(tombstones.DOUBT_MS / 1000 + SWEEP_S)
    await create(world)
    assert not (await world.records.load(CATALOG_HEAD)).record.removing
    await world.stop()


@pytest.mark.parametrize("fails_over", [False, True])
@on_virtual_time
async def test_a_successor_survives_a_removal_that_comes_later_still(like_a_bucket, fails_over):
    world = await running()
    await forgotten(world)
    made = await create(world)
    await world.coordinators["c1"].leadership.channels.catalog.purge()
    await world.calm.remove(VCHANNELS.key("secret").path, expect=ANY_VERSION)
    if fails_over:
        await replace_coordinator(world)
    assert await create(world, exist_ok=True) == made
    assert (await record_of(world, "secret")).attributes == TITLE
    await world.stop()


@on_virtual_time
async def test_an_intent_is_finished_by_the_next_coordinator_and_voided_by_a_deletion():
    world = await running()
    world.nodes["n1"].before = failing("vc-create")
    creating = asyncio.ensure_future(create(world))
    await world.sleep(1)
    (intent,) = (await world.records.load(CATALOG_HEAD)).record.intents
    creating.cancel()
    await world.kill_coordinator("c1")
    world.nodes["n1"].before = lambda _: None
    await world.coordinator("c2")
    await world.sleep(40)
    assert await record_of(world, "secret") == replace(intent, state=Life.ACTIVE)
    await delete(world)
    tombstone = await record_of(world, "secret")
    assert with_intent(tombstone, intent) is tombstone
    await world.stop()


def test_no_clock_keeps_a_tombstone_longer():
    record = VchannelRecord(name="a", vcid=1, pchannel="p0", state=Life.ACTIVE)
    keep_ms = KEEP_S * 1000
    left = [
        tombstones.time_left_ms(tombstones.tombstone_of(record, deleted_ms), 10**9)
        for deleted_ms in (0, 1, 10**9 - 5, 10**12)
    ]
    assert left == [keep_ms, 0, keep_ms - 5, keep_ms]
