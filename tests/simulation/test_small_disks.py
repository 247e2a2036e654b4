"""A disk that the retention fits never stalls, and freeing it early harms no reader or backup."""

import asyncio
from contextlib import suppress
from functools import partial

import pytest
from msgspec import structs
from tests.simulation.small_disk import (
    AMPLE_BYTES,
    LEAST_DISK_BYTES,
    MB,
    Topic,
    payload_of,
    play,
    run,
    until_resumed,
    without_stalls,
)
from tests.tiers import first_in_ci, in_ci, size
from tests.unit.streaming.node.test_metrics import Collector
from tests.unit.tools.backup.kit import Address, back_up, restored

import woodpecker as wp
from woodpecker.log.rules import disk_space
from woodpecker.log.rules.ids import Kind
from woodpecker.observability.names import Gauge
from woodpecker.server.findings.attention import needs_of
from woodpecker.streaming import standalone
from woodpecker.streaming.client.connection.calls import ask_coordinator
from woodpecker.streaming.core.archive import expiry
from woodpecker.streaming.core.cluster.disks import disks_of
from woodpecker.streaming.node.archive.store import ArchiveStore
from woodpecker.streaming.node.read.slices import Slices
from woodpecker.streaming.node.upkeep import dead_objects
from woodpecker.streaming.node.upkeep.freeing import Freeing
from woodpecker.streaming.node.upkeep.scheduler import Upkeep
from woodpecker.streaming.requests import DescribeCluster
from woodpecker.tools.backup.copying import _Copier

# A short disk links nothing, so these cases begin with an ample one.
LINKED = "itself, after linking"


@pytest.mark.parametrize("seed", in_ci([1], range(size(40, full=400))))
def test_nothing_is_lost_and_nothing_stalls(seed):
    play(seed)


@pytest.mark.slow
def test_a_disk_with_linked_files_becomes_short_without_a_stall():
    topics = [Topic(name, "size", 300 * MB, 20 * MB, partitions=2) for name in "ab"]
    topics.append(Topic("kept", None, 0, 2 * MB))

    async def main(machine):
        async def work(_, client, __):
            await without_stalls(topics, 20)
            assert machine.disk.links
            machine.disk.others_bytes = AMPLE_BYTES - LEAST_DISK_BYTES
            await without_stalls(topics, 40)

        await machine.until_killed(topics, work)
        async with machine.serving(topics) as (_, client):
            for one in topics:
                await one.check(client)

    run(Kind.FILE, 1, AMPLE_BYTES, main)


def fill_and_remedy(remedy, filler, mode=Kind.FILE):
    """Let two topics fill a disk together, and make room by giving up the first."""
    _, kept = topics = [Topic(name, None, 0, 20 * MB, partitions=2) for name in "ab"]

    async def main(machine):
        async def work(_, client, producers):
            now = asyncio.get_running_loop().time
            if filler == LINKED:
                await asyncio.sleep(25)
                assert machine.disk.links
                machine.disk.others_bytes = machine.disk.free_bytes - 500 * MB
            elif filler == "another program":
                await asyncio.sleep(15)
                machine.disk.others_bytes = machine.disk.free_bytes
            elif filler == "a slower program":
                await asyncio.sleep(15)
                machine.disk.others_bytes = machine.disk.free_bytes - 30 * MB
                while size_bytes := min(machine.disk.free_bytes, MB):
                    machine.disk.others_bytes += size_bytes
                    await asyncio.sleep(0.1)
            await asyncio.sleep(75)
            assert now() - max(kept.acked.values()) > 20
            producers["a"].cancel()
            await until_resumed(client, remedy, kept)

        await machine.until_killed(topics, work)

    run(mode, 1, AMPLE_BYTES if filler == LINKED else LEAST_DISK_BYTES // 2, main)


REMEDIES = [
    (remedy, filler, mode)
    for mode in (Kind.FILE, Kind.OBJECT, Kind.QUORUM)
    for filler in ("itself", "another program", "a slower program")
    for remedy in ("delete", "lower")
] + [(remedy, LINKED, Kind.FILE) for remedy in ("lower", "delete")]


@pytest.mark.parametrize(
    ("remedy", "filler", "mode"),
    in_ci([REMEDIES[0], REMEDIES[3], REMEDIES[5], REMEDIES[-1]], REMEDIES),
)
def test_writes_resume_within_a_minute_of_a_remedy(remedy, filler, mode):
    fill_and_remedy(remedy, filler, mode)


@pytest.mark.slow
def test_status_divides_the_space_and_warns_of_limits_that_cannot_fit():
    topics = [Topic(name, "size", 100 * MB, 10 * MB, partitions=2) for name in "ab"]

    async def main(machine):
        async def work(_, client, __):
            async def look():
                state = await ask_coordinator(client.environment, DescribeCluster(), "ask")
                return disks_of(state.pchannels), [one.text for one in needs_of(state, [])]

            await without_stalls(topics, 20)
            (disk,), needs = await look()
            assert (disk.limit_bytes, needs) == (200 * MB, [])
            assert min(disk.retained_bytes, disk.copying_bytes, disk.deleting_bytes) > 0
            used_bytes = disk.retained_bytes + disk.copying_bytes + disk.deleting_bytes
            assert used_bytes == pytest.approx(machine.disk.used_bytes, rel=0.2)
            await client.alter_channel("a", retention_bytes=400 * MB)
            await asyncio.sleep(5)
            assert "size limits add up to" in (await look())[1][0]
            for text in ("its disk is nearly full", "no room in /disk"):
                async with asyncio.timeout(120):
                    while text not in " ".join((await look())[1]):
                        await asyncio.sleep(1)

        await machine.until_killed(topics, work)

    run(Kind.OBJECT, 2, LEAST_DISK_BYTES // 2, main)


def test_a_full_disk_is_reported_as_such_until_it_has_room(caplog, monkeypatch):
    topic, seen = Topic("a", None, 0, 40 * MB, partitions=2), Collector()
    monkeypatch.setattr(standalone, "Member", partial(standalone.Member, observer=seen))

    async def main(machine):
        async def work(_, client, producers):
            async def problems():
                state = await ask_coordinator(client.environment, DescribeCluster(), "ask")
                return [one.text for one in needs_of(state, []) if one.level == "problem"]

            slowed = set()
            async with asyncio.timeout(60):
                while not await problems():
                    slowed |= {key[0] for key, value in seen.gauges.items() if value}
                    await asyncio.sleep(0.5)
            # An autoscaler follows the other gauge, and more members would not help.
            assert Gauge.STREAM_DISK_SLOWED_CHANNELS in slowed
            assert Gauge.STREAM_SLOWED_CHANNELS not in slowed
            await asyncio.sleep(20)
            assert caplog.text.count("p0 refuses messages: no room in /disk") == 1
            producers["a"].cancel()
            await client.delete_channel("a")
            await asyncio.sleep(30)
            assert await problems() == []

        await machine.until_killed([topic], work)

    run(Kind.FILE, 1, LEAST_DISK_BYTES // 4, main)


def test_the_space_that_is_set_aside_follows_the_store_and_is_given_back():
    topic = Topic("a", None, 0, 10 * MB)

    async def main(machine):
        disk = machine.disk
        async with machine.serving([topic]) as (_, client):
            await asyncio.sleep(2)
            least_bytes = disk.aside_bytes
            with suppress(TimeoutError):
                await asyncio.wait_for(topic.produce(client), 2)
            assert disk.aside_bytes == 6 * least_bytes > 0
            for more_bytes, aside_bytes in ((1 << 40, 0), (-1 << 40, disk.aside_bytes)):
                disk.total_bytes += more_bytes
                await asyncio.sleep(15)
                assert disk.aside_bytes == aside_bytes
        assert disk.aside_bytes == 0

    run(Kind.FILE, 1, LEAST_DISK_BYTES, main)


def test_a_slow_disk_does_not_set_space_aside_after_the_service_has_stopped(monkeypatch):
    async def main(machine):
        set_aside, threads = machine.disk.set_aside, []

        async def later(storage, size_bytes):
            await asyncio.sleep(5 if size_bytes else 0)
            await set_aside(storage, size_bytes)

        async def in_a_thread(*arguments):
            threads.append(asyncio.create_task(later(*arguments)))
            await asyncio.shield(threads[-1])

        monkeypatch.setattr(machine.disk, "set_aside", in_a_thread)
        async with machine.serving([Topic("a", None, 0, MB)]):
            await asyncio.sleep(2)
            assert not threads[0].done()
        await asyncio.gather(*threads)
        assert machine.disk.aside_bytes == 0

    run(Kind.FILE, 1, LEAST_DISK_BYTES, main)


def test_a_disk_that_another_program_has_filled_recovers_after_a_clean_restart():
    _, kept = topics = [Topic(name, None, 0, 20 * MB) for name in "ab"]

    async def main(machine):
        async with machine.serving(topics) as (_, client):
            with suppress(TimeoutError):
                await asyncio.wait_for(asyncio.gather(*[one.produce(client) for one in topics]), 8)
            machine.disk.others_bytes = machine.disk.free_bytes - 30 * MB
            await asyncio.sleep(2)
        machine.disk.others_bytes += machine.disk.free_bytes
        async with asyncio.timeout(120), machine.serving([]) as (_, client):
            await client.delete_channel("a")
            async with (await client.open_channel("b")).producer() as producer:
                await producer.send(payload_of(kept.sent))
            await kept.check(client)

    run(Kind.FILE, 1, LEAST_DISK_BYTES // 2, main)


def on_a_full_disk(work):
    """Run ``work`` with a topic, and a call that has its slices moved by deleting its neighbour."""
    kept, _ = topics = [Topic(name, None, 0, 20 * MB) for name in ("kept", "neighbour")]

    async def main(machine):
        async def when_full(store, client, producers):
            async def make_room():
                await client.delete_channel("neighbour")
                await asyncio.sleep(15)

            await asyncio.sleep(12)
            for one in producers.values():
                one.cancel()
            await asyncio.sleep(5)
            await work(store, client, kept, make_room)

        await machine.until_killed(topics, when_full)

    run(Kind.FILE, 1, LEAST_DISK_BYTES // 4, main)


async def read_slowly(_, client, kept, make_room):
    read, now = ArchiveStore.read_parts, asyncio.get_running_loop().time
    until_s, gone = now() + 1, []

    async def late_read(store, of, *arguments):
        if now() < until_s:
            await asyncio.sleep(15)
            gone.append(not store.is_listed(vcid, of))
        return await read(store, of, *arguments)

    async def disturb():
        await asyncio.sleep(2)
        await make_room()

    vcid = (await client.open_channel("kept")).vcid
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(ArchiveStore, "read_parts", late_read)
        await asyncio.gather(kept.check(client), disturb())
    assert any(gone)


def test_a_reader_finds_the_replacement_of_its_object():
    on_a_full_disk(read_slowly)


def back_up_slowly(directory):
    """Check a backup during which room is made. Return the objects that were deleted meanwhile."""
    deleted = []

    async def work(store, _, kept, make_room):
        copy, objects = _Copier._copy_pchannel, (await store.open_log("stream.p0")).objects

        async def late_copy(*arguments):
            before = await objects.list("archive/")
            await make_room()
            deleted.extend(set(before) - set(await objects.list("archive/")))
            return await copy(*arguments)

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(_Copier, "_copy_pchannel", late_copy)
            await back_up(store, directory)
        async with restored(store, directory) as other:
            address = Address(other)
            async with address.serving(other), address.connect() as client:
                await kept.check(client)

    on_a_full_disk(work)
    return deleted


def test_a_backup_keeps_what_it_needs(tmp_path):
    assert back_up_slowly(tmp_path / "backup") == []


def test_a_backup_whose_hold_is_ignored_fails_clearly(tmp_path, monkeypatch):
    async def delete_despite_holds(log, names):
        await log.objects.delete(*names)
        return True

    monkeypatch.setattr(dead_objects, "delete_unless_held", delete_despite_holds)
    with pytest.raises(wp.Corrupt, match=r"is incomplete: .* lacks \d+ objects? of its archive"):
        back_up_slowly(tmp_path / "backup")


def _skip_what_is_gone(monkeypatch):
    read = Slices._read

    async def skipping(slices, stream, listed, number, *, waits):
        try:
            return await read(slices, stream, listed, number, waits=waits)
        except wp.NotFound:
            stream.wanted = structs.replace(stream.wanted, offset=listed[number].end_offset)
            return None

    monkeypatch.setattr(Slices, "_read", skipping)
    on_a_full_disk(read_slowly)


def _expire_early_when_short(monkeypatch):
    below = expiry._oversize_below
    monkeypatch.setattr(
        expiry,
        "_oversize_below",
        lambda fold, vcid, size, *more: below(fold, vcid, size * 3 // 4, *more),
    )
    play(4)


def _move_nothing(monkeypatch):
    monkeypatch.setattr(disk_space, "to_rewrite", lambda *_: ())
    fill_and_remedy("delete", "itself")


def _set_nothing_aside(monkeypatch):
    monkeypatch.setattr(disk_space, "set_aside_bytes", lambda *_: 0)
    fill_and_remedy("delete", "another program")


def _lend_at_once(monkeypatch):
    monkeypatch.setattr(disk_space, "may_lend", lambda *_: True)
    # Whether the lent space is gone for good depends on the timing, which differs by mode.
    for mode in (Kind.QUORUM, Kind.FILE, Kind.OBJECT):
        fill_and_remedy("lower", "a slower program", mode)


def _go_by_the_clock(monkeypatch):
    monkeypatch.setattr(Upkeep, "_hurry", lambda _: None)
    monkeypatch.setattr(Freeing, "_is_hurried", lambda _: False)
    play(4)


MUTANTS = [
    (_skip_what_is_gone, "has lost"),
    (_expire_early_when_short, "has lost"),
    (_move_nothing, "did not resume"),
    (_set_nothing_aside, "did not resume"),
    (_lend_at_once, "did not resume"),
    (_go_by_the_clock, "stalled"),
]


@pytest.mark.parametrize(("mutant", "symptom"), first_in_ci(1, MUTANTS))
def test_a_planted_bug_is_found(monkeypatch, mutant, symptom):
    with pytest.raises(AssertionError, match=symptom):
        mutant(monkeypatch)
