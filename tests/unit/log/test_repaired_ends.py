"""A repair finds the exact end of a log, and whether the log was ended."""

import pytest
from tests.unit.log.test_old_metadata import put_back, repair, write

import woodpecker as wp
from woodpecker.log.formats import keys
from woodpecker.tools.repair.store import apply_repair, plan_repair


async def test_an_ended_log_stays_ended():
    async with wp.connect("memory://", background=False) as client:
        log = await client.create_log("a")
        async with log.open_writer() as writer:
            await writer.append(b"one")
            await writer.end_log()
        await put_back(client, [])
        await repair(client)
        assert (await log.describe()).ended
        with pytest.raises(wp.LogEnded):
            await write(log, b"two")


async def test_a_single_missing_entry_at_the_end_is_reported():
    async with wp.connect("memory://", background=False) as client:
        log, env = await client.create_log("a"), client.environment
        await write(log, b"one")
        await write(log, b"two")
        old = await env.catalog.store.list("meta/")
        await log.alter(retention_age_s=86_400)
        objects, prefix = env.adapters.objects(""), keys.block(log.log_id, 1, 0).rpartition("/")[0]
        await objects.delete([one.key async for page in objects.list(prefix) for one in page])
        await put_back(client, old)
        findings = await apply_repair(env, await plan_repair(env))
        assert "seqs 1 to 1 were not found" in str(findings.problems)
