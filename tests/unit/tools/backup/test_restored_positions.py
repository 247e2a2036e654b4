"""A restored channel accepts the positions of its original, up to the restored end [C802]."""

import pytest
from tests.unit.streaming.test_position_origins import FOREIGN, catching_up
from tests.unit.tools.backup.kit import read, send, take
from tests.unit.tools.backup.test_parts import bring_back, serving

import woodpecker as wp
from woodpecker.testing.virtual import on_virtual_time
from woodpecker.tools.backup import channel_logs


@pytest.mark.deep
@on_virtual_time
async def test_positions_of_the_original_are_valid_up_to_the_end_of_its_own_log():
    async with serving() as (here, service):
        client = service.native
        orders = await client.create_channel("orders", partitions=2, own_log=True)
        # The restored log begins after the longer of the two, far beyond the end of the other.
        await send(orders.partition(1), range(100))
        *_, sent = await send(orders.partition(0), range(4))
        second = (await take(orders.partition(0).consume(), 2))[1].position
        await here.back_up()
        (lost,) = await send(orders.partition(0), [4])
        await client.delete_channel("orders")
        await bring_back(here, service, "orders")
        restored = (await client.open_channel("orders")).partition(0)
        (later,) = await send(restored, [5])
        await here.back_up()
        await bring_back(here, service, "orders=copy")
        copy = await client.open_channel("copy")
        for channel in (restored, copy.partition(0)):
            assert await read(channel, start=second.after()) == [2, 3, 5]
            assert await read(channel, start=sent.after()) == [5]
            assert await read(channel, start=later) == [5]
            await catching_up(channel.consume(), sent.after())
            with pytest.raises(wp.OutOfRange, match="not in the part that was kept"):
                await read(channel, start=lost.after())
            with pytest.raises(wp.OutOfRange, match="not in the part that was kept"):
                await catching_up(channel.consume(), lost.after())
        with pytest.raises(wp.InvalidRequest, match=FOREIGN):
            await read(copy.partition(1), start=sent)
        with pytest.raises(wp.InvalidRequest, match=FOREIGN):
            await read(restored, start=await copy.partition(0).read_point())


@pytest.mark.deep
@on_virtual_time
async def test_a_channel_that_an_older_version_restored_accepts_its_originals_positions(
    monkeypatch,
):
    save_fork = channel_logs.save_fork
    # Versions up to 0.5.0 wrote the same fork without the originals.
    monkeypatch.setattr(
        channel_logs, "save_fork", lambda *args, **_: save_fork(*args, is_loss=False)
    )
    async with serving() as (here, service):
        orders = await service.native.create_channel("orders")
        sent = await send(orders, range(3))
        first = (await take(orders.consume(), 1))[0].position
        await here.back_up()
        # Without the original's end, only a position beyond the restored log's start is known as lost.
        *_, lost = await send(orders, range(10, 20))
        await send(other := await service.native.create_channel("other"), [0])
        await bring_back(here, service, "orders=copy")
        copy = await service.native.open_channel("copy")
        await send(copy, [4])
        assert await read(copy, start=first.after()) == [1, 2, 4]
        assert await read(copy, start=sent[1].after()) == [2, 4]
        with pytest.raises(wp.OutOfRange, match="not in the part that was kept"):
            await read(copy, start=lost.after())
        with pytest.raises(wp.InvalidRequest, match=FOREIGN):
            await read(copy, start=await other.read_point())


@pytest.mark.deep
@on_virtual_time
async def test_a_restored_subscription_takes_the_original_position_of_a_message_as_an_ack():
    async with serving() as (here, service):
        orders = await service.native.create_channel("orders")
        sent = await send(orders, range(3))
        await here.back_up()
        (lost,) = await send(orders, [3])
        await bring_back(here, service, "orders=copy")
        await send(copy := await service.native.open_channel("copy"), range(4, 9))
        async with copy.subscribe("s", start="earliest") as subscription:
            delivered = [await anext(subscription) for _ in range(8)]
            await subscription.ack_through(sent[1])
            await subscription.ack(sent[0])
            with pytest.raises(wp.InvalidRequest, match=FOREIGN):
                await subscription.ack_through(lost)
            assert delivered[1].position < subscription.position <= delivered[2].position
