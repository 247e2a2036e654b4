"""An embedded service starts while the bucket is down, but does not guess that it is open."""

import asyncio

import pytest

import woodpecker as wp
from woodpecker.streaming import Standalone
from woodpecker.streaming.core.backup.notes import DEMANDED
from woodpecker.testing.virtual import on_virtual_time


@pytest.mark.parametrize(("hangs", "had_users"), [(False, False), (True, False), (False, True)])
@on_virtual_time
async def test_it_serves_its_program_and_lets_the_bucket_decide_on_others(
    monkeypatch, hangs, had_users
):
    async def fail(*_, **__):
        await asyncio.sleep(30 * hangs)
        raise wp.Unavailable("the bucket is down")
        yield

    async with wp.connect("memory://", background=False) as client:
        async with Standalone(client) as service, service.connect() as streaming:
            await streaming.create_channel("a")
        objects = client.environment.adapters.objects("")
        if had_users:
            await objects.create(DEMANDED, b"")
        monkeypatch.setattr(objects, "list", fail)
        async with Standalone(client) as service, service.connect() as streaming:
            if not hangs:
                assert await streaming.list_channels() == ["a"]
            assert not service._member.authorizer.rules.is_open
            monkeypatch.undo()
            await asyncio.sleep(40)
            assert service._member.authorizer.rules.is_open is not had_users
