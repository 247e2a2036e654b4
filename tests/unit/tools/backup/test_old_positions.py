"""What a client learned before a restore is never taken for part of the new history [C130, C131]."""

import asyncio
from contextlib import asynccontextmanager

import pytest
from tests.unit.kafka.consumer_kit import Consumer, settle
from tests.unit.kafka.service_kit import a_store, service_on
from tests.unit.tools.backup.kit import Address, back_up, read, restored, send, take

import woodpecker as wp
from woodpecker.kafka.wire import records_api
from woodpecker.kafka.wire.errors import Error
from woodpecker.testing.virtual import on_virtual_time

pytestmark = pytest.mark.usefixtures("no_threads")

KEPT, LOST, NEW = list(range(3)), list(range(100, 105)), list(range(200, 230))


def names_the_restore():
    return pytest.raises(wp.OutOfRange, match="restored from a backup")


@asynccontextmanager
async def channel_on(store):
    async with service_on(store) as service:
        yield await service.native.create_channel("t", exist_ok=True)


@asynccontextmanager
async def restored_and_grown(store, directory):
    async with restored(store, directory) as copy:
        async with channel_on(copy) as channel:
            await send(channel, NEW)
        yield copy


@pytest.mark.deep
@pytest.mark.parametrize("restarts", [0, 4])
@on_virtual_time
async def test_running_readers_are_told_of_the_restore_and_then_miss_nothing(tmp_path, restarts):
    async with a_store() as store, (address := Address(store)).connect() as client:
        async with address.serving(store):
            channel = await client.create_channel("t")
            reader, subscription = aiter(channel.consume()), await channel.subscribe("s").open()
            await send(channel, KEPT)
            await subscription.ack_through((await take(subscription, len(KEPT)))[-1])
            await asyncio.sleep(3)
            await back_up(store, tmp_path)
        for _ in range(restarts):
            async with address.serving(store):
                await read(channel)
        async with address.serving(store):
            await send(channel, LOST)
            await take(reader, len(KEPT + LOST))
            held = await take(subscription, len(LOST))
        await subscription.ack_through(held[-1])
        async with restored_and_grown(store, tmp_path) as copy, address.serving(copy):
            with names_the_restore() as told:
                await take(reader, 1)
            assert await read(channel, start=told.value.earliest) == NEW
            with names_the_restore():
                async with subscription:
                    await take(subscription, 1)
            async with channel.subscribe("s") as again:
                assert [int(one.payload) for one in await take(again, len(NEW))] == NEW


@on_virtual_time
async def test_acknowledgements_above_a_gap_do_not_cover_new_messages(tmp_path):
    async with a_store() as store, (address := Address(store)).connect() as client:
        async with address.serving(store):
            channel = await client.create_channel("t")
            subscription = await channel.subscribe("s").open()
            await send(channel, KEPT)
            await back_up(store, tmp_path)
            await send(channel, LOST)
            held = await take(subscription, len(KEPT + LOST))
        for message in held[len(KEPT) :]:
            await subscription.ack(message)
        async with restored_and_grown(store, tmp_path) as copy, address.serving(copy):
            with names_the_restore():
                async with subscription:
                    await take(subscription, 1)
            async with channel.subscribe("s") as again:
                assert [
                    int(one.payload) for one in await take(again, len(KEPT + NEW))
                ] == KEPT + NEW


@on_virtual_time
async def test_stored_positions_are_told_apart_even_after_a_second_restore(tmp_path):
    async def check(channel):
        assert await read(channel, start=kept[-1].after()) == NEW
        assert await read(channel, end=kept[-1]) == KEPT[:-1]
        with names_the_restore():
            await read(channel, start=lost[0].after())
        with names_the_restore():
            await read(channel, end=lost[-1])
        with names_the_restore():
            await channel.subscribe("s", start=lost[-1]).open()
        with names_the_restore():
            await channel.subscribe("q", start=lost[-1], shared=True).open()
        with names_the_restore():
            await channel.trim(lost[-1])
        assert await read(channel) == KEPT + NEW

    async with a_store() as store:
        async with channel_on(store) as channel:
            kept = await send(channel, KEPT)
            await back_up(store, tmp_path / "first")
            lost = await send(channel, LOST)
        async with (
            restored_and_grown(store, tmp_path / "first") as copy,
            channel_on(copy) as channel,
        ):
            await check(channel)
            await back_up(copy, tmp_path / "second")
        async with restored(store, tmp_path / "second") as copy, channel_on(copy) as channel:
            await check(channel)


@on_virtual_time
async def test_a_position_from_another_restored_copy_is_refused(tmp_path):
    async with a_store() as store:
        async with channel_on(store) as channel:
            await back_up(store, tmp_path / "older")
            await send(channel, NEW)
            await back_up(store, tmp_path / "newer")
        async with restored(store, tmp_path / "older") as copy, channel_on(copy) as channel:
            (position,) = await send(channel, [1])
        async with channel_on(store) as channel:
            with names_the_restore():
                await read(channel, start=position)
        await asyncio.sleep(300)
        async with restored(store, tmp_path / "newer") as copy, channel_on(copy) as channel:
            with names_the_restore():
                await read(channel, start=position)


@on_virtual_time
async def test_the_handle_of_a_lost_channel_does_not_reach_a_new_one(tmp_path):
    async with a_store() as store, (address := Address(store)).connect() as client:
        async with address.serving(store):
            await client.create_channel("t")
            await back_up(store, tmp_path)
        async with address.serving(store):
            lost = await client.create_channel("lost")
        async with restored(store, tmp_path) as copy, address.serving(copy):
            new = await client.create_channel("new")
            with pytest.raises(wp.NotFound):
                await send(lost, [1])
            assert await read(new) == []


@on_virtual_time
async def test_a_running_producer_continues(tmp_path):
    async with a_store() as store, (address := Address(store)).connect() as client:
        async with address.serving(store):
            channel = await client.create_channel("t")
            producer = await channel.producer().open()
            await producer.send(b"1")
            await back_up(store, tmp_path)
            await producer.send(b"2")
        async with restored(store, tmp_path) as copy, address.serving(copy), producer:
            await producer.send(b"3")
            assert await read(channel) == [1, 3]


async def end_of_epoch(service, epoch):
    asked = records_api.LeaderEpochPartition(partition=0, leader_epoch=epoch)
    topics = [records_api.LeaderEpochTopic(topic="t", partitions=[asked])]
    answer = await service.connect().ask(records_api.LeaderEpochRequest(topics=topics))
    return answer.topics[0].partitions[0].end_offset


@on_virtual_time
async def test_kafkas_consumers_learn_where_their_leader_epoch_was_cut_off(tmp_path):
    async with a_store() as store:
        async with service_on(store) as service:
            await service.native.create_channel("t")
            await service.native.delete_channel("t")
            await send(await service.native.create_channel("t"), KEPT)
            await back_up(store, tmp_path)
            old = (await service.connect().offset("t", -1)).leader_epoch
        async with restored_and_grown(store, tmp_path) as copy, service_on(copy) as service:
            new = (await service.connect().offset("t", -1)).leader_epoch
            assert await end_of_epoch(service, old) == len(KEPT)
            assert await end_of_epoch(service, old + 20) == len(KEPT)
            assert await end_of_epoch(service, new - 1) == len(KEPT + NEW)


@on_virtual_time
async def test_a_group_member_must_join_again_before_it_commits(tmp_path):
    async with a_store() as store:
        async with service_on(store) as service:
            await send(await service.native.create_channel("t"), KEPT)
            await settle(member := Consumer(service.connect(), "m"))
            assert await member.commit(1) == Error.NONE
            await back_up(store, tmp_path)
        async with restored_and_grown(store, tmp_path) as copy, service_on(copy) as service:
            member.client = service.connect()
            assert await member.commit(len(KEPT + LOST)) == Error.UNKNOWN_MEMBER_ID
            await settle(successor := Consumer(service.connect(), "n"))
            assert successor.indexes == [0]
