"""A restore calls something "already there" only after a comparison, and says what is at stake."""

import asyncio

import pytest
from tests.unit.tools.backup.kit import read, send, take
from tests.unit.tools.backup.place_kit import entries_of, site
from tests.unit.tools.backup.test_parts import bring_back, serving
from tests.unit.tools.backup.test_verdicts import flip_in_store

import woodpecker as wp
from woodpecker.log.write.takeover import raise_epoch
from woodpecker.streaming.core.groups.records import Committed
from woodpecker.tables.iceberg.core.names import subscription_name
from woodpecker.testing.virtual import on_virtual_time

pytestmark = pytest.mark.usefixtures("no_threads")


@pytest.mark.parametrize("name", ["ledger", "copy"])
@pytest.mark.parametrize(
    "change",
    ["damaged", "cursors", "lacks", "added objects", "object 'a'", "settings", "age limit"],
)
@on_virtual_time
async def test_a_log_that_differs_between_the_same_ends_is_reported(change, name, caplog):
    async with site() as here:
        log = await here.append("ledger", 2, 5_000)
        await log.objects.put("a", b"saved")
        await (await log.cursor("worker")).commit(1)
        await here.store.run_background()
        await here.back_up()
        await bring_back(here, None, logs=["ledger=copy"])
        assert await bring_back(here, None, logs=[f"ledger={name}"]) == {name: None}
        log = await here.store.open_log(name)
        if change == "damaged":
            flip_in_store(here, log.log_id)
        elif change == "cursors":
            await (await log.cursor("worker")).commit(2)
        elif change == "added objects":
            await log.objects.put("b", b"new")
        elif change == "age limit":
            await log.alter(retention_age_s=1_000)
        elif change == "lacks":
            await log.objects.delete("a")
        elif change == "settings":
            await log.alter(linger_ms=5)
        else:
            flip_in_store(here, f"{log.log_id}/objects/")
        assert "left as it is" not in caplog.text
        if change in ("damaged", "lacks", "object 'a'"):
            with pytest.raises(wp.AlreadyExists, match=f"{change}.*lose its 2 entries"):
                await bring_back(here, None, logs=[f"ledger={name}"])
        else:
            assert await bring_back(here, None, logs=[f"ledger={name}"]) == {name: None}
            assert change in caplog.text.partition("left as it is")[2]


@on_virtual_time
async def test_a_log_whose_deletion_was_interrupted_is_restored():
    async with site() as here:
        log = await here.append("ledger", 2)
        made = await here.remembered()
        await raise_epoch(here.store.environment, "ledger", log_id=log.log_id, to_delete=True)
        await bring_back(here, None, logs=["ledger"])
        assert await entries_of(here.store) == here.expected[made.name]


@pytest.mark.deep
@pytest.mark.parametrize("change", ["damaged", "subscriptions", "group 'g'", "age limit"])
@on_virtual_time
async def test_a_restored_channel_that_differs_between_the_same_ends_is_reported(change, caplog):
    async def acknowledge(channel, offset):
        await service.context.groups.log_of("g").commit(
            "g", {channel.vcid: Committed(offset=offset, leader_epoch=-1, metadata="")}
        )
        if change != "group 'g'":
            async with channel.subscribe("mine") as subscription:
                await subscription.ack((await take(subscription, 1))[0])

    async with serving() as (here, service):
        orders = await service.native.create_channel("orders")
        await send(orders, range(4))
        await acknowledge(orders, 1)
        await here.back_up()
        await bring_back(here, service, "orders=copy")
        assert await bring_back(here, service, "orders=copy") == {"copy": None}
        if change == "damaged":
            flip_in_store(here, "archive/")
        elif change == "age limit":
            await service.native.alter_channel("copy", retention_age_s=1_000)
        else:
            copy = await service.native.open_channel("copy")
            await acknowledge(copy, 1 if change == "subscriptions" else 2)
        assert "left as it is" not in caplog.text
        if change == "damaged":
            with pytest.raises(wp.AlreadyExists, match=f"{change}.*lose its 4 offsets"):
                await bring_back(here, service, "orders=copy")
        else:
            assert await bring_back(here, service, "orders=copy") == {"copy": None}
            assert change in caplog.text.partition("left as it is")[2]


@on_virtual_time
async def test_the_advice_counts_the_messages_that_a_deletion_would_lose():
    async with serving() as (here, service):
        orders = await service.native.create_channel("orders", partitions=2)
        await send(orders, range(5))
        await here.back_up()
        await send(orders, range(3))
        with pytest.raises(wp.AlreadyExists, match=r"its 8 offsets \(3 newer than the backup\)"):
            await bring_back(here, service, "orders")
        await service.native.delete_channel("orders")
        await send(await service.native.create_channel("orders"), [1])
        with pytest.raises(
            wp.AlreadyExists, match=r"not the one .* lose its 1 offset, their messages and"
        ):
            await bring_back(here, service, "orders")


@on_virtual_time
async def test_a_repeat_that_is_to_keep_expired_messages_is_not_already_done():
    async with serving() as (here, service):
        orders = await service.native.create_channel("orders", retention_age_s=30)
        await here.store.create_log("audit", retention_age_s=30)
        for number, pause_s in enumerate((22, 9)):
            await send(orders, [number])
            await here.append("audit", 1)
            await here.back_up()
            await asyncio.sleep(pause_s)
        for names, logs in ((["orders=copy"], []), ([], ["audit=copy"])):
            await bring_back(here, service, *names, logs=logs, keeps_expired=False)
            with pytest.raises(wp.AlreadyExists, match=r"age limit.*delete it first"):
                await bring_back(here, service, *names, logs=logs, keeps_expired=True)
        await service.native.delete_channel("copy")
        await bring_back(here, service, "orders=copy", keeps_expired=True)
        assert await bring_back(here, service, "orders=copy", keeps_expired=True) == {"copy": None}
        assert await read(await service.native.open_channel("copy")) == [0, 1]


@on_virtual_time
async def test_a_copy_under_a_new_name_has_no_sink():
    async with serving() as (here, service):
        orders = await service.native.create_channel("orders", partitions=2)
        sink = subscription_name("lake.orders", "0123abcd")
        await send(orders, range(4))
        for name in (sink, "mine"):
            async with orders.subscribe(name) as subscription:
                await take(subscription, 4)
        await here.back_up()
        await service.native.delete_channel("orders")
        found = await bring_back(here, service, "orders", "orders=copy")
        assert found["orders"].subscriptions == (sink, "mine")
        assert found["copy"].subscriptions == ("mine",)
        assert await bring_back(here, service, "orders=copy") == {"copy": None}
