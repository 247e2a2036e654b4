"""A quiet writer's entries reach the bucket after a minute, and its next write needs no metadata."""

import asyncio

import pytest
from tests.unit.log.journal.fleet_kit import Fleet, a_fleet, create, payloads, states
from tests.unit.log.journal.test_silent_writers import kill

import woodpecker as wp
from woodpecker.errors import Unavailable
from woodpecker.log.formats import keys
from woodpecker.log.rules.ids import State
from woodpecker.log.segments.quorum.store import QuorumSegments
from woodpecker.testing.virtual import on_virtual_time

NODES = ("n1", "n2", "n3")
ROLLED = [State.SEALED, State.OPEN]


def set_metadata_away(fleet: Fleet, *, is_away: bool) -> None:
    for process in fleet.processes.values():
        process.metadata.is_away = is_away


@pytest.mark.parametrize("quiet_ms", [30_000, 65_000, 200_000])
@on_virtual_time
async def test_it_takes_writes_now_and_then_while_the_metadata_is_away(quiet_ms):
    async with a_fleet(*NODES) as fleet:
        env = fleet.client()
        log = await create(env)
        async with log.open_writer() as writer:
            await writer.append(b"0")
            await fleet.settle(quiet_ms)
            set_metadata_away(fleet, is_away=True)
            for seq in range(1, 5):
                await fleet.settle(90_000)
                assert await asyncio.wait_for(writer.append(b"%d" % seq), 0.1) == seq
            set_metadata_away(fleet, is_away=False)
            await fleet.settle(60_000)
            manifest = await env.catalog.read("orders")
            assert (manifest.next_seq, (await states(env))[-2:]) == (5, ROLLED)
        assert await payloads(log) == [b"0", b"1", b"2", b"3", b"4"]


@pytest.mark.parametrize("restarts", [False, True])
@on_virtual_time
async def test_its_empty_segment_is_left_alone(restarts):
    async with a_fleet(*NODES) as fleet:
        env = fleet.client()
        async with (await create(env)).open_writer() as writer:
            await writer.append(b"one")
            await fleet.settle(100_000)
            if restarts:
                await fleet.stop("n1")
                await fleet.start("n1")
            before = await env.catalog.read("orders")
            assert await states(env) == ROLLED
            requests = fleet.processes["client"].metadata.requests
            requests.clear()
            await fleet.settle(700_000)
            assert not [key for _, key in requests if key == keys.manifest("orders")]
            assert await env.catalog.read("orders") == before


@on_virtual_time
async def test_the_minute_counts_from_the_first_entry():
    async with a_fleet(*NODES) as fleet:
        env = fleet.client()
        async with (await create(env)).open_writer() as writer:
            await writer.append(b"one")
            await fleet.settle(230_000)
            await writer.append(b"two")
            await fleet.settle(55_000)
            assert await states(env) == ROLLED
            await fleet.settle(10_000)
            assert await states(env) == [State.SEALED, *ROLLED]


@on_virtual_time
async def test_the_journals_count_from_the_first_entry_too():
    async with a_fleet(*NODES) as fleet:
        writer = await (await create(fleet.client("dead"))).open_writer()
        await writer.append(b"one")
        await fleet.settle(230_000)
        await writer.append(b"two")
        await kill(fleet, writer)
        env = fleet.client()
        await fleet.settle(115_000)
        assert await states(env) == ROLLED
        await fleet.settle(10_000)
        assert await states(env) == [State.SEALED, State.SEALED]


@on_virtual_time
async def test_an_old_segment_is_closed_even_if_no_other_can_be_opened(monkeypatch):
    async def refuse(*_, **__):
        raise Unavailable("too few nodes can be reached")

    async with a_fleet(*NODES) as fleet:
        env = fleet.client()
        async with (await create(env)).open_writer() as writer:
            await writer.append(b"one")
            monkeypatch.setattr(QuorumSegments, "prepare", refuse)
            await fleet.settle(65_000)
            assert await states(env) == [State.SEALED]


@pytest.mark.parametrize("is_buffered", [False, True])
async def test_a_buffer_has_the_same_minute_and_a_directory_keeps_its_hour(is_buffered, tmp_path):
    # Files need real threads, so this moves the segment's start instead of the clock.
    url, buffer = ("memory://quiet", str(tmp_path)) if is_buffered else (str(tmp_path), None)
    async with wp.connect(url, buffer=buffer, background=False) as client:
        log = await client.create_log("orders", mode="file")
        async with log.open_writer() as writer:
            await writer.append(b"one")
            committer = writer._committer
            committer.chain._open.opened_ms -= 60_000
            committer._roller._aged()
            if committer._roller._task is not None:
                await committer._roller._task
            await client.run_background()
            assert await states(client.environment) == (ROLLED if is_buffered else [State.OPEN])
            assert await writer.append(b"two") == 1
