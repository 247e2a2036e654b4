"""Reading a range that is known to be written."""

import asyncio

import pytest
from tests.unit.log.writing_kit import BucketWorld

import woodpecker as wp
from woodpecker.log.read.retry_budget import Patience, Stall
from woodpecker.log.read.written import OF_A_COMMAND, written_batches
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time


@on_virtual_time
async def test_entries_that_never_show_up_end_the_read():
    log = (await BucketWorld().create()).log()
    async with log.open_writer() as writer:
        await writer.append(b"one")
    batches = written_batches(log, 0, 2)
    assert (await anext(batches)).end_seq == 1
    with pytest.raises(wp.Unavailable, match="from seq 1 on for 120 s"):
        await anext(batches)


@pytest.mark.parametrize("interruption", ["an outage", "progress"])
@on_virtual_time
async def test_only_failures_without_a_break_add_up(interruption):
    stall = Stall(VirtualRuntime(), "log", OF_A_COMMAND)
    for _ in range(3):
        stall.failed(0, "silence", is_outage=False)
        await asyncio.sleep(100)
        stall.failed(0, "silence", is_outage=False)
        stall.progress() if interruption == "progress" else stall.failed(0, "", is_outage=True)
    stall.failed(0, "silence", is_outage=False)
    await asyncio.sleep(121)
    with pytest.raises(wp.Unavailable, match="because silence"):
        stall.failed(0, "silence", is_outage=False)


@on_virtual_time
async def test_a_members_patience_counts_an_outage_too():
    stall = Stall(VirtualRuntime(), "log", Patience(limit_ms=30_000, outwaits_outages=False))
    stall.failed(0, "no bucket", is_outage=True)
    await asyncio.sleep(31)
    with pytest.raises(wp.Unavailable, match="because no bucket"):
        stall.failed(0, "no bucket", is_outage=True)
