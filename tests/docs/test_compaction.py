"""The section on compaction in docs/reference/retention.md runs as printed."""

import asyncio

import pytest
from tests.docs import pages

import woodpecker as wp
from woodpecker.streaming import Standalone

pytestmark = pytest.mark.integration

PAGE = "docs/reference/retention.md"


def test_the_program_rebuilds_the_state(tmp_path):
    (program,) = [block for block in pages.blocks(PAGE, "python") if "is_tombstone" in block]

    async def run():
        async with (
            wp.connect("memory://") as store,
            Standalone(store) as service,
            service.connect() as client,
        ):
            check = "assert state == {b'8': b'Grace'}"
            await pages.run([f"{program}\n{check}"], {"client": client}, tmp_path)

    asyncio.run(run())
