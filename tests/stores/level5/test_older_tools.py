"""The commands of 27bd2caa do not check a store's feature level, and must not damage it [C49]."""

from __future__ import annotations

import asyncio

from tests.integration.cluster_kit import command
from tests.integration.released_kit import released_env
from tests.stores.level5.write_store import acknowledge, send
from tests.stores.service.contents import TIMEOUT_S, ask

import woodpecker as wp
from woodpecker.streaming.standalone import Standalone


async def test_a_backup_that_the_older_version_has_restored_opens(tmp_path):
    original, backup, restored = (str(tmp_path / name) for name in ("store", "backup", "restored"))
    async with wp.connect(original) as store, Standalone(store) as alone, alone.connect() as client:
        channel = await client.create_channel("jobs")
        await send(channel, range(3))
        # A queue makes the restore write a checkpoint, and the log has nothing yet that it refuses.
        await acknowledge(channel.subscribe("queue", shared=True), [0])
        ask(original, "backup", backup)
    command("--store", restored, "restore", backup, env=released_env(tmp_path, "27bd2caa"))
    async with (
        asyncio.timeout(TIMEOUT_S),
        wp.connect(restored) as store,
        Standalone(store) as alone,
        alone.connect() as client,
    ):
        channel = await client.open_channel("jobs")
        await acknowledge(channel.subscribe("new"), [0, 1])
        assert [(await channel.lag(name)).messages for name in ("queue", "new")] == [2, 1]
