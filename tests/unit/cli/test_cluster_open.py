"""``cluster open`` succeeds only if members will admit clients without a login."""

import asyncio

import pytest
from tests.unit.log.test_old_metadata import put_back

import woodpecker as wp
from woodpecker.streaming import Standalone
from woodpecker.streaming.codec.records import ACCESS


@pytest.mark.deep
def test_it_fails_if_only_old_metadata_looks_open(cli):
    async def start_once():
        async with wp.connect(cli.store) as client:
            old = await client.environment.catalog.store.list("meta/")
            async with Standalone(client) as service, service.connect() as streaming:
                await streaming.create_channel("orders")
            return old

    async def restore(old):
        async with wp.connect(cli.store, background=False) as client:
            await put_back(client, old)
            store = client.environment.catalog.store
            await store.remove(ACCESS.path, expect=(await store.get(ACCESS.path)).version)

    old = asyncio.run(start_once())
    assert b"no longer demands" in cli.ok("cluster", "open")
    assert cli("user", "add", "shop", "--read", "orders").exit_code == 0
    asyncio.run(restore(old))
    assert "woodpecker repair" in cli.fails(14, "cluster", "open")
