"""A node writes its dead journal files again, and starts from them as from new ones."""

import asyncio
import shutil
from itertools import product

import pytest
from tests.unit.log.journal.node_kit import NAME, Writer

from woodpecker.base.host.filesystems import LOCAL_FILE_SYSTEMS
from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.log.formats.messages import Appended, RefusedReply
from woodpecker.log.journal import disk_files
from woodpecker.log.journal.disk import UNIT_BYTES
from woodpecker.log.journal.disk_files import DirectoryDisk
from woodpecker.log.journal.node import Node
from woodpecker.log.journal.settings import NodeSettings
from woodpecker.log.rules import spares

SETTINGS = NodeSettings(node="n1", file_bytes=1 << 20, keep_free_bytes=0)


class Used:
    """A node whose current and next file were written before, and a segment that begins in the current one."""

    def __init__(self, node, path):
        self.node, self.path, self.blocks = node, path, []
        self.incarnation = node.identity.incarnation

    async def fill(self):
        for segment in range(8):
            self.writer, self.blocks = Writer(self.incarnation, segment_id=segment, name=NAME), []
            await self.node.set_floor(self.writer.log_id, segment)
            await self.settled(max(1, (segment + 1) // 2))
            # The last one is small: old records lie behind it.
            await self.append(400_000 if segment < 7 else 100)
        assert len(list(self.path.glob("*.used"))) == 2

    async def settled(self, number):
        """Until that file and the next one are the only ones; each takes two of these segments."""
        self.current = self.path / f"{number:012d}.journal"
        while True:
            await asyncio.sleep(0.05)
            files = [*self.path.glob("*.journal"), *self.path.glob("*.used")]
            if {int(one.name[:12]) for one in files} == {number, number + 1}:
                return

    async def append(self, size_bytes):
        self.blocks.append(self.writer.pack(size_bytes))
        # The node refuses blocks until it has prepared its next file, so retry as a writer does.
        async with asyncio.timeout(20):
            while True:
                answer, _ = await self.writer.append(self.node, self.blocks[-1])
                if not (isinstance(answer, RefusedReply) and answer.code == "overloaded"):
                    break
                await asyncio.sleep(0.02)
        assert isinstance(answer, Appended)

    def crashed(self, current=None):
        """The directory as a crash leaves it."""
        copy = self.path.with_name("crashed")
        shutil.rmtree(copy, ignore_errors=True)
        shutil.copytree(self.path, copy)
        if current is not None:
            (copy / self.current.name).write_bytes(current)
        return copy

    async def started(self, path):
        """The blocks that a node finds there, and whether it says that it has forgotten nothing."""
        node = await Node.open(DirectoryDisk(path), SystemRuntime(), settings=SETTINGS)
        try:
            await self.writer.fence(node)
            return await self.writer.read_all(node), node.identity.incarnation == self.incarnation
        finally:
            await node.close()


@pytest.fixture
async def used(tmp_path, monkeypatch):
    monkeypatch.setattr(spares, "FREE_BYTES", 0)
    monkeypatch.setattr(disk_files, "IN_PLACE_FILE_SYSTEMS", LOCAL_FILE_SYSTEMS)
    node = await Node.open(DirectoryDisk(tmp_path / "node"), SystemRuntime(), settings=SETTINGS)
    found = Used(node, tmp_path / "node")
    await found.fill()
    yield found
    await node.close()


def units_of(path):
    data = path.read_bytes()
    return [data[at : at + UNIT_BYTES] for at in range(0, len(data), UNIT_BYTES)]


async def one_write(used):
    """The units of the file after one more block, and what stood before in those that changed."""
    before = units_of(used.current)
    await used.append(6000)
    after = units_of(used.current)
    return after, {at: unit for at, unit in enumerate(before) if unit != after[at]}


async def test_a_crash_costs_neither_a_block_nor_the_incarnation(used):
    assert await used.started(used.crashed()) == (used.blocks, True)


async def test_however_a_write_is_torn_those_before_it_stay(used):
    after, changed = await one_write(used)
    assert len(changed) == 3, "a group of two units, and the mark"
    for reached in product([False, True], repeat=3):
        old = {at: changed[at] for at, has in zip(changed, reached, strict=True) if not has}
        torn = b"".join(old.get(at, unit) for at, unit in enumerate(after))
        blocks, is_whole = await used.started(used.crashed(torn))
        assert blocks == (used.blocks if all(reached[:2]) else used.blocks[:-1]), reached
        assert is_whole == (all(reached) or not (reached[0] or reached[2])), reached


async def test_damage_to_any_unit_of_the_last_write_is_noticed(used):
    after, changed = await one_write(used)
    for at in changed:
        damaged = b"".join([*after[:at], bytes(UNIT_BYTES), *after[at + 1 :]])
        assert not (await used.started(used.crashed(damaged)))[1]


@pytest.mark.parametrize("is_torn", [False, True])
async def test_the_mark_that_a_lost_write_leaves_is_not_the_end(used, is_torn):
    _, changed = await one_write(used)
    after, last = await one_write(used)
    if is_torn:
        after[max(last)] = last[max(last)]
    after[min(changed)] = changed[min(changed)]
    assert not (await used.started(used.crashed(b"".join(after))))[1]


async def test_a_node_that_stops_while_it_makes_a_file_leaves_no_old_records(used):
    (used.path / f"000000000001.{'0' * 32}.used").touch()  # an older version deleted its file
    await used.append(400_000)
    await used.append(400_000)
    await used.node.close()
    assert {one.suffix for one in used.path.iterdir()} == {"", ".journal"}


async def test_a_stored_mark_is_understood(tmp_path):
    await (await Node.open(DirectoryDisk(tmp_path), SystemRuntime(), settings=SETTINGS)).close()
    token = "0123456789abcdef" * 2
    (tmp_path / f"000000000007.{token}.used").touch()
    units = (b"own", b"WPUSED1\n" + token.encode(), b"old", b"WPUSED1\n" + b"f" * 32)
    path = tmp_path / "000000000007.journal"
    path.write_bytes(b"".join(unit.ljust(4096, b"\0") for unit in units))
    disk = DirectoryDisk(tmp_path)
    await (await disk.open(7)).close()
    await disk.close()
    assert path.read_bytes() == b"own".ljust(4096, b"\0")


async def test_a_spare_that_no_new_file_needs_is_deleted(used, monkeypatch):
    monkeypatch.setattr(disk_files, "SPARE_S", 0.2)
    for segment in (8, 9):
        used.writer = Writer(used.incarnation, segment_id=segment, name=NAME)
        for _ in range(2):
            await used.append(400_000)
    before = used.current
    await used.node.set_floor(used.writer.log_id, 10)
    async with asyncio.timeout(20):
        while before.exists() or before.with_suffix(".new").exists():
            await asyncio.sleep(0.02)


async def test_replaced_files_keep_the_live_blocks_and_no_dead_one(used):
    dead = used.blocks[0]
    used.writer, used.blocks = Writer(used.incarnation, segment_id=8, name=NAME), []
    await used.append(100)
    await used.node.set_floor(used.writer.log_id, 8)

    def written_bytes():
        return b"".join(path.read_bytes() for path in used.path.iterdir()).replace(b"\0", b"")

    assert dead.replace(b"\0", b"") in written_bytes()
    assert len(written_bytes()) > 400_000
    async with asyncio.timeout(60):
        await used.node.upkeep.replace_files()
    assert dead.replace(b"\0", b"") not in written_bytes()
    assert len(written_bytes()) < 20_000
    assert await used.started(used.crashed()) == (used.blocks, True)
