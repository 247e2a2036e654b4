"""A backup and a restore take far fewer round trips to a bucket than there are channels."""

import asyncio

import pytest
from tests.unit.kafka.service_kit import a_store, service_on

from woodpecker.bench.distant.distance import Distance
from woodpecker.bench.distant.model import ModelBucket, run_model
from woodpecker.errors import Corrupt
from woodpecker.streaming import Standalone
from woodpecker.streaming.codec.records import CATALOG_HEAD, VCHANNELS
from woodpecker.testing.virtual import on_virtual_time
from woodpecker.tools.backup import back_up, restore

TRIP_S = 0.025
NAMES = [f"c{number:03}" for number in range(600)]


@pytest.mark.deep
def test_the_records_of_channels_are_copied_together(tmp_path, no_threads):
    async def work(bucket):
        now = asyncio.get_running_loop().time
        async with bucket.connect(background=False) as store:
            async with Standalone(store) as service, service.connect() as client:
                await client.create_channels(NAMES)
            begin = now()
            await back_up(store, tmp_path, lambda *_: None)
        async with ModelBucket(bucket.distance).connect(background=False) as copy:
            await restore(copy, tmp_path, lambda *_: None)
            assert (now() - begin) / TRIP_S < len(NAMES) / 2
            async with Standalone(copy) as service, service.connect() as client:
                assert await client.list_channels() == NAMES

    run_model(work, Distance(put_ms=1000 * TRIP_S, get_ms=1000 * TRIP_S))


@pytest.mark.deep
def test_deleted_channels_cost_a_backup_no_requests(tmp_path, no_threads, monkeypatch):
    monkeypatch.setattr("woodpecker.tools.backup.records.LISTED_AT_ONCE", 10)
    monkeypatch.setattr("woodpecker.streaming.metadata.catalog.SAVE_AFTER_CHANGES", 8)

    async def work(bucket):
        async with bucket.connect(background=False) as store:
            async with Standalone(store) as service, service.connect() as client:
                await client.create_channels(NAMES[:200])
                await asyncio.gather(*map(client.delete_channel, NAMES[1:200]))
                await asyncio.sleep(5)
            await store.run_background()
            before = bucket.traffic()
            await back_up(store, tmp_path, lambda *_: None)
            assert (bucket.traffic() - before).requests.total() < 100
        async with ModelBucket(bucket.distance).connect(background=False) as copy:
            await restore(copy, tmp_path, lambda *_: None)
            async with Standalone(copy) as service, service.connect() as client:
                await client.create_channel(NAMES[1])
                assert await client.list_channels() == NAMES[:2]

    run_model(work)


@pytest.mark.deep
@pytest.mark.parametrize("others", [[], [CATALOG_HEAD.path]])
@on_virtual_time
async def test_a_channel_with_a_damaged_record_is_not_silently_left_out(
    tmp_path, no_threads, others
):
    async with a_store() as store:
        metadata = store.environment.catalog.store
        async with service_on(store) as service:
            await service.native.create_channel("damaged")
        for path in (VCHANNELS.key("damaged").path, *others):
            await metadata.put(path, b"{", expect=(await metadata.get(path)).version)
        async with service_on(store) as service:
            await service.native.create_channels(NAMES[:70])
            await asyncio.sleep(70)
        with pytest.raises(Corrupt, match="vc/damaged"):
            await back_up(store, tmp_path, lambda *_: None)
