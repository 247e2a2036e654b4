"""``delete_channels`` deletes all channels with a prefix, or says which are left."""

import asyncio

import pytest
from tests.unit.kafka.service_kit import a_service

from woodpecker.errors import Conflict, InvalidRequest, OutcomeUnknown
from woodpecker.streaming.client import deleting
from woodpecker.streaming.client.connection import calls
from woodpecker.streaming.coordinator.owners import Owners
from woodpecker.testing.virtual import on_virtual_time


@on_virtual_time
async def test_only_the_channels_with_the_prefix_are_deleted():
    async with a_service() as service:
        client = service.native
        await client.create_channels(["a.1", "a.2", "ab", "b"], partitions=2)
        assert await client.delete_channels(prefix="a.") == ["a.1", "a.2"]
        assert await client.delete_channels(prefix="a.") == []
        for wrong in ("", "a*", None, b"a"):
            with pytest.raises(InvalidRequest, match="prefix"):
                await client.delete_channels(prefix=wrong)
        assert await client.list_channels() == ["ab", "b"]


@on_virtual_time
async def test_a_protected_channel_is_left_and_named():
    async with a_service() as service:
        client = service.native
        await client.create_channels(["a.1", "a.3"])
        await client.create_channel("a.2", protected=True)
        with pytest.raises(InvalidRequest, match=r"deleted 2 channels.*but not a\.2.*protected"):
            await client.delete_channels(prefix="a.")
        assert await client.list_channels() == ["a.2"]


@pytest.mark.parametrize("times", [1, deleting.PASSES])
@on_virtual_time
async def test_a_channel_that_appears_meanwhile_is_deleted_or_reported(monkeypatch, times):
    delete, names = deleting.delete, [f"a.new{number}" for number in range(times)]

    async def while_another_is_created(*args, **options):
        await delete(*args, **options)
        if names:
            await client.create_channel(names.pop())

    monkeypatch.setattr(deleting, "delete", while_another_is_created)
    async with a_service() as service:
        client = service.native
        await client.create_channel("a.1")
        if times == 1:
            assert await client.delete_channels(prefix="a.") == ["a.1", "a.new0"]
        else:
            with pytest.raises(Conflict, match=r"keep appearing, such as a\.new0"):
                await client.delete_channels(prefix="a.")


@on_virtual_time
async def test_a_deletion_is_not_repeated_for_longer_than_it_is_recognized(monkeypatch):
    monkeypatch.setattr(calls, "REPEAT_MS", 20_000)
    async with a_service() as service:
        await service.native.create_channel("a")
        monkeypatch.setattr(Owners, "call", lambda *_: asyncio.Event().wait())
        with pytest.raises(OutcomeUnknown, match="within 20 s"):
            await service.native.delete_channel("a")
