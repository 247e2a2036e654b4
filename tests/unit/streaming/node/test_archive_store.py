"""How a leader reads, writes and records the objects of its archive, and remembers damage."""

import asyncio
import random
from itertools import combinations
from types import SimpleNamespace

import pytest
from msgspec import structs
from tests.unit.streaming.core.test_joining import a_fold
from tests.unit.streaming.node.archive_kit import (
    TWO_BLOCKS,
    archive_reads,
    object_of,
    put_on_disk,
    rewrite,
)
from tests.unit.streaming.node.kit import VCID
from tests.unit.streaming.node.test_archive_joining import cut_at, fill, slices_of
from tests.unit.streaming.node.test_archive_proofs import stream_object
from tests.unit.streaming.node.test_archive_rounds import OTHER, copied, shared_log, write_object

from woodpecker.errors import Corrupt, NotFound, NotWritten
from woodpecker.log.objects import LogObjects
from woodpecker.streaming.core.archive.joining import JOINS_BIT
from woodpecker.streaming.core.archive.records import Extension, Policy, Replacement
from woodpecker.streaming.core.archive.rules import name_of
from woodpecker.streaming.node.archive import store
from woodpecker.streaming.node.archive.damage import DamagedSlices
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time


@pytest.mark.parametrize(
    "portions", [[], [[10]], [[11], [1]], [[4, 6], [1, 9], [1]], [[1], [30], [5, 5]], [[6], [5]]]
)
def test_portions_keep_every_item_in_order_and_are_as_full_as_their_limit_allows(portions):
    items = [SimpleNamespace(size_bytes=size) for portion in portions for size in portion]
    assert [[one.size_bytes for one in some] for some in store.in_portions(items, 10)] == portions


async def bytes_of(cluster, member, one):
    data = await cluster.log.objects.get(object_of(member, one))
    return bytes(data[one.at : one.at + one.size_bytes])


@on_virtual_time
async def test_a_read_stays_within_its_slice():
    async with shared_log(**TWO_BLOCKS) as (cluster, member, producing):
        await fill(member, producing, 6)
        one, read = slices_of(member)[1], member.leader.archive.read
        whole = await bytes_of(cluster, member, one)
        assert await read(one) == whole
        assert await read(one, 7) == await read(one, 7, 1 << 20) == whole[7:]
        assert await read(one, 7, 20) == whole[7:27]


@on_virtual_time
async def test_a_short_object_is_corrupt_and_one_that_is_no_longer_used_is_not_found():
    async with shared_log(**TWO_BLOCKS) as (cluster, member, producing):
        await fill(member, producing, 4)
        (first, last), archive = slices_of(member), member.leader.archive
        end = last.at + last.size_bytes
        await rewrite(cluster, object_of(member, last), lambda data: data[: end - 1])
        assert len(await archive.read(first)) == first.size_bytes
        with pytest.raises(Corrupt, match="too short"):
            await archive.read(last)
        unused = structs.replace(first, token=first.token + 1)
        with pytest.raises(NotFound):
            await archive.read(unused)
        assert list(await archive.read_many([last, unused])) == []
        assert list(await archive.read_many([first, unused])) == [first.location]


@on_virtual_time
async def test_any_slices_can_be_read_together():
    async with shared_log(**TWO_BLOCKS) as (cluster, member, producing):
        await fill(member, producing, 6)
        await fill(member, producing, 4)
        slices = slices_of(member)
        whole = {one.location: await bytes_of(cluster, member, one) for one in slices}
        for count in range(len(slices) + 1):
            for some in combinations(reversed(slices), count):
                before = archive_reads(member)
                found = await member.leader.archive.read_many(some)
                assert found == {one.location: whole[one.location] for one in some}
                assert archive_reads(member) - before == len({one.token for one in some})


@pytest.mark.parametrize(("beyond", "requests"), [(0, 1), (1, 2)])
@on_virtual_time
async def test_slices_that_are_far_apart_are_read_separately(monkeypatch, beyond, requests):
    async with shared_log(**TWO_BLOCKS) as (_, member, producing):
        await fill(member, producing, 8)
        *near, between, last = slices_of(member)
        monkeypatch.setattr(store, "GAP_BYTES", between.size_bytes - beyond)
        before = archive_reads(member)
        assert len(await member.leader.archive.read_many([*near, last])) == 3
        assert archive_reads(member) - before == requests


@on_virtual_time
async def test_only_the_present_slices_of_a_channel_are_listed():
    async with shared_log(archive_built_bytes=1) as (_, member, producing):
        await fill(member, producing, 2)
        await producing.put(b"a slice of one message")
        await copied(member)
        slices, is_listed = slices_of(member), member.leader.archive.is_listed
        await cut_at(member, 3)
        assert [is_listed(VCID, one) for one in slices] == [False, True, True]
        assert [is_listed(OTHER, one) for one in slices] == [False] * 3


@on_virtual_time
async def test_changes_that_the_archive_has_overtaken_are_not_recorded():
    async with shared_log(**TWO_BLOCKS) as (_, member, producing):
        await fill(member, producing, 6)
        archive, fold = member.leader.archive, member.leader.sequencer.fold
        first, second, third = slices_of(member)
        await cut_at(member, 6)
        stale, fresh = (
            Extension(vcid, one.end_seq - behind, fold.next_seq, one.end_offset, fold.low)
            for vcid, behind in ((VCID, 1), (OTHER, 0))
            for one in [fold.archives[vcid]]
        )
        assert archive.extend([stale, fresh], []) == [fresh]
        assert fold.archives[VCID].end_seq < fold.archives[OTHER].end_seq == fresh.end_seq
        gone, listed = (Replacement(VCID, (one.location,), ()) for one in (first, third))
        assert archive.replace([listed], [], {VCID: Policy(version=1)}) == []
        assert archive.replace([gone, listed], [], {VCID: Policy()}) == [listed]
        assert slices_of(member) == (second,)


@on_virtual_time
async def test_tokens_differ_and_tell_that_the_log_has_joins():
    async with shared_log() as (_, member, _):
        archive, tokens = member.leader.archive, set()
        for _ in range(50):
            with archive.new_object() as new:
                assert archive.pending == {new.token}
                tokens.add(new.token)
        assert (len(tokens), archive.pending) == (50, set())
        assert {token // JOINS_BIT for token in tokens} == {1}


async def build_object(member, new, parts):
    new.parts += parts
    new.size_bytes = sum(map(len, parts))
    await write_object(member, new)


BUILT_OR_STREAMED = pytest.mark.parametrize("write", [build_object, stream_object])
PARTS = [random.Random(size).randbytes(size) for size in (1, 99, 250, 0, 3, 398)]
WHOLE = b"".join(PARTS)


@BUILT_OR_STREAMED
@on_virtual_time
async def test_every_byte_of_an_object_that_takes_many_reads_is_compared(monkeypatch, write):
    monkeypatch.setattr(store, "STEP_BYTES", 50)
    monkeypatch.setattr(store, "READ_BYTES", 150)
    read, stored = LogObjects.read, WHOLE

    async def read_other(objects, name, *, start, length, storage):
        assert await read(objects, name, start=0, length=1 << 20, storage=storage) == WHOLE
        return stored[start : start + length]

    async with shared_log() as (_, member, _):
        archive = member.leader.archive
        monkeypatch.setattr(LogObjects, "read", read_other)
        with archive.new_object() as new:
            await write(member, new, PARTS)
        assert (new.stored.size_bytes, archive.written_bytes) == (len(WHOLE), len(WHOLE))
        changed = [
            WHOLE[:at] + bytes([WHOLE[at] ^ 1]) + WHOLE[at + 1 :] for at in range(0, 751, 50)
        ]
        for stored in [*changed, WHOLE[:-1]]:  # noqa: B007  read_other returns it
            with archive.new_object() as new, pytest.raises(Corrupt, match="its bytes"):
                await write(member, new, PARTS)
            assert new.stored is None
            # Otherwise the object would stay until the next sweep.
            assert archive.written[-1].token == new.token


@BUILT_OR_STREAMED
@on_virtual_time
async def test_an_object_that_does_not_fit_on_the_disk_is_not_written(write):
    async with shared_log() as (cluster, member, _):
        disk = await put_on_disk(member, 1 << 40)
        disk.others_bytes = disk.total_bytes - len(WHOLE)
        with member.leader.archive.new_object() as new, pytest.raises(NotWritten):
            await write(member, new, PARTS)
        assert await cluster.log.objects.list("archive/") == []


@on_virtual_time
async def test_a_stream_stops_when_another_program_fills_the_disk(monkeypatch):
    class Filling(list):
        def __iter__(self):
            for number, part in enumerate(list.__iter__(self)):
                disk.others_bytes = disk.total_bytes * (number >= 3)
                yield part

    monkeypatch.setattr(store, "ROOM_EVERY_BYTES", 200)
    async with shared_log() as (cluster, member, _):
        disk = await put_on_disk(member, 1 << 40)
        with member.leader.archive.new_object() as new, pytest.raises(NotWritten):
            await stream_object(member, new, Filling([bytes(100)] * 5))
        assert await cluster.log.objects.list("archive/") == []


@on_virtual_time
async def test_an_object_is_named_after_its_leader_and_an_empty_one_is_not_written():
    async with shared_log() as (cluster, member, _):
        archive = member.leader.archive
        with archive.new_object() as empty, archive.new_object() as new:
            await build_object(member, empty, [])
            await build_object(member, new, PARTS)
        assert (empty.stored, new.stored.leader_tick) == (None, archive.leader_tick)
        assert [one.name for one in await cluster.log.objects.list("archive/")] == [
            name_of(new.stored)
        ]


@on_virtual_time
async def test_a_damaged_slice_is_left_alone_for_a_while_and_forgotten_unless_it_fails_again():
    fold = a_fold([10, 10, 10])
    damaged, (sound, once, again) = (
        DamagedSlices("log", fold, VirtualRuntime(), retry_ms=10_000),
        fold.archives[0].slices,
    )
    assert not damaged.any_of([sound, once])
    for one in (once, again):
        damaged.add(0, one.location, "an error")
    await asyncio.sleep(9)
    assert [damaged.has(one) for one in (sound, once, again)] == [False, True, True]
    assert (damaged.any_of([sound]), damaged.any_of([sound, once])) == (False, True)
    assert (damaged.has_any(0), damaged.has_any(1)) == (True, False)
    await asyncio.sleep(2)
    assert (damaged.has(once), damaged.count()) == (False, 2)
    damaged.add(0, again.location, "an error")
    await asyncio.sleep(9.5)
    assert (damaged.has(again), damaged.count()) == (True, 1)


@on_virtual_time
async def test_a_slice_that_is_no_longer_listed_does_not_count_as_damaged(caplog):
    fold = a_fold([10, 10, 10])
    damaged = DamagedSlices("log", fold, VirtualRuntime(), retry_ms=10_000)
    first, second, _ = fold.archives[0].slices
    damaged.add(0, first.location, "an error")
    fold.archives.drop_below(0, 0, second.end_offset)
    damaged.add(0, second.location, "an error")
    assert (damaged.has(second), damaged.count(), len(caplog.records)) == (False, 0, 1)


@on_virtual_time
async def test_room_is_spare_only_if_it_leaves_the_headroom_alone():
    async with shared_log() as (_, member, _):
        disk = await put_on_disk(member, 1 << 40)
        assert await member.leader.archive.has_spare_room(1000)
        disk.others_bytes = disk.total_bytes - (await disk.measure("")).headroom_bytes
        assert not await member.leader.archive.has_spare_room(1000)


@on_virtual_time
async def test_a_slice_says_where_its_last_message_ends():
    async with shared_log() as (_, member, producing):
        await producing.put(b"a", b"b", txn_number=0, begin=True, commit=True)
        await copied(member)
        assert slices_of(member)[0].end_index == 2
