"""A log remembers a bounded number of deleted channels, and still lets none of them return."""

import asyncio
from itertools import permutations

import pytest
from tests.unit.kafka.service_kit import a_service, a_store, service_on
from tests.unit.tools.backup.kit import back_up, restored

from woodpecker.errors import NotFound
from woodpecker.streaming.coordinator.channels import ChannelManager
from woodpecker.streaming.core.batch_meta import Create
from woodpecker.streaming.core.fold import Fold, Vchannel
from woodpecker.streaming.core.tables import channels
from woodpecker.streaming.core.write.orders import Write, judge_create
from woodpecker.streaming.settings import DEFAULTS
from woodpecker.testing.virtual import on_virtual_time
from woodpecker.tools import backup


@pytest.fixture(autouse=True)
def _two_are_remembered(monkeypatch):
    monkeypatch.setattr(channels, "MOST_DELETED", 2)


async def create_and_delete_others(client):
    for _ in range(3):
        await client.create_channel("other")
        await client.delete_channel("other")


@pytest.mark.parametrize(("level", "remembered"), [(4, 3), (5, 2)])
def test_no_order_of_creations_and_deletions_brings_a_channel_back(level, remembered):
    for orders in permutations((kind, vcid) for kind in ("create", "delete") for vcid in (1, 2, 3)):
        fold = Fold(features=level)
        for kind, vcid in (*orders, ("create", 4)):
            if kind == "delete":
                fold.drop_channel(vcid, 0)
            elif isinstance(judge_create(fold, vcid, Create(name="c"), settings=DEFAULTS), Write):
                fold.vchannels[vcid] = Vchannel(name="c", seq=0, tick=0)
            assert not any(map(fold.vchannels.is_retired, fold.vchannels))
        assert (list(fold.vchannels), len(fold.deleted)) == ([4], remembered)


@pytest.mark.parametrize("delayed", ["slow", "slow:1"])
@on_virtual_time
async def test_a_creation_that_comes_too_late_frees_its_name(monkeypatch, delayed):
    append, may_continue = ChannelManager._append, asyncio.Event()

    async def append_late(self, record, kind):
        if record.name == delayed:
            await may_continue.wait()
        await append(self, record, kind)

    monkeypatch.setattr(ChannelManager, "_append", append_late)
    async with a_service() as service:
        client = service.native
        creating = asyncio.create_task(client.create_channel("slow", partitions=2))
        await asyncio.sleep(0.5)
        await create_and_delete_others(client)
        may_continue.set()
        with pytest.raises(NotFound):
            await creating
        assert service.catalog.channels == {}
        await client.create_channel("slow", partitions=2)
        assert await client.list_channels() == ["slow"]


@pytest.mark.usefixtures("logs_in_turn")
@on_virtual_time
async def test_a_restore_notices_a_deletion_that_the_log_has_forgotten(
    tmp_path, monkeypatch, no_threads
):
    copy_log = backup.copying._Copier._copy_pchannel

    async def recreate_and_copy(*arguments):
        await client.delete_channel("old")
        await client.create_channel("old")
        return await copy_log(*arguments)

    monkeypatch.setattr(backup.copying._Copier, "_copy_pchannel", recreate_and_copy)
    async with a_store() as store:
        async with service_on(store) as service:
            client = service.native
            await client.create_channels(["kept", "old"])
            await create_and_delete_others(client)
            await back_up(store, tmp_path)
        async with restored(store, tmp_path) as copy, service_on(copy) as service:
            assert await service.native.list_channels() == ["kept"]
