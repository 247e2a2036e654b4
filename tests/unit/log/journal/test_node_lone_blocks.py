"""A node writes the block of a lone log at once, and keeps group commit for everything else."""

import asyncio

from tests.unit.log.journal.node_kit import Answers, Lab

from woodpecker.log.formats.messages import Appended
from woodpecker.log.rules.lone_append import STREAK_BLOCKS
from woodpecker.testing.virtual import on_virtual_time


@on_virtual_time
async def test_the_write_starts_at_once_and_is_answered_after_the_sync(monkeypatch):
    async with Lab() as lab:
        writer = lab.writer()
        await writer.write(lab.node, STREAK_BLOCKS)
        monkeypatch.setattr(Answers, "is_last", True)
        future = writer.append(lab.node, writer.pack())
        assert lab.node.journal._at_disk
        assert not future.done()
        assert (await future)[0] == Appended(number=STREAK_BLOCKS)
        assert await writer.read_all(await lab.restart(crash=True)) == writer.blocks


@on_virtual_time
async def test_blocks_that_arrive_together_share_a_sync(monkeypatch):
    async with Lab() as lab:
        writer = lab.writer()
        await writer.write(lab.node, STREAK_BLOCKS)
        before = lab.disk.syncs
        futures = [writer.append(lab.node, writer.pack()) for _ in range(3)]
        monkeypatch.setattr(Answers, "is_last", True)
        await asyncio.gather(*futures, writer.append(lab.node, writer.pack()))
        assert lab.disk.syncs == before + 1


@on_virtual_time
async def test_logs_on_separate_connections_share_a_sync(monkeypatch):
    monkeypatch.setattr(Answers, "is_last", True)
    async with Lab() as lab:
        writers = [lab.writer(), lab.writer(log_id="cd" * 16, name="other")]
        before = lab.disk.syncs
        for _ in range(3 * STREAK_BLOCKS):
            await asyncio.gather(*(one.append(lab.node, one.pack()) for one in writers))
        assert lab.disk.syncs == before + 3 * STREAK_BLOCKS


@on_virtual_time
async def test_a_refused_block_does_not_hold_back_later_ones(monkeypatch):
    async with Lab() as lab:
        writer = lab.writer()
        await writer.write(lab.node, STREAK_BLOCKS)
        block = writer.pack()
        with monkeypatch.context() as patch:
            patch.setattr(Answers, "is_last", True)
            refusal, _ = await writer.append(lab.node, block[:-1])
        assert refusal.code == "corrupt"
        assert (await writer.append(lab.node, block))[0] == Appended(number=STREAK_BLOCKS)
