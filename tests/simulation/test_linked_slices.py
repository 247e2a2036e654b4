"""Slices that refer to linked files lose nothing, and keep nothing for longer than others do."""

import asyncio
from dataclasses import replace

import pytest
from tests.kit.sim.stores import Stores, run_on_stores
from tests.kit.sim.world import World
from tests.simulation.linked_store import (
    KAFKA,
    LARGE_BYTES,
    NATIVE,
    SMALL,
    Sent,
    faster,
    filled,
)
from tests.tiers import first_in_ci
from tests.unit.streaming.erasure_kit import contents_of, holding
from tests.unit.tools.backup.place_kit import Site, ignore
from tests.unit.tools.repair.kit import Store

import woodpecker as wp
from woodpecker.log.rules.ids import Kind
from woodpecker.streaming import standalone
from woodpecker.streaming.client.connection.calls import ask_owner
from woodpecker.streaming.core.splits.slots import slot_of
from woodpecker.streaming.requests.splits import Portion, SplitLog
from woodpecker.tools.backup.parts import Parts, restore_parts
from woodpecker.tools.backup.restoring import Choices, restore_all
from woodpecker.tools.backup.sources import open_backup

# Idling costs CPU time, so the background work and the manual's times are both shortened.
SPEED, HOUR_S = 20, 3
NO_AGING_S = 3600


@pytest.fixture
def play(monkeypatch):
    """Return a function that runs a scenario on channels with linked slices."""

    def run(scenario, hour_s=HOUR_S, speed=SPEED, mode=Kind.FILE):
        async def main(stores):
            stores.bucket.links = True
            async with filled(stores.connect()) as channels:
                channels.stores = stores
                channels.wait = lambda minutes, hours=0: asyncio.sleep(
                    60 * minutes / speed + hours * hour_s
                )
                await scenario(channels)

        settings = faster(speed, archive_dead_age_ms=24_000 * hour_s, archive_link_round_bytes=1)
        monkeypatch.setattr(standalone, "SETTINGS", settings)
        run_on_stores(mode, main)

    return run


def stored_of(channels, messages):
    """Return those of the messages of which any object or record has a piece."""
    contents = list(contents_of(channels.stores.fleet.world, channels.stores))
    return [one for one in messages if holding(contents, [one.trace])]


async def restart(channels):
    await channels.start(channels.stores.connect())


async def split(channels, name=KAFKA):
    """Both halves refer to one file."""
    slot = slot_of((await channels.client.open_channel(name)).vcid)
    portions = [Portion(node=standalone.NAME, slots=[slot])]
    order = SplitLog(pchannel="p0", term=channels.leaders[0].term, portions=portions)
    await ask_owner(channels.client.environment, "p0", order, "split", changes=True)
    await channels.until(lambda: len(channels.leaders) == 2)


async def split_and_deletion(channels):
    """The half that stores the file needs it no longer."""
    await split(channels)
    for name in (NATIVE, SMALL):
        await channels.client.delete_channel(name)
        channels.forget(name)
    await channels.wait(5)


async def added_partitions(channels):
    for name in (NATIVE, KAFKA):
        await channels.client.alter_channel(name, partitions=3)


async def back_up(channels):
    """Back up while the log still has a segment that is linked."""
    await channels.fill(is_trimmed=False)
    site = Site(channels.service.runtime, channels.store, None)
    assert not (await site.back_up()).caveat
    place = site.place()
    return await open_backup(place, await place.find(None))


async def restore(channels):
    backup = await back_up(channels)
    channels.stores = Stores(World(asyncio.get_running_loop(), 1), Kind.FILE)
    channels.stores.bucket.links = True
    async with channels.stores.connect() as store:
        await restore_all(store, backup, ignore, Choices())
    await restart(channels)


async def restore_of_channels(channels):
    backup = await back_up(channels)
    for name in (NATIVE, KAFKA):
        await channels.client.delete_channel(name)
        parts = Parts(channels={name: name})
        await restore_parts(channels.store, channels.client.environment, backup, parts, ignore)


async def lost_metadata(channels):
    await channels.stop()
    async with channels.stores.connect(background=False) as client:
        await Store(client).put_back()
        await Store(client).repair()
    await restart(channels)


def name_of(value):
    if isinstance(value, tuple | list):
        return "+".join(map(name_of, value))
    return getattr(value, "__name__", str(value))


EVENTS = [
    [added_partitions, split_and_deletion, restart],
    [split, restore],
    [restore_of_channels],
    [lost_metadata],
]


@pytest.mark.parametrize("events", first_in_ci(3, EVENTS), ids=name_of)
def test_linked_slices_survive(play, events):
    async def scenario(channels):
        first = channels.linked()
        for event in events:
            await event(channels)
            await channels.check()
        await channels.fill()
        await channels.check()
        await channels.wait(15, hours=19)
        assert first.isdisjoint(channels.linked())
        assert stored_of(channels, channels.aborted) == []
        await channels.check()

    # A repair cannot look into the simulator's stand-in for a buffer.
    play(scenario, mode=Kind.OBJECT if lost_metadata in events else Kind.FILE)


def test_a_backup_holds_a_file_that_two_logs_share_once_and_nothing_erased(play):
    async def scenario(channels):
        await split(channels)
        site = Site(channels.service.runtime, channels.store, None)
        await site.back_up()
        copies = [b"".join(one.data for one in site.bucket.objects.values())]
        await channels.client.delete_channel(SMALL, erase=True)
        site = Site(channels.service.runtime, channels.store, None)
        await site.back_up()
        copies += [b"".join(one.data for one in site.bucket.objects.values())]
        dead = [*channels.forget(SMALL), *channels.aborted]
        assert [one for one in dead if one.trace in copies[1]] == []
        linked = [one for sent in channels.sent.values() for one in sent[:4]]
        assert {copy.count(one.trace) for one in linked for copy in copies} == {1}

    play(scenario, NO_AGING_S)


def test_compaction_that_is_turned_on_keeps_the_newest_values(play):
    async def scenario(channels):
        removed = []
        for (name, _), sent in channels.sent.items():
            await channels.client.alter_channel(name, compact=True)
            newest = {one.key: one for one in sent}
            removed += [one for one in sent if newest[one.key] is not one]
            sent[:] = [one for one in sent if newest[one.key] is one]
        await channels.wait(15)
        await channels.check()
        assert stored_of(channels, removed) == []

    play(scenario)


def test_a_retention_by_size_counts_the_linked_bytes(play):
    limit_bytes = 20 * LARGE_BYTES

    async def scenario(channels):
        await channels.fill()
        await channels.fill()
        for name in (NATIVE, KAFKA):
            await channels.client.alter_channel(name, retention_bytes=limit_bytes)
        await channels.wait(5)
        for (name, partition), sent in channels.sent.items():
            if name != SMALL:
                removed = len(sent) - len(await channels.read(name, partition))
                del sent[:removed]
                assert removed and limit_bytes <= sum(len(one.payload) for one in sent)
        await channels.check()

    play(scenario, NO_AGING_S)


def test_a_flipped_bit_costs_only_its_batch_even_after_the_release(play):
    name = KAFKA

    async def scenario(channels):
        objects, sent = channels.stores.bucket.objects, channels.sent.pop((name, 0))
        found = await channels.read(name, 0)
        (key,) = holding(((key, one.data) for key, one in objects.items()), [sent[0].trace])
        assert int(key[-16:], 16) in channels.linked()
        data = bytearray(objects[key].data)
        data[data.index(sent[0].trace)] ^= 1
        objects[key] = replace(objects[key], data=bytes(data))
        await restart(channels)
        site = Site(channels.service.runtime, channels.store, None)
        with pytest.raises(wp.Corrupt, match=f"channel '{name}'.* damaged.*channel verify"):
            await site.back_up()
        whole = 3  # the first message of the second batch
        for hours, named in ((0, key[-16:]), (24, "")):
            await channels.wait(0, hours)
            with pytest.raises(wp.Corrupt, match=rf"{named}.* offsets 0 to 2 fail"):
                await channels.verify(name)
            with pytest.raises(wp.Corrupt):
                await channels.read(name, 0)
            rest = await channels.read(name, 0, found[whole].position)
            assert [*map(Sent.of, rest)] == sent[whole:]
            for other in channels.sent:
                assert [*map(Sent.of, await channels.read(*other))] == channels.sent[other]

    play(scenario)


async def delete(channels, name):
    await channels.client.delete_channel(name)


async def erase(channels, name):
    await channels.client.delete_channel(name, erase=True)


async def erase_while_linking(channels, name):
    """The newest messages are in a segment that the erasure's own round links."""
    await channels.write()
    channels.removed += channels.forget(name)
    await erase(channels, name)


async def erase_after_a_split(channels, name):
    await split(channels, name)
    await erase(channels, name)


async def expire(channels, name):
    await channels.client.alter_channel(name, retention_age_s=1)


async def trim(channels, name):
    await (await channels.client.open_channel(name)).trim("latest")


# What is removed, and the manual's time for it in minutes and hours. NATIVE has most of the file.
REMOVALS = [
    (delete, (SMALL,), 15, 18),
    (trim, (NATIVE, KAFKA), 15, 0),
    (erase_while_linking, (SMALL,), 0, 0),
    (expire, (KAFKA,), 15, 18),
    (erase, (SMALL,), 0, 0),
    (erase_after_a_split, (KAFKA,), 0, 0),
]


def removing(remove, names, minutes, hours):
    async def scenario(channels):
        channels.removed = [one for name in names for one in channels.forget(name)]
        assert stored_of(channels, channels.removed) == channels.removed
        for name in names:
            await remove(channels, name)
        await channels.wait(minutes, hours)
        assert stored_of(channels, channels.removed) == []
        await channels.check()

    return scenario


@pytest.mark.parametrize(
    ("remove", "names", "minutes", "hours"), first_in_ci(3, REMOVALS), ids=name_of
)
def test_removed_messages_leave_linked_files_in_time(play, remove, names, minutes, hours):
    play(removing(remove, names, minutes, hours), HOUR_S if hours else NO_AGING_S)


@pytest.mark.slow
def test_they_do_so_with_the_default_intervals_too(play):
    play(removing(*REMOVALS[0]), hour_s=30, speed=1)
