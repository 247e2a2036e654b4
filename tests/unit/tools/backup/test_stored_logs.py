"""Any range of a log is read where its backup lies, and what is missing there is reported."""

import asyncio
from contextlib import asynccontextmanager
from itertools import combinations

import pytest
from tests.unit.streaming.node.kit import LOG, one_node, produce
from tests.unit.tools.backup.test_live_backup import back_up, busy_service

import woodpecker as wp
from woodpecker.log.formats import export_file as form
from woodpecker.streaming.node.read.log_batch import pieces_of
from woodpecker.streaming.node.upkeep import checkpoints
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time
from woodpecker.tools.backup import sources, stored_logs
from woodpecker.tools.backup.sources import DirectorySource
from woodpecker.tools.backup.stored_logs import Extent

pytestmark = pytest.mark.usefixtures("no_threads")


@asynccontextmanager
async def three_segments(directory):
    async with one_node(checkpoint_age_ms=10**9) as (cluster, member):
        producer = await produce(cluster, member)
        for _ in range(3):
            member.leader.writer.roll()
            await asyncio.sleep(1)
            for count in (1, 2, 1):
                await producer.put(*[b"x"] * count)
        await back_up(cluster, directory)
        yield cluster, member


async def copy_in(directory):
    return await DirectorySource(directory).log(LOG, VirtualRuntime())


def change_frames(directory, change):
    path, frames = directory / "logs" / f"{LOG}.wal", []
    rest = path.read_bytes().removeprefix(form.MAGIC)
    while rest:
        end = form.FRAME_BYTES + form.parse_frame(rest[: form.FRAME_BYTES], where="")[1]
        frames.append(rest[:end])
        rest = rest[end:]
    change(frames)
    path.write_bytes(form.MAGIC + b"".join(frames))


def places_of(kind, frames):
    return [at for at, frame in enumerate(frames) if frame.startswith(kind)]


def damage(log, name):
    async def zeros(_, length):
        return bytes(length)

    log.objects[name] = Extent(log.objects[name].size_bytes, zeros)


@pytest.mark.deep
@pytest.mark.parametrize("mark_bytes", [1, 1 << 20])
@on_virtual_time
async def test_each_range_yields_the_batches_that_begin_in_it(tmp_path, monkeypatch, mark_bytes):
    monkeypatch.setattr(sources, "MARK_BYTES", mark_bytes)
    monkeypatch.setattr(stored_logs, "READ_BYTES", 333)
    async with three_segments(tmp_path) as (cluster, member):
        log = await copy_in(tmp_path)
        assert (log.earliest, log.next_seq) == (0, await cluster.log.tail())
        assert log.log_id == cluster.log.log_id
        assert await log.fold(()) == member.leader.sequencer.fold
        batches = cluster.log.read_batches(0, log.next_seq)
        metas = [piece.meta async for batch in batches for piece in pieces_of(batch, LOG)]
    for begin, end in combinations(range(log.next_seq + 1), 2):
        found = [one.meta async for one in log.batches(begin, end)]
        assert found == [one for one in metas if begin <= one.seq < end], (begin, end)


@pytest.mark.deep
@pytest.mark.parametrize("text", ["another block is in its place", "lacks the entries from"])
@on_virtual_time
async def test_blocks_that_are_missing_or_out_of_order_are_damage(tmp_path, text):
    def change(frames):
        *_, first, second = places_of(form.BLOCK, frames)
        if "another" in text:
            frames[first], frames[second] = frames[second], frames[first]
        else:
            del frames[second]

    async with three_segments(tmp_path):
        change_frames(tmp_path, change)
    with pytest.raises(wp.Corrupt, match=text):
        await (await copy_in(tmp_path)).fold(())


@pytest.mark.deep
@on_virtual_time
async def test_a_trimmed_log_is_folded_from_any_intact_checkpoint_within_it(tmp_path):
    async with busy_service() as (cluster, member, _):
        await back_up(cluster, tmp_path)
        expected, earliest = member.leader.sequencer.fold.copy(), await cluster.log.earliest()
    log = await copy_in(tmp_path)
    refs = DirectorySource(tmp_path).index.backup.checkpoints[LOG]
    older, newer = sorted(name for name in log.objects if name.startswith(checkpoints.PREFIX))
    assert log.earliest == earliest
    assert await log.fold(refs) == expected
    log.objects[checkpoints.name_of(log.next_seq + 1, "ahead")] = log.objects[newer]
    damage(log, newer)
    assert await log.fold(refs) == await log.fold(()) == expected
    damage(log, older)
    with pytest.raises(wp.Corrupt, match="has no usable checkpoint"):
        await log.fold(refs)


@on_virtual_time
async def test_a_read_never_goes_beyond_its_object():
    async def read(start, length):
        return b"abcd, and the next frame"[start : start + length]

    log = stored_logs.StoredLog(LOG, VirtualRuntime())
    log.objects["a"] = Extent(4, read)
    assert [await log.read_object("a", *part) for part in ((), (1, 3))] == [b"abcd", b"bcd"]
    for wrong in (("b",), ("a", 2, 3), ("a", 5)):
        with pytest.raises(wp.Corrupt, match="lacks object"):
            await log.read_object(*wrong)
