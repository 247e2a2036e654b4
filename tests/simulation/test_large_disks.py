"""Writes resume on a disk that was ample, and so has whole segments and linked files, once it is full."""

import asyncio
from dataclasses import replace

import pytest
from tests.simulation.small_disk import AMPLE_BYTES, MB, Topic, run, until_resumed
from tests.tiers import in_ci

from woodpecker.log.rules.ids import Kind
from woodpecker.streaming import standalone
from woodpecker.streaming.node.archive.merging import Merger


async def _leave_the_rest_to_producers(disk):
    disk.others_bytes = disk.free_bytes - 1000 * MB


async def _write_fast(disk):
    while size_bytes := min(disk.free_bytes, 50 * MB):
        disk.others_bytes += size_bytes
        await asyncio.sleep(0.1)


async def _allocate_all(disk):
    disk.others_bytes = disk.free_bytes


FILLERS = {
    "itself": _leave_the_rest_to_producers,
    "another program": _write_fast,
    "one allocation": _allocate_all,
}
CASES = [
    (remedy, filler, archive)
    for archive in ("linked", "copied")
    for filler in FILLERS
    for remedy in ("delete", "lower")
]


def fill_and_remedy(remedy, filler, *, is_linked, given_up_bytes_s=10 * MB):
    """The first topic ends while the disk is ample, so no small object has any of its bytes."""
    _, kept = topics = [Topic("a", None, 0, given_up_bytes_s, 2), Topic("b", None, 0, 30 * MB, 2)]

    async def main(machine):
        async def work(_, client, producers):
            disk, now = machine.disk, asyncio.get_running_loop().time
            await asyncio.sleep(39)
            producers["a"].cancel()
            await asyncio.sleep(10)
            assert bool(disk.links) == is_linked
            await FILLERS[filler](disk)
            async with asyncio.timeout(300):
                while now() < max(kept.acked.values()) + 30:
                    await asyncio.sleep(1)
            if filler == "one allocation":
                # An ample disk has nothing set aside, so the manual asks for this much.
                disk.others_bytes -= 500 * MB
            await until_resumed(client, remedy, kept)

        await machine.until_killed(topics, work)

    run(Kind.FILE, 1, AMPLE_BYTES, main)


@pytest.mark.parametrize(("remedy", "filler", "archive"), in_ci([CASES[0], CASES[3]], CASES))
def test_writes_resume_when_a_small_part_of_each_old_file_is_given_up(
    monkeypatch, remedy, filler, archive
):
    if archive == "copied":
        settings = replace(standalone.SETTINGS, archive_link_bytes=0)
        monkeypatch.setattr(standalone, "SETTINGS", settings)
    fill_and_remedy(remedy, filler, is_linked=archive == "linked")


@pytest.mark.slow
def test_producers_do_not_take_the_space_that_is_lent_to_a_slow_release(monkeypatch):
    write = Merger._write

    async def slowly(merger, jobs, work):
        async with one_at_a_time:
            await asyncio.sleep(sum(job.size_bytes for job in jobs) / (50 * MB))
            return await write(merger, jobs, work)

    one_at_a_time = asyncio.Lock()
    monkeypatch.setattr(Merger, "_write", slowly)
    fill_and_remedy("delete", "another program", is_linked=True, given_up_bytes_s=6 * MB)
