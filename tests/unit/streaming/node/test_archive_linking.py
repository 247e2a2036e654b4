"""Rounds that link their segments, and the release of those files, on virtual time."""

import asyncio
import random
from contextlib import asynccontextmanager

import pytest
from tests.unit.streaming.node.archive_kit import (
    DISK_OBJECTS,
    SHORT_BYTES,
    put_on_disk,
    rewrite,
    verified,
)
from tests.unit.streaming.node.kit import VCID, a_cluster, consume, produce, until
from tests.unit.streaming.node.test_archive_joining import cut_at, slices_of, stored_data
from tests.unit.streaming.node.test_archive_rounds import OTHER, QUICK, archived, copied, entries_of

from woodpecker.errors import Corrupt
from woodpecker.log.storage.memory import MemoryObjectStore
from woodpecker.observability.names import Counter
from woodpecker.streaming.core.archive import linking
from woodpecker.streaming.core.archive.records import Policy, SetPolicy
from woodpecker.streaming.core.archive.rules import name_of
from woodpecker.streaming.core.archive.search import Wanted
from woodpecker.streaming.core.batch_meta import Delete
from woodpecker.streaming.node.upkeep.metrics import Counts
from woodpecker.testing.virtual import on_virtual_time

LINKING = QUICK | {
    "archive_link_bytes": 1000,
    "archive_link_round_bytes": 1,
    "archive_block_bytes": 4000,
    "free_interval_ms": 1000,
    "free_patience_ms": 2000,
}
AGE_S = 80
AGING = {"archive_dead_age_ms": AGE_S * 1000}
MESSAGE_BYTES, KEYS = 2000, [b"k", b"l", b"m"]


@asynccontextmanager
async def linking_log(level=None, **settings):
    async with a_cluster(level=level, **LINKING | settings) as cluster:
        cluster.bucket.links = True
        member = await cluster.node("n1")
        await cluster.assign(member)
        for vcid in (VCID, OTHER):
            await cluster.create(member, vcid)
        yield cluster, member, await produce(cluster, member, "a")


def message(offset):
    return random.Random(offset).randbytes(MESSAGE_BYTES)


async def fill(member, producing, batches=4, first=0):
    """Send batches of three messages, each of which becomes a block, between small ones."""
    for offset in range(first, first + 3 * batches, 3):
        await producing.put(*map(message, range(offset, offset + 3)), keys=KEYS)
        await producing.put(b"neighbour", vcid=OTHER)
    await copied(member)


def expected(end, first=0):
    return [(offset, message(offset)) for offset in range(first, end)]


def files_of(member):
    return [obj for obj in member.leader.sequencer.fold.archive_objects.values() if obj.is_linked]


@pytest.fixture
def counted(monkeypatch):
    found, add = dict.fromkeys(Counter, 0), Counts.add

    def watched(counts, name, n=1, **labels):
        found[name] += n
        add(counts, name, n, **labels)

    monkeypatch.setattr(Counts, "add", watched)
    return found


@pytest.mark.parametrize("small", [{}, {"archive_object_bytes": 4000}, {"tail_bytes": 1}])
@on_virtual_time
async def test_large_batches_are_linked_and_are_read_without_the_log(small, counted):
    async with linking_log(**small) as (cluster, member, producing):
        await fill(member, producing)
        (file,) = files_of(member)
        assert file.live_bytes == counted[Counter.STREAM_ARCHIVE_LINKED] == 12 * MESSAGE_BYTES
        assert member.leader.archive.written_bytes < MESSAGE_BYTES
        assert not any(one.links for one in member.leader.sequencer.fold.archives[OTHER].slices)
        end_seq = slices_of(member)[-1].end_seq
        await until(lambda: member.leader.earliest >= end_seq)
        await cluster.release(member)
        await cluster.assign(member)
        consuming = await consume(cluster, member)
        assert await consuming.until(12) == [*map(message, range(12))]
        assert [got.key for got in consuming.got[1]] == KEYS * 4
        await consuming.close()
        assert (await verified(cluster, member)).messages == 12
        assert files_of(member) == [file]


@pytest.mark.parametrize(
    "why", ["level", "bucket", "off", "few", "mostly small", "compacted", "compressed", "short"]
)
@on_virtual_time
async def test_everything_else_is_copied(why):
    settings = {
        "level": {"level": 11},
        "off": {"archive_link_bytes": 0},
        "few": {"archive_link_round_bytes": 13 * MESSAGE_BYTES},
        "short": DISK_OBJECTS,
    }
    async with linking_log(**settings.get(why, {})) as (cluster, member, producing):
        cluster.bucket.links = why != "bucket"
        if why == "compacted":
            policy = Policy(compact=True, min_compaction_lag_ms=1 << 40)
            member.leader.sequencer.write_entry(SetPolicy(policy=policy), vcid=VCID)
        elif why == "compressed":
            await cluster.log.alter(compression="zstd")
        elif why == "short":
            await put_on_disk(member, SHORT_BYTES)
        elif why == "mostly small":
            await producing.put(*[bytes(100)] * 300, vcid=OTHER)
        await fill(member, producing)
        assert files_of(member) == []
        assert await archived(member) == expected(12)


@on_virtual_time
async def test_a_round_is_repeated_as_a_copy_if_the_link_is_refused(monkeypatch, counted):
    tries = []

    async def refuse(*_):
        tries.append(1)
        return False

    monkeypatch.setattr(MemoryObjectStore, "link", refuse)
    async with linking_log() as (_, member, producing):
        await fill(member, producing)
        await fill(member, producing, first=12)
        assert (files_of(member), tries, member.leader.archive.pending) == ([], [1], set())
        assert await archived(member) == expected(24)
        assert counted[Counter.BACKGROUND_ERRORS] == 0


@on_virtual_time
async def test_blocks_from_before_compression_was_turned_off_are_copied():
    async with linking_log(archive_min_age_ms=5000) as (cluster, member, producing):
        await cluster.log.alter(compression="zstd")
        member.leader.writer.roll()
        await asyncio.sleep(1)
        await producing.put(bytes(5000))
        await cluster.log.alter(compression="none")
        await copied(member)
        assert (files_of(member), await archived(member)) == ([], [(0, bytes(5000))])
        await asyncio.sleep(30)
        assert len(await cluster.log.objects.list("archive/")) == 1


@on_virtual_time
async def test_a_file_is_not_released_while_later_rounds_still_fill_it():
    async with linking_log(archive_min_age_ms=10_000, free_patience_ms=60_000) as (
        _,
        member,
        producing,
    ):
        await producing.put(*map(message, range(3)))
        await asyncio.sleep(8)
        await producing.put(*map(message, range(3, 12)))
        await until(lambda: files_of(member))
        (file,) = files_of(member)
        assert 2 * file.live_bytes < file.size_bytes
        await copied(member)
        await asyncio.sleep(5)
        assert [(one.token, one.live_bytes) for one in files_of(member)] == [
            (file.token, 12 * MESSAGE_BYTES)
        ]
        assert member.leader.archive.pending == set()


@on_virtual_time
async def test_messages_that_die_young_are_never_copied(counted):
    async with linking_log() as (cluster, member, producing):
        await fill(member, producing)
        member.leader.sequencer.write_entry(Delete(), vcid=VCID)
        await asyncio.sleep(30)
        assert message(0) not in await stored_data(cluster)
        assert counted[Counter.STREAM_ARCHIVE_LATE_COPIED] == 0


@pytest.mark.parametrize("object_bytes", [1 << 20, 8000])
@on_virtual_time
async def test_survivors_are_copied_once_into_a_joined_slice_in_time(object_bytes, counted):
    settings = AGING | {"archive_built_bytes": 5000, "archive_object_bytes": object_bytes}
    async with linking_log(**settings) as (cluster, member, producing):
        await fill(member, producing)
        member.leader.sequencer.write_entry(Delete(), vcid=OTHER)
        await asyncio.sleep(AGE_S / 2)
        assert [bool(one.links) for one in slices_of(member)] == [True] * 4
        assert b"neighbour" in await stored_data(cluster)
        await until(lambda: not files_of(member), within_s=AGE_S / 4 + 2)
        await asyncio.sleep(AGE_S / 8)
        assert b"neighbour" not in await stored_data(cluster)
        assert [one.links for one in slices_of(member)] == [None]
        assert counted[Counter.STREAM_ARCHIVE_LATE_COPIED] == 12 * MESSAGE_BYTES
        assert await archived(member) == expected(12)
        assert (await verified(cluster, member)).messages == 12


@on_virtual_time
async def test_a_half_dead_file_is_released_and_a_trimmed_slice_is_purged():
    async with linking_log(archive_built_bytes=5000, **AGING) as (cluster, member, producing):
        await fill(member, producing)
        await cut_at(member, 7)
        await asyncio.sleep(AGE_S / 2)
        assert files_of(member) == []
        assert [data for _, data in await archived(member)] == [*map(message, range(7, 12))]
        stored = await stored_data(cluster)
        assert [message(offset) in stored for offset in range(12)] == [False] * 7 + [True] * 5


@pytest.mark.parametrize("block_bytes", [4000, 10_000])
@on_virtual_time
async def test_merged_slices_keep_their_links_and_the_age_of_their_files(block_bytes, counted):
    settings = {"archive_object_bytes": 4000, "archive_block_bytes": block_bytes}
    async with linking_log(**settings) as (cluster, member, producing):
        await fill(member, producing, batches=10)
        before = files_of(member)
        await asyncio.sleep(5)
        assert len(slices_of(member)) < 4
        assert (files_of(member), counted[Counter.STREAM_ARCHIVE_LATE_COPIED]) == (before, 0)
        assert await archived(member) == expected(30)
        assert (await verified(cluster, member)).messages == 30


@on_virtual_time
async def test_compaction_that_is_turned_on_later_reads_the_linked_payloads():
    async with linking_log() as (_, member, producing):
        for offset in range(4):
            await producing.put(message(offset), keys=[b"%d" % (offset % 2)])
        await copied(member)
        assert files_of(member)
        member.leader.sequencer.write_entry(SetPolicy(policy=Policy(compact=True)), vcid=VCID)
        await asyncio.sleep(10)
        assert (files_of(member), await archived(member)) == ([], expected(4, first=2))


@on_virtual_time
async def test_a_flipped_bit_in_a_file_costs_one_block_and_verify_names_it():
    async with linking_log(**AGING) as (cluster, member, producing):
        await fill(member, producing)
        (file,), entries = files_of(member), await entries_of(member)
        spoiled = bytes([message(4)[0] ^ 1]) + message(4)[1:]
        await rewrite(cluster, name_of(file), lambda data: data.replace(message(4), spoiled))
        with pytest.raises(Corrupt, match=f"linked {file.token:016x}.* offsets 3 to 5 fails"):
            await verified(cluster, member)
        await asyncio.sleep(AGE_S)
        assert [one.token for one in files_of(member)] == [file.token]
        await cut_at(member, 6, entries)
        assert (await verified(cluster, member)).slices == 1
        await asyncio.sleep(AGE_S)
        assert (files_of(member), await archived(member)) == ([], expected(12, first=6))


@on_virtual_time
async def test_a_reader_is_told_which_file_is_missing():
    async with linking_log() as (cluster, member, producing):
        await fill(member, producing)
        (file,) = files_of(member)
        await cluster.log.objects.delete(name_of(file))
        with pytest.raises(Corrupt, match=f"is missing a file .*{name_of(file)}"):
            await member.leader.slices.block(VCID, Wanted(offset=0))


@on_virtual_time
async def test_a_log_releases_its_oldest_files_so_that_an_erasure_has_little_to_copy(counted):
    file_bytes = 12 * MESSAGE_BYTES
    async with linking_log(archive_unreleased_bytes=3 * file_bytes) as (_, member, producing):
        seen = []
        for number in range(5):
            await fill(member, producing, first=12 * number)
            seen += [file.token for file in files_of(member) if file.token not in seen]
            await until(lambda: len(files_of(member)) <= 2)
        assert [file.token for file in files_of(member)] == seen[3:]
        assert counted[Counter.STREAM_ARCHIVE_LATE_COPIED] == 3 * file_bytes
        member.leader.archive.figures.count(0)
        assert member.leader.archive.figures.unreleased_bytes == 2 * file_bytes
        assert await archived(member) == expected(60)


@on_virtual_time
async def test_a_log_at_its_bound_copies_until_it_has_released_enough(monkeypatch, counted):
    async with linking_log(archive_unreleased_bytes=12 * MESSAGE_BYTES) as (_, member, producing):
        with monkeypatch.context() as releases_are_behind:
            releases_are_behind.setattr(linking, "surplus_files", lambda *_: [])
            await fill(member, producing)
            first = files_of(member)
            await fill(member, producing, first=12)
            assert files_of(member) == first != []
        await until(lambda: not files_of(member))
        await fill(member, producing, batches=2, first=24)
        assert counted[Counter.STREAM_ARCHIVE_LINKED] == (12 + 6) * MESSAGE_BYTES
        assert await archived(member) == expected(30)
