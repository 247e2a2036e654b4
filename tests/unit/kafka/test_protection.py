"""No port deletes a protected channel [C228]."""

import asyncio

import pytest
from tests.unit.kafka.service_kit import TOPIC, a_store, service_on
from tests.unit.tools.backup.kit import back_up, read, restored, send

import woodpecker as wp
from woodpecker.kafka.wire import topics_api
from woodpecker.kafka.wire.errors import Error
from woodpecker.streaming.coordinator.catalog import ChannelCatalog
from woodpecker.streaming.core.channels.protection import PROTECTED
from woodpecker.testing.virtual import on_virtual_time
from woodpecker.tools.mirror.core.settings import changes


async def delete_with_kafka(client, name):
    request = topics_api.DeleteTopicsRequest(topic_names=[name], timeout_ms=3_000)
    (result,) = (await client.ask(request)).responses
    return result.error_code


@pytest.mark.usefixtures("no_threads")
@on_virtual_time
async def test_protection_outlasts_other_changes_and_a_restore(tmp_path):
    async with a_store() as store:
        async with service_on(store) as service:
            channel = await service.native.create_channel("t", protected=True)
            await send(channel, [1])
            await service.native.alter_channel("t", partitions=2, retention_bytes=10**9)
            await back_up(store, tmp_path)
        async with restored(store, tmp_path) as copy, service_on(copy) as service:
            client = service.native
            with pytest.raises(wp.InvalidRequest, match="channel alter t --no-protected"):
                await client.delete_channel("t", missing_ok=True)
            assert await delete_with_kafka(service.connect(), "t") == Error.TOPIC_DELETION_DISABLED
            channel = await client.open_channel("t")
            assert (channel.protected, await read(channel)) == (True, [1])
            assert not (await client.alter_channel("t", protected=False)).protected
            await client.delete_channel("t")
            assert not (await client.create_channel("t")).protected


@on_virtual_time
async def test_kafkas_clients_set_and_remove_it_as_a_topic_setting():
    async with a_store() as store, service_on(store) as service:
        client = service.connect()
        await service.native.create_channel("t")
        assert (await client.alter("t", {PROTECTED: "yes"})).error_code == Error.INVALID_CONFIG
        assert not (await client.alter("t", {PROTECTED: "TRUE"})).error_code
        assert (await service.native.open_channel("t")).protected
        assert await delete_with_kafka(client, "t") == Error.TOPIC_DELETION_DISABLED
        replaced = topics_api.AlteredResource(resource_type=TOPIC, resource_name="t", configs=[])
        await client.ask(topics_api.AlterConfigsRequest(resources=[replaced]))
        assert await delete_with_kafka(client, "t") == Error.TOPIC_DELETION_DISABLED
        assert not (await client.alter("t", {PROTECTED: None})).error_code
        assert not await delete_with_kafka(client, "t")


@on_virtual_time
async def test_a_deletion_that_was_under_way_respects_it(monkeypatch):
    change = ChannelCatalog.change

    async def protect_first(*args, **options):
        monkeypatch.undo()
        await service.native.alter_channel("t", protected=True)
        return await change(*args, **options)

    async with a_store() as store, service_on(store) as service:
        await service.native.create_channel("t")
        monkeypatch.setattr(ChannelCatalog, "change", protect_first)
        with pytest.raises(wp.InvalidRequest, match="is protected"):
            await service.native.delete_channel("t")
        await asyncio.sleep(10)
        assert await service.native.list_channels() == ["t"]


@on_virtual_time
async def test_protection_is_true_or_false():
    async with a_store() as store, service_on(store) as service:
        await service.native.create_channel("t")
        with pytest.raises(wp.InvalidRequest, match="protected='yes'"):
            await service.native.alter_channel("t", protected="yes")
        assert (await service.native.alter_channel("t", protected=True)).protected


def test_a_mirror_keeps_the_protection_that_it_was_given_here():
    assert changes({PROTECTED: "true"}, {}) == {}
