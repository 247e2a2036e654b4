"""A short ``max.compaction.lag.ms`` does not wait for the archive's usual rounds."""

import asyncio

import pytest
from tests.unit.kafka.service_kit import a_service, a_store, batch, service_on

from woodpecker.streaming.core.archive import timing
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.node.archive.rounds import Round
from woodpecker.streaming.settings import DEFAULTS
from woodpecker.testing.virtual import on_virtual_time

LAG = "max.compaction.lag.ms"
WORK_S = 5  # for the round and the compaction, once they are due


def compacted(lag_ms):
    return {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "1", LAG: str(lag_ms)}


async def payloads(service):
    channel = await service.native.open_channel("t")
    return [one.payload async for one in channel.consume("earliest", end="tail")]


@pytest.fixture
def rounds(monkeypatch):
    recorded, record = [], Round.record
    monkeypatch.setattr(Round, "record", lambda self: recorded.append(1) or record(self))
    return recorded


@pytest.mark.deep
@pytest.mark.parametrize(("lag_ms", "due_s"), [(100, 10), (10_000, 10), (25_000, 30)])
@on_virtual_time
async def test_a_replaced_value_is_gone_soon_after_the_lag(lag_ms, due_s):
    async with a_service() as service:
        client = service.connect()
        await client.create("t", compacted(lag_ms))
        for pause_s in (0, 3, 47):
            await asyncio.sleep(pause_s)
            for value in (b"old", b"new"):
                await client.produce("t", batch(value))
            await asyncio.sleep(due_s + WORK_S)
            assert await payloads(service) == [b"new"]


@on_virtual_time
async def test_a_lag_applies_to_earlier_messages_and_under_a_new_leader():
    async with a_store() as store:
        async with service_on(store) as service:
            client = service.connect()
            await client.create("t", compacted(3_600_000))
            await client.produce("t", batch(b"old", b"new"))
            await asyncio.sleep(20)
            assert len(await payloads(service)) == 2
            await client.alter("t", {LAG: "10000"})
            await asyncio.sleep(10 + WORK_S)
            assert await payloads(service) == [b"new"]
            await client.produce("t", batch(b"newest"))
        async with service_on(store) as service:
            await asyncio.sleep(10 + WORK_S)
            assert await payloads(service) == [b"newest"]


@pytest.mark.deep
@on_virtual_time
async def test_rounds_follow_the_least_lag_and_stop_with_the_writes(rounds, caplog):
    async with a_service() as service:
        client = service.connect()
        await client.create("t", compacted(1))
        assert "the least lag is 10000 ms" in (await client.described("t"))[LAG].documentation
        assert "the least lag is 10000 ms" in caplog.text
        for _ in range(50):
            await client.produce("t", batch(b"value"))
            await asyncio.sleep(1)
        await asyncio.sleep(130)
        assert 5 <= len(rounds) <= 7


def test_a_log_with_many_channels_or_slices_has_fewer_early_rounds():
    fold, found = Fold(), []
    for count in (1, 3_000, 10_000):
        fold.uncopied.update(dict.fromkeys(range(count), 0))
        found.append(timing.lag_look_ms(fold, 0, DEFAULTS))
    assert found == [10_000, 30_000, 60_000]
    assert timing.lag_look_ms(Fold(), 2 * timing.MANY_SLICES, DEFAULTS) == 120_000
