"""Nodes make a silent writer's entries readable and seal them, and a writer that lives goes on."""

import asyncio

import pytest
from tests.unit.log.journal.fleet_kit import Fleet, a_fleet, create, payloads, states

from woodpecker.errors import Fenced, OutcomeUnknown
from woodpecker.log.formats import keys
from woodpecker.log.formats.messages import Advance, Append, ListSegments
from woodpecker.log.handle import Log
from woodpecker.log.journal import silence
from woodpecker.log.journal.node import Node
from woodpecker.log.rules.ids import State
from woodpecker.log.rules.keeping import ABSENT_MS
from woodpecker.log.segments.quorum import watch
from woodpecker.log.write import takeover
from woodpecker.log.write.segment_chain import SegmentChain
from woodpecker.log.write.segment_roller import SegmentRoller
from woodpecker.testing.virtual import on_virtual_time

NODES = ("n1", "n2", "n3")
TARGET_MS = 20_000
CLOSED_MS = 150_000  # by then, a segment with an age limit of 30 s is sealed


@pytest.fixture
def heard(monkeypatch):
    """The types of all requests that nodes have received."""
    requests, handle = [], Node.handle

    def noting(self, request, payload, responder):
        requests.append(type(request))
        handle(self, request, payload, responder)

    monkeypatch.setattr(Node, "handle", noting)
    return requests


@pytest.fixture
def oversleeps(monkeypatch):
    """Writers miss the time at which they close an old segment, as a paused process does."""
    monkeypatch.setattr(SegmentRoller, "_aged", lambda _: None)


def part(fleet: Fleet, name: str, *nodes: str) -> None:
    for node in nodes:
        fleet.network.cut(name, node)


async def kill(fleet: Fleet, writer) -> None:
    fleet.cut_off("dead")
    writer._committer.end(OutcomeUnknown("killed"))
    await writer.close()


async def dead_writer(fleet: Fleet, *, misses: tuple[str, ...] = (), **options) -> Log:
    """The writer dies at the acknowledgement of its second entry. Returns another client's log."""
    log = await create(fleet.client("dead"), **options)
    writer = await log.open_writer()
    await writer.append(b"one")
    await fleet.settle(100)
    part(fleet, "dead", *misses)
    await writer.append(b"two")
    await kill(fleet, writer)
    return Log(fleet.client("reader"), "orders", log.log_id)


def shown(fleet: Fleet, *nodes: str) -> list[int]:
    """The last block that each node shows to readers."""
    copies = (fleet.node(node).segments()[0] for node in nodes)
    return [min(copy["lac"], copy["synced"]) for copy in copies]


@pytest.mark.parametrize("misses", [(), ("n3",)])
@on_virtual_time
async def test_every_replica_shows_the_last_entry_of_a_dead_writer(misses) -> None:
    async with a_fleet(*NODES) as fleet:
        log = await dead_writer(fleet, misses=misses)
        await fleet.settle(1_000)
        # A read to the end would confirm the last entry itself.
        assert shown(fleet, *NODES) == [0, 0, 0]
        await fleet.settle(TARGET_MS - 1_000)
        assert shown(fleet, *NODES) == [1, 1, 1]
        assert await payloads(log) == [b"one", b"two"]


@on_virtual_time
async def test_the_last_entry_becomes_readable_while_one_of_its_two_holders_is_down() -> None:
    async with a_fleet(*NODES) as fleet:
        log = await dead_writer(fleet, misses=("n3",))
        await fleet.stop("n1")
        await fleet.settle(TARGET_MS)
        assert await payloads(log) == [b"one", b"two"]


@on_virtual_time
async def test_the_last_entry_is_readable_after_all_nodes_have_restarted() -> None:
    async with a_fleet(*NODES) as fleet:
        log = await dead_writer(fleet)
        for node in NODES:
            await fleet.stop(node)
        for node in NODES:
            await fleet.start(node)
        await fleet.settle(TARGET_MS)
        assert await payloads(log) == [b"one", b"two"]


@on_virtual_time
async def test_a_replica_that_missed_a_confirmed_block_gets_it_from_the_others() -> None:
    async with a_fleet(*NODES) as fleet:
        writer = await (await create(fleet.client("dead"))).open_writer()
        await writer.append(b"one")
        await fleet.settle(100)
        part(fleet, "dead", "n3")
        await writer.append(b"two")
        await fleet.settle(100)
        await kill(fleet, writer)
        assert shown(fleet, *NODES) == [1, 1, 0]
        await fleet.settle(TARGET_MS)
        assert shown(fleet, *NODES) == [1, 1, 1]


@on_virtual_time
async def test_more_logs_than_are_asked_about_at_once_become_readable(monkeypatch) -> None:
    monkeypatch.setattr(silence, "ROUNDS_AT_ONCE", 2)
    async with a_fleet(*NODES) as fleet:
        env = fleet.client("dead")
        writers = [await (await create(env, f"log{n}")).open_writer() for n in range(20)]
        monkeypatch.setattr(watch, "TELL_MS", 1e9)
        for writer in writers:
            await writer.append(b"one")
        for writer in writers:
            await kill(fleet, writer)
        assert {copy["lac"] for copy in fleet.node("n1").segments()} == {-1}
        await fleet.settle(TARGET_MS)
        assert [copy["lac"] for copy in fleet.node("n1").segments()] == [0] * 20


@on_virtual_time
async def test_a_block_that_only_one_node_can_have_stays_hidden() -> None:
    async with a_fleet(*NODES) as fleet:
        writer = await (await create(fleet.client("dead"), append_timeout_ms=500)).open_writer()
        await writer.append(b"one")
        await fleet.stop("n2")
        await fleet.stop("n3")
        await asyncio.gather(writer.append(b"two"), return_exceptions=True)
        await fleet.settle(TARGET_MS)
        assert fleet.node("n1").segments()[0]["synced"] == 1
        assert shown(fleet, "n1") == [0]


@on_virtual_time
async def test_a_dead_writers_segment_reaches_the_bucket_under_its_epoch() -> None:
    async with a_fleet(*NODES) as fleet:
        log = await dead_writer(fleet, segment_max_age_s=30)
        env = fleet.processes["reader"].env
        before = await env.catalog.read("orders")
        await fleet.settle(85_000)
        assert await states(env) == [State.OPEN]
        await fleet.settle(CLOSED_MS - 85_000)
        after = await env.catalog.read("orders")
        assert [segment.state for segment in after.segments] == [State.SEALED]
        assert (after.epoch, after.token) == (before.epoch, before.token)
        assert [fleet.node(node).held_logs() for node in NODES] == [[]] * 3
        assert await payloads(log) == [b"one", b"two"]


@pytest.mark.deep
@on_virtual_time
async def test_nodes_complete_a_takeover_that_was_abandoned() -> None:
    async with a_fleet(*NODES) as fleet:
        await dead_writer(fleet, segment_max_age_s=30)
        env = fleet.processes["reader"].env
        await takeover.raise_epoch(env, "orders")
        await fleet.settle(ABSENT_MS)
        assert await states(env) == [State.OPEN]
        await fleet.settle(2 * CLOSED_MS)
        assert await states(env) == [State.SEALED]


@pytest.mark.parametrize("is_trimmed", [False, True])
@pytest.mark.parametrize("first", ["append", "roll", "close", "age"])
@on_virtual_time
async def test_a_writer_goes_on_after_nodes_have_closed_its_segment(
    first, is_trimmed, monkeypatch
) -> None:
    aged = SegmentRoller._aged
    monkeypatch.setattr(SegmentRoller, "_aged", lambda _: None)
    async with a_fleet(*NODES) as fleet:
        env = fleet.client()
        log = await create(env, segment_max_age_s=1, append_timeout_ms=1_000)
        writer = await log.open_writer(producer="p")
        await writer.append(b"one")
        await fleet.settle(70_000)
        assert await states(env) == [State.SEALED]
        if is_trimmed:
            await log.trim(1)
        if first == "roll":
            writer.roll()
        elif first == "age":
            aged(writer._committer._roller)
        elif first == "close":
            await writer.close()
            assert writer.ended_by is None
            writer = await log.open_writer(producer="p")
        await fleet.settle(100)
        assert await asyncio.gather(writer.append(b"two"), writer.append(b"three")) == [1, 2]
        assert await writer.still_owner()
        await writer.close()
        assert writer.ended_by is None
        read = [bytes(entry.payload) async for entry in log.read(start=int(is_trimmed))]
        assert read == [b"one", b"two", b"three"][is_trimmed:]
        await log.verify()


@on_virtual_time
async def test_a_writer_that_does_not_expect_a_roll_goes_on_too(oversleeps) -> None:
    async with a_fleet(*NODES) as fleet:
        env = fleet.client()
        log = await create(env, append_timeout_ms=1_000)
        writer = await log.open_writer()
        await writer.append(b"one")
        await log.alter(segment_max_age_s=1)
        for node in NODES:
            fleet.processes[node].keeper.tell("orders")
        await fleet.settle(70_000)
        assert await states(env) == [State.SEALED]
        assert await writer.append(b"two") == 1
        await writer.close()
        assert await payloads(log) == [b"one", b"two"]


@on_virtual_time
async def test_the_end_that_nodes_have_recorded_counts_and_not_the_writers_own(monkeypatch) -> None:
    """The writer's recovery keeps a block that only n1 has, and the nodes' recovery does not."""
    async with a_fleet(*NODES) as fleet:
        env, other = fleet.client(), fleet.client("other")
        log = await create(env)
        writer = await log.open_writer()
        await writer.append(b"one")
        await fleet.settle(100)
        for name in ("other", "n2", "n3"):
            part(fleet, name, "n1")
            part(fleet, "n1", name)
        manifest = await other.catalog.read("orders")
        owner = writer._committer.chain.owner
        found = await takeover._recovered(other, manifest, owner)
        close_cas, ends = SegmentChain._close_cas, []

        async def overtaken(self, at, end, register, following):
            if not ends:
                ends.append(end.seq)
                await takeover.close_at(other, "orders", manifest, owner, found, register)
            await close_cas(self, at, end, register, following)

        part(fleet, "client", "n3")
        monkeypatch.setattr(SegmentChain, "_close_cas", overtaken)
        assert await writer.append(b"two") == 1
        assert (ends, found.end.seq) == ([2], 1)
        await writer.close()
        assert await payloads(log) == [b"one", b"two"]


@on_virtual_time
async def test_a_writer_whose_segment_nodes_have_closed_is_still_fenced(oversleeps) -> None:
    async with a_fleet(*NODES) as fleet:
        log = await create(fleet.client(), segment_max_age_s=1)
        writer = await log.open_writer()
        await writer.append(b"one")
        await fleet.settle(70_000)
        async with await Log(fleet.client("other"), "orders", log.log_id).open_writer() as rival:
            with pytest.raises(Fenced):
                await writer.append(b"lost")
            assert await rival.append(b"two") == 1


@on_virtual_time
async def test_the_segment_of_a_writer_that_announces_nothing_stays_open(
    oversleeps, monkeypatch
) -> None:
    monkeypatch.setattr(takeover, "announcing", lambda token: token)
    async with a_fleet(*NODES) as fleet:
        env = fleet.client()
        writer = await (await create(env, segment_max_age_s=1)).open_writer()
        await writer.append(b"one")
        await fleet.settle(CLOSED_MS)
        assert await states(env) == [State.OPEN]
        assert await writer.append(b"two") == 1
        await writer.close()


@pytest.mark.deep
@pytest.mark.parametrize("down", [(), pytest.param(("n3",), marks=pytest.mark.slow)])
@on_virtual_time
async def test_an_idle_log_soon_costs_no_requests(heard, down) -> None:
    async with a_fleet(*NODES) as fleet:
        await dead_writer(fleet, segment_max_age_s=86_400)
        for node in down:
            await fleet.stop(node)
        await fleet.settle(3_600_000 if down else 2 * TARGET_MS)
        assert ListSegments in heard
        heard.clear()
        requests = fleet.processes["n1"].metadata.requests
        requests.clear()
        await fleet.settle(600_000)
        assert not {ListSegments, Advance, Append} & set(heard)
        # This is the periodic check of every log on the node.
        assert sum(key == keys.manifest("orders") for _, key in requests) <= 2


@on_virtual_time
async def test_by_default_entries_leave_the_journals_after_a_minute():
    async with a_fleet(*NODES) as fleet:
        log = await create(fleet.client("idle"))
        async with log.open_writer() as writer:
            await writer.append(b"one")
            await fleet.settle(55_000)
            assert await states(fleet.client("observer")) == [State.OPEN]
            await fleet.settle(15_000)
            assert await states(fleet.client("observer")) == [State.SEALED, State.OPEN]


@on_virtual_time
async def test_by_default_a_dead_writers_entries_leave_them_a_minute_later():
    async with a_fleet(*NODES) as fleet:
        await dead_writer(fleet)
        await fleet.settle(CLOSED_MS + 30_000)
        assert await states(fleet.client("observer")) == [State.SEALED]
