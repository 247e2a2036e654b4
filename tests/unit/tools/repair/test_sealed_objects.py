"""A damaged sealed object is rewritten with exactly its old bytes, or left as it is."""

from dataclasses import replace

import pytest
from tests.unit.tools.repair.kit import a_store

import woodpecker as wp
from woodpecker.log.integrity.repair import repair_segment
from woodpecker.log.rules.staleness import StaleMetadata
from woodpecker.testing.virtual import on_virtual_time

DAMAGE = wp.Corrupt("a bit has flipped", where="somewhere")


async def with_damage(store, **options):
    """Damage the footer of the second segment. Return the log, that segment and its old bytes."""
    log = await store.client.create_log("a", **options)
    for producer in "pq":
        async with log.open_writer(producer=producer) as writer:
            for number in range(3):
                await writer.append_many([b"x" * 5_000 * number], sequence=number)
    await store.client.run_background()
    segment = (await store.manifest("a")).segments[1]
    sound = await stored(store, segment)
    await store.flip(segment.sealed.key)
    return log, segment, sound


async def stored(store, segment):
    return bytes((await store.objects.get(segment.sealed.key))[0])


@pytest.mark.deep
@pytest.mark.parametrize("mode", ["file", "object"])
async def test_blocks_are_salvaged_with_and_without_padding(tmp_path, mode):
    async with a_store(tmp_path) as store:
        log, segment, sound = await with_damage(store, mode=mode)
        assert (await log.verify(repair=True)).repaired == (segment.sealed.key,)
        assert await stored(store, segment) == sound


@on_virtual_time
async def test_an_object_is_not_replaced_by_one_that_the_manifest_does_not_describe():
    async with a_store() as store:
        _, segment, sound = await with_damage(store)
        damaged, other = await stored(store, segment), replace(segment.sealed, size=len(sound) + 1)
        with pytest.raises(wp.Corrupt, match="entries 3 to 5"):
            await repair_segment(
                store.env, await store.manifest("a"), replace(segment, sealed=other), DAMAGE
            )
        assert await stored(store, segment) == damaged


@on_virtual_time
async def test_old_metadata_does_not_make_entries_count_as_lost(monkeypatch):
    async def refuse(*_):
        raise StaleMetadata("the metadata is old")

    async with a_store() as store:
        _, segment, _ = await with_damage(store)
        monkeypatch.setattr("woodpecker.log.integrity.repair.register_before", refuse)
        with pytest.raises(StaleMetadata):
            await repair_segment(store.env, await store.manifest("a"), segment, DAMAGE)


@on_virtual_time
async def test_the_first_retained_segment_is_repaired_and_a_trimmed_one_is_no_damage():
    async with a_store() as store:
        log, segment, sound = await with_damage(store)
        before = await store.manifest("a")
        await log.trim(3)
        await store.client.run_background()
        await repair_segment(store.env, await store.manifest("a"), segment, DAMAGE)
        assert await stored(store, segment) == sound
        with pytest.raises(wp.NotFound, match="trimmed"):
            await repair_segment(store.env, before, before.segments[0], DAMAGE)


@pytest.mark.parametrize("is_acknowledged", [False, True])
@on_virtual_time
async def test_an_upload_that_vanishes_is_repeated_or_reported(is_acknowledged, monkeypatch):
    async def vanish(*_):
        monkeypatch.undo()
        if not is_acknowledged:
            raise wp.OutcomeUnknown("no answer")

    async with a_store() as store:
        _, segment, sound = await with_damage(store)
        monkeypatch.setattr(store.objects, "write_stream", vanish)
        repair = repair_segment(store.env, await store.manifest("a"), segment, DAMAGE)
        if is_acknowledged:
            with pytest.raises(wp.Corrupt, match="cannot be repaired"):
                await repair
        else:
            await repair
            assert await stored(store, segment) == sound
