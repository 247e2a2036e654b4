"""The command of 0.2.0 drains an upgraded member, before the feature level is raised."""

import asyncio
import json

from tests.integration.released_kit import released_env
from tests.processes import COMMAND, output_of

from woodpecker.testing.servers.member import ClusterMember


async def test_its_drain_ends_with_an_empty_journal(tmp_path):
    store, old = str(tmp_path / "store"), released_env("e1653240")

    def member(number, **env):
        env["WOODPECKER_LOGSTORE_JOURNAL_FILE_BYTES"] = "16777216"
        flags = "--workers", "1", "--kafka", "off"
        return ClusterMember(f"machine-{number}", tmp_path, store=store, flags=flags, env=env)

    async def run(*words, env=None):
        argv = [*COMMAND, "--store", store, "--output", "json", *words]
        return json.loads(await output_of(argv, env=env))

    members = [member(1, PYTHONPATH=old["PYTHONPATH"])]
    try:
        await members[0].start()
        await members[0].stop()
        members = [member(1), member(2)]
        for one in members:
            await one.start()
        async with asyncio.timeout(120):
            await run("node", "drain", "member-2", "--wait", env=old)
        state = await run("cluster", "status")
        assert state["features"] == 6
        assert [one["node"] for one in state["nodes"] if one["safe_to_terminate"]] == ["member-2"]
        nodes = await run("node", "list")
        assert ("logstore", "drained") in [(one["role"], one["state"]) for one in nodes]
    finally:
        await asyncio.gather(*(one.stop() for one in members))
