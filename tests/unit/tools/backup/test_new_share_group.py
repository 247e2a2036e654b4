"""A restored share group has a queue in every partition [C153]."""

import asyncio

import pytest
from tests.unit.kafka.service_kit import a_store, batch, service_on
from tests.unit.kafka.share_kit import Sharer, configure, progress
from tests.unit.tools.backup.kit import back_up, restored

from woodpecker.streaming.codec.records import COUNTERS, FEATURES
from woodpecker.streaming.core.features import LEVEL
from woodpecker.streaming.core.groups.records import home_of
from woodpecker.streaming.core.records import Counters, Features
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.testing.virtual import on_virtual_time


@pytest.mark.deep
@pytest.mark.usefixtures("no_threads", "logs_in_turn")
@pytest.mark.parametrize(("reset", "expected"), [("latest", (1, 1)), ("earliest", (0, 2))])
@on_virtual_time
async def test_a_group_that_started_during_the_backup_skips_nothing(tmp_path, reset, expected):
    # The group must not be stored in the log that is copied first.
    logs = next(count for count in range(2, 9) if home_of("g", count))

    async def send_to_each(client):
        for partition in range(logs):
            await client.produce("t", batch(b"x"), partition)

    async with a_store() as store:
        records = StreamRecords(store.environment.catalog.store, store.environment.runtime)
        await records.put(FEATURES, Features(level=LEVEL), expect=None)
        await records.put(COUNTERS, Counters(pchannels=logs), expect=None)
        async with service_on(store) as service:
            await service.context.topics.create("t", logs, {})
            client = service.connect()
            await send_to_each(client)
            await configure(client, {"share.auto.offset.reset": reset})
            await back_up(store, tmp_path, Sharer(client).heartbeat)
        async with restored(store, tmp_path) as copy, service_on(copy) as service:
            await asyncio.sleep(5)
            client = service.connect()
            await send_to_each(client)
            await Sharer(client).heartbeat()
            assert await progress(client) == [expected] * logs
