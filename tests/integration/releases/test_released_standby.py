"""A standby and a replica beside a released version, which knows neither."""

from __future__ import annotations

import asyncio
import sys

import pytest
from tests.integration.released_kit import released_env
from tests.processes import running_async
from tests.unit.log.test_replica import recovered, with_snapshots

import woodpecker as wp

RELEASED_PROGRAM = """
import asyncio, sys
import woodpecker as wp

async def main():
    async with wp.connect(sys.argv[1]) as client:
        log = await client.create_log("orders")
        writer = await log.open_writer()
        print(await writer.append(b"0"), flush=True)
        sys.stdin.readline()
        try:
            await writer.append(b"late")
        except wp.Fenced:
            print("fenced", flush=True)
        await writer.close()
        await client.run_background()
        await log.export(sys.argv[2])

asyncio.run(main())
"""


@pytest.mark.parametrize("release", ["81fc9c8", "6b252928"])
async def test_its_writer_is_fenced_and_its_export_keeps_the_snapshots(release, tmp_path):
    url, path = (tmp_path / "store").as_uri(), str(tmp_path / "orders.wal")
    argv, env = (sys.executable, "-c", RELEASED_PROGRAM, url, path), released_env(release)
    async with running_async(argv, env=env, stdin=asyncio.subprocess.PIPE) as released:
        assert await released.stdout.readline() == b"0\n"
        async with wp.connect(url) as client:
            log = await client.open_log("orders")
            async with log.open_writer(standby=True) as writer:
                assert await writer.append(b"1") == 1
            await with_snapshots(log, 2)
            assert await released.communicate(b"\n") == (b"fenced\n", None)
            assert released.returncode == 0
            await client.import_log("copy", path)
            copy = await client.open_log("copy")
            assert (await copy.earliest(), await recovered(copy)) == (12, 22)
