"""A repair rebuilds the keys of broadcasts from their messages, and finishes barriers."""

import asyncio
from contextlib import asynccontextmanager

import pytest
from tests.unit.tools.repair.kit import a_store
from tests.unit.tools.repair.test_service import Service

from woodpecker.base.runtime.tasks import cancel_and_wait
from woodpecker.streaming.auth import requests as checks
from woodpecker.streaming.coordinator.broadcast_appends import BroadcastAppends
from woodpecker.testing.virtual import on_virtual_time
from woodpecker.tools.repair import broadcasts, service

pytestmark = pytest.mark.deep


@asynccontextmanager
async def a_bank():
    async with a_store() as store:
        site = Service(store.client)
        async with site.running() as native:
            await native.create_channel("bank", partitions=3)
            await native.create_channel("other")
            await native.broadcast(["other"], b"1", key="early")
            site.old = await site.snapshot()
        yield site


def pay(native, key="payment", channels=("bank",), **options):
    return native.broadcast(channels, b"30", key=key, **{"barrier": True, **options})


async def interrupted(native, missing, **options):
    """Begin a payment that never reaches these partitions."""
    send = BroadcastAppends._send

    async def partly(appends, channel, *args):
        if channel in missing:
            await asyncio.Event().wait()
        return await send(appends, channel, *args)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(BroadcastAppends, "_send", partly)
        paying = asyncio.ensure_future(pay(native, **options))
        await asyncio.sleep(1)
        await cancel_and_wait(paying)


async def nothing(*_):
    """Stand in for a log that has been trimmed."""
    return
    yield


async def booked(native, name="bank"):
    """Return what a replica applies, which is each barrier once."""
    seen = []
    async with await (await native.open_channel(name)).replica(seen.extend):
        return [int(one.payload) for one in seen]


@pytest.mark.parametrize("metadata", ["old", "lost"])
@pytest.mark.parametrize("user", ["", "ann:"])
@on_virtual_time
async def test_a_repeat_gets_the_first_result(metadata, user, monkeypatch):
    monkeypatch.setattr(checks, "own_name", lambda _, name: user + name)
    async with a_bank() as site:
        async with site.running() as native:
            first = [await pay(native, key) for key in ("a", "b")]
        await site.put_back(site.old if metadata == "old" else None)
        await site.repair()
        async with site.running() as native:
            assert [await pay(native, key) for key in ("a", "b")] == first
            await native.broadcast(["other"], b"1", key="early")
            await pay(native, "c")
            assert await booked(native) == [30] * 3
            assert await booked(native, "other") == [1]


@on_virtual_time
async def test_keys_are_found_in_the_archive(monkeypatch):
    async with a_bank() as site:
        async with site.running() as native:
            await pay(native)
            await asyncio.sleep(200)
        monkeypatch.setattr(broadcasts.BroadcastRecovery, "_in_log", nothing)
        await site.put_back()
        await site.repair()
        async with site.running() as native:
            await pay(native)
            assert await booked(native) == [30]


@pytest.mark.parametrize("metadata", ["old", "lost"])
@pytest.mark.parametrize("key", ["payment", None])
@on_virtual_time
async def test_a_half_written_barrier_is_finished(metadata, key):
    async with a_bank() as site:
        async with site.running() as native:
            await interrupted(native, ["bank:1"], key=key, type="t", properties={"p": "v"})
        await site.put_back(site.old if metadata == "old" else None)
        assert "is sent to the partitions that lack it" in str((await site.repair()).changes)
        async with site.running() as native:
            await pay(native, "next")
            assert await booked(native) == [30, 30]
            bank = await native.open_channel("bank")
            copies = [(await anext(bank.partition(n).consume(end="tail"))) for n in range(3)]
            assert len({(one.type, one.properties["p"], one.broadcast) for one in copies}) == 1
            if key:
                assert len(await pay(native)) == 3
                assert await booked(native) == [30, 30]


@pytest.mark.parametrize("barrier", [True, False])
@on_virtual_time
async def test_a_repeat_goes_to_the_targets_that_no_message_names(barrier):
    options = {"channels": ["bank", "other"], "barrier": barrier}
    async with a_bank() as site:
        async with site.running() as native:
            await interrupted(native, ["bank:1", "other"], **options)
        await site.put_back()
        await site.repair()
        async with site.running() as native:
            first = await pay(native, **options)
            assert len(first) == 4 and await pay(native, **options) == first
            assert await booked(native) == [30] * (1 if barrier else 3)
            assert await booked(native, "other") == [1, 30]


@on_virtual_time
async def test_a_key_is_free_for_other_channels_and_once_it_has_expired():
    async with a_bank() as site:
        async with site.running() as native:
            for key, remember_s in (("gone", 5), ("soon", 50), ("kept", None)):
                await pay(native, key, remember_s=remember_s)
            await asyncio.sleep(10)
        await site.put_back()
        await site.repair()
        async with site.running() as native:
            for key in ("gone", "soon"):
                await pay(native, key)
            assert await booked(native) == [30] * 4
            await asyncio.sleep(130)
            await pay(native, "soon")
            await pay(native, "kept", ["other"])
            assert await booked(native) == [30] * 5
            assert await booked(native, "other") == [1, 30]


@on_virtual_time
async def test_an_interrupted_repair_finds_the_keys_again(monkeypatch):
    async def fail(*_):
        raise InterruptedError

    async with a_bank() as site:
        async with site.running() as native:
            await interrupted(native, ["bank:2"])
        await site.put_back()
        for step in ("_fence", "_store_logs"):
            with monkeypatch.context() as patch:
                patch.setattr(service, step, fail)
                with pytest.raises(InterruptedError):
                    await site.try_repair()
        await site.repair()
        async with site.running() as native:
            await pay(native)
            assert await booked(native) == [30]


@on_virtual_time
async def test_keys_whose_messages_are_gone_are_a_problem(monkeypatch):
    async with a_bank() as site:
        async with site.running() as native:
            await pay(native)
            await (await native.open_channel("bank")).trim("latest")
        monkeypatch.setattr(broadcasts.BroadcastRecovery, "_in_log", nothing)
        await site.put_back(site.old)
        (problem,) = (await site.try_repair()).problems
        assert "keys of up to 1 broadcast whose" in problem
        assert not await site.is_stopped()
