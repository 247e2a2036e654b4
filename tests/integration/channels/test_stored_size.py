"""What ``describe`` counts is what the disk holds."""

import asyncio
import os

from tests.unit.cli.kit import Cli

import woodpecker as wp
from woodpecker.cli.common.output import bytes_text
from woodpecker.log.upkeep.sealing import seal_log


async def test_small_entries_are_counted_with_their_padding(tmp_path) -> None:
    async with wp.connect(tmp_path, background=False) as client:
        log = await client.create_log("orders")
        async with await log.open_writer() as writer:
            for _ in range(300):
                await writer.append(b"paid")
        await seal_log(client.environment, "orders")
        told = (await log.describe()).bytes
    held = await asyncio.to_thread(_largest, tmp_path)
    assert told == held > 300 * 4096


def test_the_commands_count_padding_before_and_after_sealing(tmp_path) -> None:
    cli = Cli(str(tmp_path))
    with (
        wp.blocking.connect(tmp_path, background=False) as client,
        client.create_log("orders").open_writer() as writer,
    ):
        for _ in range(100):
            writer.append(bytes(100))
        assert b"at least 0 B" in cli.ok("log", "list", "--sizes")
    for place in ("buffer", "objects"):
        held = max(file.stat().st_size for file in (tmp_path / place).rglob("*"))
        assert cli.json("log", "list", "--sizes")[0]["bytes"] == held >= 100 * 4096
        assert bytes_text(held).encode() in cli.ok("segment", "list", "orders")
        cli.ok("log", "gc")


def _largest(directory) -> int:
    return max(
        os.stat(os.path.join(place, name)).st_size
        for place, _, names in os.walk(directory / "objects")
        for name in names
    )
