"""The commands of 27bd2caa do not check a store's feature level, and must not damage it [C49]."""

import asyncio
import json

from tests.compatibility.stores.level5.write_store import acknowledge, send
from tests.compatibility.stores.service.contents import TIMEOUT_S, ask
from tests.integration.cluster_kit import command
from tests.integration.released_kit import released_env

import woodpecker as wp
from woodpecker.streaming.standalone import Standalone


async def test_the_older_version_refuses_a_new_backup_and_does_not_damage_one_of_format_1(tmp_path):
    original, backup, restored = (str(tmp_path / name) for name in ("store", "backup", "restored"))
    async with wp.connect(original) as store, Standalone(store) as alone, alone.connect() as client:
        channel = await client.create_channel("jobs")
        await send(channel, range(3))
        # A queue makes the restore write a checkpoint, and the log has nothing yet that it refuses.
        await acknowledge(channel.subscribe("queue", shared=True), [0])
        ask(original, "backup", backup)
    restore, older = ("--store", restored, "restore", backup), released_env("27bd2caa")
    assert b"written by a newer version" in command(*restore, env=older, code=3)
    # The older version gives its own backups format 1, whatever the level of the store.
    index = tmp_path / "backup" / "backup.json"
    index.write_text(json.dumps({**json.loads(index.read_text()), "format": 1}))
    command(*restore, env=older)
    async with (
        asyncio.timeout(TIMEOUT_S),
        wp.connect(restored) as store,
        Standalone(store) as alone,
        alone.connect() as client,
    ):
        channel = await client.open_channel("jobs")
        await acknowledge(channel.subscribe("new"), [0, 1])
        assert [(await channel.lag(name)).messages for name in ("queue", "new")] == [2, 1]
