"""The options of broadcasts between this version and 0.5.0, over gRPC."""

from __future__ import annotations

import sys

import pytest
from tests.integration.channels.test_whole_transactions import running
from tests.integration.released_kit import released_env
from tests.integration.streaming_kit import up
from tests.processes import output_of

import woodpecker as wp
from woodpecker.streaming.client.broadcasts import is_finished

RELEASE = "b1a14c03"
RELEASED_PROGRAM = """
import asyncio, sys
import woodpecker.streaming

async def main():
    async with woodpecker.streaming.connect(sys.argv[1]) as client:
        await client.broadcast(["rows"], b"old", key="old")
        rows = await client.open_channel("rows")
        found = [one async for one in rows.consume(end="tail")]
        async with rows.producer() as producer:
            await producer.send_many(found)
        print([one.payload for one in found])

asyncio.run(main())
"""


async def test_its_server_refuses_each_option_by_name(tmp_path):
    server, path = up(tmp_path), released_env(RELEASE)["PYTHONPATH"]
    server.argv = ["env", f"PYTHONPATH={path}", *server.argv, "--kafka", "off"]
    async with running(server) as client:
        rows = await client.create_channel("rows")
        for name, value in ("barrier", True), ("properties", {"a": "b"}), ("remember_s", 5):
            with pytest.raises(wp.InvalidRequest, match=f"{name}.* needs feature level 10"):
                await client.broadcast(["rows"], b"refused", key="k", **{name: value})
        await client.broadcast(["rows"], b"without a key")
        assert [one.payload async for one in rows.consume(end="tail")] == [b"without a key"]


async def test_its_client_reads_and_forwards_a_barrier(tmp_path):
    server = up(tmp_path)
    server.argv += ["--kafka", "off"]
    async with running(server) as client:
        rows = await client.create_channel("rows")
        await client.broadcast(["rows"], b"new", barrier=True, properties={"by": "ann"})
        argv = sys.executable, "-c", RELEASED_PROGRAM, server.address
        assert await output_of(argv, env=released_env(RELEASE)) == "[b'new', b'old']\n"
        found = [one async for one in rows.consume(end="tail")]
        assert [one.broadcast for one in found] == [
            wp.streaming.BroadcastOrigin(id=1, is_barrier=True, partitions=(0,)),
            wp.streaming.BroadcastOrigin(id=2, key="old"),
            None,
            None,
        ]
        assert found[0].properties == {b"by": b"ann"}
        assert await is_finished(client.environment, 1)
