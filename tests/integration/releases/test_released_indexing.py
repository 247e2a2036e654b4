"""A store from before indexed segments keeps its formats until it is upgraded."""

import asyncio
import subprocess
import sys

from tests.integration.released_kit import released_env

import woodpecker as wp
from woodpecker.base.security.credentials import Access
from woodpecker.cli.cluster.upgrade import _raise_level
from woodpecker.log.rules import indexing

OLD_SERVICE = """
import asyncio, sys
import woodpecker as wp
from woodpecker.streaming import Standalone

async def main():
    async with wp.connect(sys.argv[1], background=False) as client:
        async with Standalone(client) as service, service.connect() as streaming:
            await streaming.create_channel("orders", exist_ok=True)
        print(*await client.list_logs())

asyncio.run(main())
"""


async def test_a_released_store_has_no_indexed_segment_until_it_is_upgraded(tmp_path, monkeypatch):
    monkeypatch.setattr(indexing, "LARGE_BLOCK_BYTES", 0)
    monkeypatch.setattr(indexing, "LARGE_SEGMENT_BYTES", 0)
    url, env = f"file://{tmp_path}/store", released_env("27bd2caa")

    async def listed_by_the_release():
        command = [sys.executable, "-c", OLD_SERVICE, url]
        output = await asyncio.to_thread(subprocess.check_output, command, env=env, text=True)
        return set(output.split())

    of_service = await listed_by_the_release()
    async with wp.connect("memory://") as other:
        await (await other.create_log("any", mode="object")).export(str(tmp_path / "export"))
    async with wp.connect(url, background=False) as client:
        await client.import_log("imported", str(tmp_path / "export"))
        await client.create_log("created", mode="object")
        for name in ("imported", "created"):
            async with await (await client.open_log(name)).open_writer() as writer:
                await writer.append(b"new")
        assert (await client.run_background()).sealed >= 2
        assert await listed_by_the_release() >= {"imported", "created"}
        await _raise_level(client, Access())
    async with wp.connect(url, background=False) as client:
        await client.create_log("later")
        found = [await client.environment.catalog.read(name) for name in await client.list_logs()]
    assert {one.name for one in found if one.options.sealing == "auto"} == {"later", *of_service}
