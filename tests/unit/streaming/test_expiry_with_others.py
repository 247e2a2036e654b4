"""Expiry beside Kafka's producers, mirrors, restores and an older feature level [C1810]."""

import asyncio

import pytest
from tests.unit.kafka.service_kit import a_service, a_store, service_on
from tests.unit.streaming.test_expiry import send
from tests.unit.streaming.test_removal_table import write
from tests.unit.tools.backup.place_kit import ignore
from tests.unit.tools.copies.test_table import another, backed_up
from tests.unit.tools.mirror.kit import a_pair

import woodpecker as wp
from woodpecker.streaming import Standalone
from woodpecker.streaming.codec.records import FEATURES
from woodpecker.streaming.core.features import EXPIRY
from woodpecker.streaming.core.records import Features
from woodpecker.streaming.core.tables.idleness import (
    PRECISION,
    Elapsed,
    marks_after,
    served_since_ms,
)
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time
from woodpecker.tools.backup.parts import Parts, restore_parts
from woodpecker.tools.backup.restoring import Choices, restore_all

pytestmark = pytest.mark.usefixtures("no_threads")


async def lives_for(client, least_s, most_s):
    await asyncio.sleep(least_s)
    assert "chat" in await client.list_channels()
    await asyncio.sleep(most_s - least_s)
    assert "chat" not in await client.list_channels()


def test_few_marks_give_an_idle_time_that_is_a_little_too_short():
    marks, count = (), 3_000
    for tick in range(count):
        marks = marks_after(marks, Elapsed(passed_ms=1_000), tick, 1)
    assert len(marks) < 300
    for tick in range(count):
        true_ms = (count - 1 - tick) * 1_000
        assert true_ms - true_ms // PRECISION - 1_000 <= served_since_ms(marks, tick, 0) <= true_ms


@on_virtual_time
async def test_a_kafka_producer_is_a_writer_whatever_its_timestamps_say():
    async with a_service() as service:
        chat = await service.native.create_channel("chat", expire_after_s=20)
        for _ in range(3):
            await asyncio.sleep(15)
            await write(service.connect(), "chat", [(b"key", b"made in 1970")])
        leader = service.node.leader_of(chat.pchannel)
        written_ms = leader.sequencer.fold.last_message_ms(chat.vcid)
        assert written_ms == pytest.approx(leader.runtime.now_us() / 1000, abs=1_000)
        await lives_for(service.native, 19, 25)


@on_virtual_time
async def test_a_mirror_expires_only_long_after_its_promotion():
    async with a_pair() as pair:
        await send(await pair.source.native.create_channel("chat"))
        await pair.copy()
        await pair.target.native.alter_channel("chat", expire_after_s=30)
        await asyncio.sleep(60)
        await pair.promote()
        await lives_for(pair.target.native, 20, 40)


@pytest.mark.parametrize("is_whole", [True, False])
@on_virtual_time
async def test_a_restored_channel_has_its_whole_time_again(is_whole):
    async with a_store() as store, another(store) as copy:
        async with service_on(store) as service:
            await send(await service.native.create_channel("chat", expire_after_s=60))
            await asyncio.sleep(50)
        source = await backed_up(store)
        await asyncio.sleep(1_000)
        if is_whole:
            await restore_all(copy, source, ignore, Choices(confirms_users=True))
        async with service_on(copy) as service:
            if not is_whole:
                parts = Parts(channels={"chat": "chat"})
                await restore_parts(copy, service.native.environment, source, parts, ignore)
            await lives_for(service.native, 55, 70)


@on_virtual_time
async def test_it_is_refused_below_its_level():
    async with wp.connect("memory://", runtime=(runtime := VirtualRuntime())) as store:
        records = StreamRecords(store.environment.catalog.store, runtime)
        await records.put(FEATURES, Features(level=EXPIRY - 1), expect=None)
        async with Standalone(store) as service, service.connect() as client:
            await send(await client.create_channel("chat"))
            attributes = {"kafka.woodpecker.expire.after.s": "20"}
            for options in ({"expire_after_s": 20}, {"attributes": attributes}):
                with pytest.raises(wp.InvalidRequest, match=r"expire_after_s.*cluster upgrade"):
                    await client.create_channel("new", **options)
                with pytest.raises(wp.InvalidRequest, match=r"expire_after_s.*cluster upgrade"):
                    await client.alter_channel("chat", **options)
            await records.change(FEATURES, lambda _: Features(level=EXPIRY))
            await client.alter_channel("chat", expire_after_s=20)
            await lives_for(client, 19, 30)
