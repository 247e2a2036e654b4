"""A whole service frees space beside a channel that keeps everything, and subscriptions keep working."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
from tests.kit.loads.freeing import CASES, delay_s, seconds_until_freed
from tests.kit.sim.stores import run_on_stores

from woodpecker.log.formats import keys
from woodpecker.log.rules.ids import Kind
from woodpecker.streaming import Standalone, standalone

SLOW = pytest.mark.slow
# Each mode and each case occurs once in the fast tier.
MODES_AND_CASES = [
    pytest.param(mode, case, id=f"{mode} {case.what}", marks=[] if n % 3 == m else [SLOW])
    for m, mode in enumerate(Kind)
    for n, case in enumerate(CASES)
]


@pytest.mark.deep
@pytest.mark.parametrize(("mode", "case"), MODES_AND_CASES)
def test_data_is_freed_within_15_minutes_with_default_settings(mode, case):
    assert delay_s(mode, case, 2 << 20) <= 900


@pytest.fixture
def quick(monkeypatch):
    settings = {"archive_interval_ms": 1000, "archive_min_age_ms": 1000, "archive_slice_bytes": 1}
    settings |= {"checkpoint_age_ms": 2000, "free_interval_ms": 1000, "free_patience_ms": 2000}
    monkeypatch.setattr(standalone, "SETTINGS", replace(standalone.SETTINGS, **settings))


@asynccontextmanager
async def ten_messages(stores, **options):
    """A channel whose subscription "s" has acknowledged three of them, in a trimmed log."""
    async with stores.connect() as store, Standalone(store) as service, service.connect() as client:
        await client.create_channel("neighbour")
        channel = await client.create_channel("orders", **options)
        async with channel.subscribe("s") as subscription, channel.producer() as producer:
            for number in range(10):
                last = await producer.send(b"%d" % number)
            for _ in range(3):
                await subscription.ack(await anext(subscription))
        await asyncio.sleep(30)
        assert await (await store.open_log("stream.p0")).earliest() > last.seq
        yield channel


async def take(channel, name, count):
    async with channel.subscribe(name) as subscription:
        messages = [await anext(subscription) for _ in range(count)]
        await subscription.ack_through(messages[-1])
        # The node reports once a second that nothing follows, which moves the cursor past the batch.
        await asyncio.sleep(3)
    return [int(one.payload) for one in messages]


def test_subscriptions_work_in_a_log_that_is_trimmed_past_them(quick):
    async def main(stores):
        async with ten_messages(stores) as channel:
            assert (await channel.lag("s")).messages == 7
            assert await take(channel, "s", 2) == [3, 4]
            assert await take(channel, "new", 1) == [0]
            await channel.reset_subscription("s", "earliest")
            assert [
                (await channel.lag(one.name)).messages for one in await channel.subscriptions()
            ] == [9, 10]
            assert await take(channel, "s", 10) == list(range(10))

    run_on_stores(Kind.OBJECT, main)


@pytest.mark.deep
def test_a_subscription_keeps_expired_messages_until_it_is_deleted(quick):
    async def main(stores):
        async with ten_messages(stores, retention_age_s=5) as channel:
            assert await take(channel, "s", 2) == [3, 4]
            await asyncio.sleep(150)
            assert await take(channel, "s", 1) == [5]
            await channel.delete_subscription("s")
            await asyncio.sleep(30)
            assert not [key for key in stores.bucket.objects if "/archive/" in key]

    run_on_stores(Kind.OBJECT, main)


def test_a_subscription_that_has_acknowledged_everything_holds_nothing(quick):
    async def main(stores):
        async with ten_messages(stores, retention_age_s=5) as channel:
            await take(channel, "s", 7)
            await asyncio.sleep(30)
            assert not [key for key in stores.bucket.objects if "/archive/" in key]
            async with channel.producer() as producer:
                await producer.send(b"10")
            assert await take(channel, "s", 1) == [10]

    run_on_stores(Kind.OBJECT, main)


@pytest.mark.deep
def test_blocks_in_a_bucket_are_not_sealed_before_they_are_trimmed():
    async def main(stores):
        written = set()

        async def watch():
            while True:
                written.update(stores.bucket.objects)
                await asyncio.sleep(1)

        watching = asyncio.ensure_future(watch())
        await seconds_until_freed(stores, CASES[0], 1 << 20)
        watching.cancel()
        return [key for key in written if isinstance(keys.parse_object(key), keys.SealedKey)]

    assert run_on_stores(Kind.OBJECT, main) == []


@pytest.mark.deep
@pytest.mark.parametrize("mode", [pytest.param(m, marks=[] if m == "file" else SLOW) for m in Kind])
def test_a_busy_channel_beside_an_empty_one_keeps_less_than_15_minutes_of_writes(mode):
    async def main(stores):
        async with (
            stores.connect() as store,
            Standalone(store) as service,
            service.connect() as client,
        ):
            await client.create_channel("empty")
            channel = await client.create_channel("busy", retention_age_s=10)
            most_bytes = 0
            async with channel.producer() as producer:
                for _ in range(25 * 6):
                    await producer.send(bytes(10_000))
                    await asyncio.sleep(10)
                    most_bytes = max(most_bytes, stores.used_bytes)
            return most_bytes

    assert run_on_stores(mode, main) < 15 * 6 * 10_000
