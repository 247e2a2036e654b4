"""What the command line says about old or lost metadata."""

import asyncio
import json

from tests.unit.cli.kit import Cli

import woodpecker as wp
from woodpecker.streaming.metadata.stamps import stamps_of


def test_status_fails_while_the_service_has_stopped(tmp_path):
    async def stop():
        async with wp.connect(tmp_path / "store", background=False) as client:
            await stamps_of(client.environment).stop_service("the metadata is old")

    asyncio.run(stop())
    cli = Cli(str(tmp_path / "store"))
    assert "the metadata is old" in cli.fails(14, "status")
    done = cli("--output", "json", "status")
    assert done.exit_code == 14
    assert "members" in json.loads(done.stdout)
