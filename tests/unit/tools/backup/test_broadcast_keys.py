"""A channel that is restored into another service brings the keys of its broadcasts along."""

import asyncio
from contextlib import asynccontextmanager

import pytest
from tests.tiers import first_in_ci
from tests.unit.kafka.service_kit import a_store, service_on
from tests.unit.tools.backup.place_kit import ignore
from tests.unit.tools.copies.test_table import another, backed_up
from tests.unit.tools.repair.kit import Store
from tests.unit.tools.repair.test_broadcasts import booked, interrupted, pay

import woodpecker as wp
from woodpecker.testing.virtual import on_virtual_time
from woodpecker.tools.backup.parts import Parts, restore_parts
from woodpecker.tools.backup.restoring import Choices

pytestmark = pytest.mark.deep
BOTH = "bank", "audit"


@asynccontextmanager
async def a_bank(store):
    async with service_on(store) as service:
        await service.native.create_channel("bank", partitions=2)
        await service.native.create_channel("audit")
        yield service.native


@asynccontextmanager
async def elsewhere(store, earlier=0):
    """Yield a client of another service, and a function that restores a channel there."""
    source = await backed_up(store)
    async with another(store) as copy, service_on(copy) as service:
        native = service.native
        for number in range(earlier):
            await native.create_channel(f"c{number}")
            await native.broadcast([f"c{number}"], b"1")

        async def restore(name, **choices):
            parts = Parts(channels={name: name})
            await restore_parts(copy, native.environment, source, parts, ignore, Choices(**choices))

        yield native, restore


@pytest.mark.parametrize("earlier", first_in_ci(1, [0, 5]))
@on_virtual_time
async def test_a_repeated_barrier_is_applied_once(earlier):
    async with a_store() as store:
        async with a_bank(store) as native:
            await pay(native, channels=BOTH)
        async with elsewhere(store, earlier) as (native, restore):
            for name in BOTH:
                await restore(name)
            await pay(native, channels=BOTH)
            assert [await booked(native, name) for name in BOTH] == [[30], [30]]
            await pay(native, "next")
            assert await booked(native) == [30, 30]


@on_virtual_time
async def test_a_key_that_has_expired_since_the_backup_stays_free():
    async with a_store() as store:
        async with a_bank(store) as native:
            await pay(native, "short", remember_s=600)
            await pay(native, "long", remember_s=6000)
            await asyncio.sleep(5)
        async with elsewhere(store) as (native, restore):
            await asyncio.sleep(700)
            await restore("bank")
            await pay(native, "long")
            assert await booked(native) == [30] * 2
            await pay(native, "short")
            assert await booked(native) == [30] * 3


@pytest.mark.parametrize("case", ["unfinished", "repaired"])
@on_virtual_time
async def test_a_key_that_cannot_be_kept_is_a_loss(case):
    async with a_store() as store:
        async with a_bank(store) as native:
            await (interrupted(native, ["bank:1"]) if case == "unfinished" else pay(native))
        if case == "repaired":
            await Store(store).put_back(None)
            await Store(store).repair()
        async with elsewhere(store) as (native, restore):
            with pytest.raises(wp.InvalidRequest, match=r"'payment'.*--accept-loss"):
                await restore("bank")
            assert not await native.list_channels()
            await restore("bank", accepts_loss=True)
            assert await booked(native) == [30]
