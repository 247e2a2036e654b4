"""Archived messages reach a client of the previous release, and come from a server of it."""

import asyncio
import subprocess
import sys
from contextlib import suppress
from itertools import islice
from random import Random

import pytest
from tests.integration.released_kit import released_env
from tests.integration.streaming_kit import up
from tests.processes import clean_env

import woodpecker as wp
from woodpecker.streaming.codec.slices import MAGIC

QUICK = "WOODPECKER_TEST_SETTINGS=archive_interval_ms=200,archive_min_age_ms=0,tail_bytes=1"
# With the default credit, the first batch is sent whole, and one of the later ones is divided.
COUNTS, SIZE_BYTES = (10, 1000, 1000, 1), 3000
READER = f"""
import asyncio, sys, woodpecker

async def main():
    async with woodpecker.streaming.connect(sys.argv[1]) as client:
        channel = await client.open_channel("rows")
        async for message in channel.partition(0).consume(end="tail"):
            assert len(message.payload) == {SIZE_BYTES}
            print(int(message.payload[:8]))

asyncio.run(main())
"""


def archived_bytes(store):
    found = 0
    for path in store.rglob("*"):
        with suppress(OSError), path.open("rb") as file:
            found += path.stat().st_size * (file.read(len(MAGIC)) == MAGIC)
    return found


@pytest.mark.parametrize("released", ["client", "server", "neither"])
async def test_a_client_reads_the_archive_of_a_server(tmp_path, released):
    server = up(tmp_path)
    source = [f"PYTHONPATH={released_env()['PYTHONPATH']}"] * (released == "server")
    server.argv[:0] = "env", QUICK, *source
    rows = (
        b"%8d" % number + Random(number).randbytes(SIZE_BYTES - 8) for number in range(sum(COUNTS))
    )
    try:
        await server.start()
        async with wp.streaming.connect([server.address]) as client:
            channel = await client.create_channel("rows", partitions=2)
            async with channel.partition(0).producer() as producer, asyncio.timeout(60):
                for number, count in enumerate(COUNTS, 1):
                    await producer.send_many([*islice(rows, count)])
                    while archived_bytes(tmp_path / "store") < SIZE_BYTES * sum(COUNTS[:number]):
                        await asyncio.sleep(0.05)
        env = released_env() if released == "client" else clean_env()
        argv = [sys.executable, "-c", READER, server.address]
        output = await asyncio.to_thread(subprocess.check_output, argv, env=env, timeout=60)
        assert [*map(int, output.split())] == [*range(sum(COUNTS))]
    finally:
        server.cleanup()
