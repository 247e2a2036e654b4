"""Verifying passes every sound archive, and names whatever is damaged or listed wrongly."""

import re
from contextlib import asynccontextmanager

import pytest
from msgspec import structs
from tests.unit.streaming.node import test_freeing as freeing
from tests.unit.streaming.node.archive_kit import (
    TWO_BLOCKS,
    join_of,
    object_of,
    rewrite,
    spoil,
    verified,
    verifier_of,
)
from tests.unit.streaming.node.kit import VCID
from tests.unit.streaming.node.test_archive_joining import cut_at, fill, slices_of
from tests.unit.streaming.node.test_archive_rounds import (
    OTHER,
    copied,
    entries_of,
    shared_log,
    write_object,
)

from woodpecker.errors import Corrupt
from woodpecker.log.integrity import large_objects
from woodpecker.log.objects import LogObjects
from woodpecker.log.rules.staleness import StaleMetadata, closed_error
from woodpecker.streaming.codec.slices import decode_index, joined_slice
from woodpecker.streaming.core.archive.records import Policy, Replacement
from woodpecker.streaming.core.batch_meta import Trim
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.node.archive import verify
from woodpecker.streaming.node.archive.verify import Verified
from woodpecker.testing.virtual import on_virtual_time


@asynccontextmanager
async def three_slices():
    async with shared_log(**TWO_BLOCKS) as (cluster, member, producing):
        await fill(member, producing, 6)
        assert [one.messages for one in slices_of(member)] == [6, 6, 6]
        yield cluster, member


async def complaint(verifier, into=None):
    with pytest.raises(Corrupt) as raised:
        await verifier.verify(VCID, into or Verified())
    return raised.value


def ranges_in(error):
    return re.findall(r"\d+ to \d+", str(error))


@pytest.mark.parametrize("part_bytes", [1, 1 << 20])
@on_virtual_time
async def test_sound_channels_add_up_their_slices_messages_and_bytes(monkeypatch, part_bytes):
    monkeypatch.setattr(large_objects, "PART_BYTES", part_bytes)
    async with three_slices() as (cluster, member):
        verifier, found = await verifier_of(cluster), Verified()
        for vcid in (VCID, OTHER):
            await verifier.verify(vcid, found)
        stored_bytes = member.leader.sequencer.fold.archive_objects.stored_bytes
        assert found == Verified(slices=4, messages=19, bytes=stored_bytes)


@pytest.mark.parametrize(
    ("offsets", "named", "sound"),
    [
        ([0], ["0 to 2"], 2),
        ([7], ["6 to 8"], 2),
        ([9], ["9 to 11"], 2),
        ([6, 11], ["6 to 11"], 2),
        ([5, 15], ["3 to 5", "15 to 17"], 1),
    ],
)
@on_virtual_time
async def test_all_damaged_blocks_are_named_and_the_sound_slices_counted(offsets, named, sound):
    async with three_slices() as (cluster, _):
        await spoil(cluster, *offsets)
        error = await complaint(await verifier_of(cluster), found := Verified())
        assert ranges_in(error) == named
        assert (found.slices, found.messages) == (sound, 6 * sound)


@pytest.mark.parametrize("by", ["offset", "seq"])
@on_virtual_time
async def test_damage_stops_counting_once_its_whole_block_is_trimmed(by):
    async def trim(offset):
        if by == "offset":
            await cut_at(member, offset, entries)
        else:
            member.leader.sequencer.write_entry(Trim(before=entries[0].seq + offset), vcid=VCID)

    async with three_slices() as (cluster, member):
        entries = await entries_of(member)
        await spoil(cluster, 0)
        await trim(2)
        with pytest.raises(Corrupt, match="0 to 2"):
            await verified(cluster, member)
        await trim(3)
        assert (await verified(cluster, member)).messages == 15


@on_virtual_time
async def test_a_damaged_index_costs_its_whole_slice():
    async with three_slices() as (cluster, member):
        one = slices_of(member)[1]
        await rewrite(
            cluster, object_of(member, one), lambda data: data[: one.at] + b"?" + data[one.at + 1 :]
        )
        assert ranges_in(await complaint(await verifier_of(cluster))) == ["6 to 11"]


@pytest.mark.parametrize("most", [2, 4])
@on_virtual_time
async def test_a_lost_object_is_reported_with_its_slices_and_with_what_was_left_out(
    monkeypatch, most
):
    monkeypatch.setattr(verify, "MOST_NAMED", most)
    async with three_slices() as (cluster, member):
        await cluster.log.objects.delete(object_of(member, slices_of(member)[0]))
        error = await complaint(await verifier_of(cluster))
        assert ranges_in(error) == ["0 to 5", "6 to 11", "12 to 17"][:most]
        assert re.findall(r"from offset (\d+) on", str(error)) == (["12"] if most == 2 else [])
        assert "offsets 0 to 5" in error.where


@on_virtual_time
async def test_old_metadata_is_not_reported_as_damage(monkeypatch):
    async def refuse(*_, **__):
        raise closed_error("p0")

    async with three_slices() as (cluster, _):
        verifier = await verifier_of(cluster)
        await verifier.fold()
        monkeypatch.setattr(LogObjects, "read", refuse)
        assert isinstance(await complaint(verifier), StaleMetadata)


def shifted(value, field, by):
    return structs.replace(value, **{field: getattr(value, field) + by})


@on_virtual_time
async def test_a_list_that_does_not_match_the_slices_is_corrupt():
    async with three_slices() as (cluster, _):
        verifier = await verifier_of(cluster)
        archives = (await verifier.fold()).archives
        sound = archives[VCID]
        first, middle, last = sound.slices
        for field, by, text in [
            ("first_offset", -1, "overlaps"),
            ("first_seq", -1, "overlaps"),
            ("first_offset", 1, "does not hold"),
            ("first_seq", 1, "does not hold"),
            ("first_tick", 1, "does not hold"),
            ("end_offset", -1, "does not hold"),
            ("end_seq", -1, "does not hold"),
            ("last_tick", 1, "does not hold"),
            ("messages", 1, "does not hold"),
        ]:
            slices = first, shifted(middle, field, by), last
            archives[VCID] = structs.replace(sound, slices=slices)
            assert text in str(await complaint(verifier)), field
        exact = structs.replace(sound, end_seq=last.end_seq)
        for field in ("end_offset", "end_seq"):
            archives[VCID] = shifted(exact, field, -1)
            assert "overlaps" in str(await complaint(verifier)), field
        archives[VCID] = exact
        await verifier.verify(VCID, Verified())


async def replace_first_slice(member, entries, change_row=lambda row: row):
    """Record a slice whose digests are right, as a leader with a bug would."""
    store, old = member.leader.archive, slices_of(member)[0]
    writer = store.new_slice(VCID)
    for entry in entries:
        writer.add(entry)
    plain, (index, *blocks) = writer.finish(0, 0)
    first, *others = decode_index(index, plain)
    with store.new_object() as new:
        made, index = joined_slice(VCID, [old], [change_row(first), *others], new.token, 0)
        new.add_made(VCID, made, [index, *blocks])
        await write_object(member, new)
        assert store.replace([Replacement(VCID, (old.location,), (made,))], [new], {VCID: Policy()})


@pytest.mark.parametrize("field", ["offset", "seq", "tick"])
@on_virtual_time
async def test_a_message_that_does_not_follow_the_one_before_it_is_corrupt(field):
    async with three_slices() as (cluster, member):
        first, second, *_ = await entries_of(member)
        close = structs.replace(second, tick=first.last_tick + 1)
        await replace_first_slice(member, [first, shifted(close, field, -1)])
        with pytest.raises(Corrupt, match="out of order"):
            await verified(cluster, member)


@pytest.mark.parametrize("field", ["end_offset", "end_seq", "last_tick"])
@on_virtual_time
async def test_an_index_that_would_lead_a_reader_to_the_wrong_block_is_corrupt(field):
    async with three_slices() as (cluster, member):
        entries = (await entries_of(member))[:2]
        await replace_first_slice(member, entries, lambda row: shifted(row, field, -1))
        with pytest.raises(Corrupt, match="index is wrong"):
            await verified(cluster, member)


@on_virtual_time
async def test_a_join_meanwhile_counts_no_message_twice_and_later_rounds_are_left_out():
    async def one_more_slice():
        await producing.put(b"a", b"b")
        await copied(member)
        await member.leader.settled()

    async with shared_log(**TWO_BLOCKS) as (cluster, member, producing):
        for _ in range(2):
            await one_more_slice()
        verifier, old = await verifier_of(cluster), slices_of(member)
        await verifier.fold()
        second = object_of(member, old[1])
        await join_of(member, old).run()
        await one_more_slice()
        await cluster.log.objects.delete(second)
        await verifier.verify(VCID, found := Verified())
        assert found.messages == 4


@pytest.mark.parametrize("overtaken", [verify.FOLD_TRIES - 1, verify.FOLD_TRIES])
@on_virtual_time
async def test_a_checkpoint_that_a_trim_overtakes_is_loaded_again_a_few_times(
    monkeypatch, overtaken
):
    old, load = [Fold() for _ in range(overtaken)], verify.load_checkpoint

    async def load_old(*arguments):
        return old.pop() if old else await load(*arguments)

    async with freeing.shared_log() as (cluster, member, producing):
        await producing.put(b"a")
        await freeing.keep_sealing(cluster, 15)
        assert await cluster.log.earliest() > 0
        monkeypatch.setattr(verify, "load_checkpoint", load_old)
        if overtaken < verify.FOLD_TRIES:
            assert (await verified(cluster, member)).messages == 1
        else:
            assert "was trimmed" in str(await complaint(await verifier_of(cluster)))
