"""Every delivery of a message has the same id, and no other message has it [C1072]."""

import asyncio
import pickle

import pytest
from tests.unit.streaming.replicas.kit import database, send, served
from tests.unit.tools.backup.kit import back_up, restored, take
from tests.unit.tools.backup.test_parts import ARCHIVED_S, bring_back, fill, serving

import woodpecker as wp
from woodpecker.cli.channel.records import line_of, message_from_json
from woodpecker.testing.virtual import on_virtual_time


def ids(messages):
    return {(one.partition_number, one.offset): one.id for one in messages}


async def consumed(channel):
    return ids([one async for one in channel.consume(end="tail")])


async def delivered(channel, name, count, **options):
    async with channel.subscribe(name, **options) as subscription:
        return await take(subscription, count)


@pytest.mark.deep
@on_virtual_time
async def test_every_reader_gives_every_kind_of_message_the_same_id():
    async with serving() as (here, service):
        orders = await service.native.create_channel("orders", partitions=3)
        await fill(service, orders, 0)
        await send(orders, "large" * (1 << 20))
        expected = await consumed(orders)
        count = len(expected)
        assert len(set(expected.values())) == count == 14

        async def check(channel, name):
            jobs = await delivered(channel, f"{name}-queue", count, shared=True)
            assert ids(jobs) == ids(pickle.loads(pickle.dumps(jobs))) == expected
            messages = await delivered(channel, name, count)
            assert ids(messages) == ids(pickle.loads(pickle.dumps(messages))) == expected
            assert (await consumed(channel.partition(1))).items() < expected.items()
            await (await channel.replica((applied := []).extend)).close()
            assert ids(applied) == await consumed(channel) == expected

        await check(orders, "fresh")
        async with orders.subscribe("failing", shared=True, dead_letters="failed") as jobs:
            await jobs.reject(await take(jobs, count))
        letters = await take((await service.native.open_channel("failed")).consume(), count)
        carried = {one.properties["woodpecker.dead.id"].decode() for one in letters}
        assert carried == set(expected.values())
        await asyncio.sleep(ARCHIVED_S)
        await here.back_up()
        await bring_back(here, service, "orders=copy")
        await check(await service.native.open_channel("copy"), "restored")


@pytest.mark.usefixtures("no_threads")
@on_virtual_time
async def test_neither_a_restore_nor_a_new_channel_reuses_an_id(tmp_path):
    async with database(1) as db:
        await send(db.rows, "kept")
        await back_up(db.store, tmp_path)
        await send(db.rows, "lost")
        before = await consumed(db.rows)
        async with restored(db.store, tmp_path) as copy, served(copy) as again:
            await send(again.rows, "new")
            after = await consumed(again.rows)
        await db.client.delete_channel("rows")
        await send(recreated := await db.client.create_channel("rows"), "kept", "lost")
        anew = await consumed(recreated)
    assert before.keys() == after.keys() == anew.keys() and before[0, 0] == after[0, 0]
    assert len({*before.values(), *after.values(), *anew.values()}) == 5


@on_virtual_time
async def test_a_line_of_json_has_the_id_and_can_be_sent_again():
    async with database(1) as db:
        await send(db.rows, "a")
        (message,) = await take(db.rows.consume(), 1)
    assert f'"id":"{message.id}"'.encode() in line_of(message)
    with pytest.raises(wp.InvalidRequest, match="has no id"):
        _ = message_from_json(line_of(message), 1).id
    with pytest.raises(wp.InvalidRequest, match="unknown field 'id'"):
        message_from_json(b'{"id": 7, "payload": "a"}', 1)
