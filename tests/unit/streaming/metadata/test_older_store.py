"""A member raises an older store at its start, unless an older member still runs [C1100]."""

import asyncio
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from itertools import count

import pytest
from tests.combinations.stateful.old_metadata import put_back, snapshot_of
from tests.unit.kafka.service_kit import a_store
from tests.unit.streaming.split_kit import run_cluster

from woodpecker.app.dialing import access_to_change
from woodpecker.errors import Corrupt, InvalidRequest, Unavailable, WoodpeckerError
from woodpecker.log.formats.records import RestoreRecord
from woodpecker.log.metadata.memory import MemoryMetadata
from woodpecker.streaming import Standalone
from woodpecker.streaming.codec.records import COORDINATOR, FEATURES, NODES, PCHANNELS, RESTORE
from woodpecker.streaming.core.cluster import election
from woodpecker.streaming.core.features import LEVEL, OLDEST_SERVED
from woodpecker.streaming.core.records import Features, NodeRecord
from woodpecker.streaming.metadata import older_store
from woodpecker.streaming.metadata.features import find_level, raise_level
from woodpecker.streaming.metadata.node_session import StreamNodeSession
from woodpecker.streaming.metadata.older_store import raise_older_store
from woodpecker.streaming.metadata.stamps import stamps_of
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.settings import DEFAULTS
from woodpecker.testing.virtual import on_virtual_time
from woodpecker.tools.repair.store import apply_repair, plan_repair

OLD = OLDEST_SERVED - 1
STEP = "stop all members, back up the store with the old version"
TTL_S = DEFAULTS.session_ttl_ms / 1000


class OldStore:
    """A store at an old level. ``lost`` names the older members that have lost their records."""

    def __init__(self, client):
        self.client, self.runtime = client, client.environment.runtime
        self.records = StreamRecords(client.environment.catalog.store, self.runtime)
        self.sessions, self.lost = [], []

    async def start_member(self, name="old", level=OLD, settings=DEFAULTS):
        """Send the heartbeats of an older member, while the returned event is set."""
        is_awake, records = asyncio.Event(), StreamRecords(self.records.store, self.runtime)
        is_awake.set()

        async def put(*args, **options):
            await is_awake.wait()
            return await self.records.put(*args, **options)

        records.put = put
        session = StreamNodeSession(
            records, self.runtime, name, settings=settings,
            on_change=lambda _: None, on_lost=lambda _: self.lost.append(name),
        )  # fmt: skip
        await session.register(address=f"{name}:1", features_max=level)
        self.sessions.append(session)
        return is_awake

    async def leave_killed_cluster(self):
        for name in ("a", "b"):
            record = NodeRecord(node=name, incarnation=name, address=f"{name}:1", features_max=OLD)
            await self.records.put(NODES.key(name), record, expect=None)
        await self.elect()

    async def elect(self):
        await self.records.change(
            COORDINATOR, lambda old: replace(election.elected(old, "c", "c:1"), features_max=OLD)
        )

    async def raise_it(self):
        await raise_older_store(self.client, stamps_of(self.client.environment), DEFAULTS)

    async def level(self):
        return await find_level(self.records)

    async def check_whole(self):
        async with Standalone(self.client) as service, service.connect() as client:
            await check_messages(client)
        assert await self.level() == OLDEST_SERVED


async def store_messages(client):
    channel = await client.create_channel("orders")
    async with channel.producer() as producer:
        await producer.send(b"old")


async def check_messages(client):
    channel = await client.open_channel("orders")
    async with channel.producer() as producer:
        await producer.send(b"new")
    assert [bytes(found.payload) async for found in channel.consume(end="tail")] == [b"old", b"new"]


@asynccontextmanager
async def an_old_store(level=OLD):
    async with a_store() as client:
        store = OldStore(client)
        await store.records.put(FEATURES, Features(level=OLDEST_SERVED), expect=None)
        async with Standalone(client) as service, service.connect() as streaming:
            await store_messages(streaming)
        await store.records.change(FEATURES, lambda _: Features(level=level))
        try:
            yield store
        finally:
            for session in store.sessions:
                await session.abandon()


@on_virtual_time
async def test_a_killed_cluster_is_raised_and_no_longer_blocks_the_next_level():
    async with an_old_store() as store:
        await store.leave_killed_cluster()
        log = await store.client.open_log("stream.p0")
        await log.alter(sealing="rewrite")
        await store.check_whole()
        assert (await log.describe()).options.sealing == "auto"
        assert await raise_level(store.records) == Features(level=LEVEL)


@pytest.mark.parametrize("level", [OLDEST_SERVED, LEVEL])
@on_virtual_time
async def test_a_store_that_is_served_keeps_its_level(level):
    async with an_old_store(level) as store, Standalone(store.client):
        assert await store.level() == level


@on_virtual_time
async def test_a_running_member_causes_a_refusal_that_changes_nothing():
    async with an_old_store() as store:
        await store.leave_killed_cluster()
        await store.start_member()
        with pytest.raises(InvalidRequest, match=f"member old at old:1 .* {STEP}"):
            await store.check_whole()
        await asyncio.sleep(TTL_S)
        assert (await store.level(), store.lost) == (OLD, [])
        assert (await store.records.load(NODES.key("a"))).record.is_up
        assert (await store.records.load(COORDINATOR)).record.holder == "c"


@on_virtual_time
async def test_a_coordinator_without_a_node_is_noticed_within_the_period_that_it_names():
    async with an_old_store() as store:
        await store.elect()
        await store.records.change(COORDINATOR, lambda old: election.beaten(old, 60_000))
        raising = asyncio.ensure_future(store.raise_it())
        await asyncio.sleep(55)
        await store.records.change(COORDINATOR, lambda old: election.beaten(old, 60_000))
        with pytest.raises(InvalidRequest, match=f"the coordinator at c:1 .* {STEP}"):
            await raising
        assert await store.level() == OLD


@pytest.mark.parametrize("is_alive", [True, False])
@on_virtual_time
async def test_a_lease_counts_as_a_heartbeat_until_it_ends(monkeypatch, is_alive):
    async with an_old_store() as store:
        await store.leave_killed_cluster()
        ends_ms = store.runtime.monotonic_ms() + DEFAULTS.session_ttl_ms + 1_000

        async def announced(_, path):
            has_lease = is_alive or store.runtime.monotonic_ms() < ends_ms
            return "a" if has_lease and path == NODES.key("a").path else ""

        monkeypatch.setattr(StreamRecords, "announced", announced)
        with suppress(InvalidRequest):
            await store.raise_it()
        assert await store.level() == (OLD if is_alive else OLDEST_SERVED)


@on_virtual_time
async def test_members_of_the_previous_release_run_on():
    async with an_old_store() as store:
        await store.start_member(level=OLDEST_SERVED)
        await store.raise_it()
        await asyncio.sleep(TTL_S)
        assert (await store.level(), store.lost) == (OLDEST_SERVED, [])


@on_virtual_time
async def test_a_paused_member_ends_when_it_wakes_up():
    async with an_old_store() as store:
        is_awake = await store.start_member()
        is_awake.clear()
        await store.check_whole()
        is_awake.set()
        await asyncio.sleep(TTL_S)
        assert store.lost == ["old"]
        assert not (await store.records.load(NODES.key("old"))).record.is_up


@on_virtual_time
async def test_a_member_that_wakes_up_just_before_its_mark_causes_the_refusal(monkeypatch):
    async with an_old_store() as store:
        is_awake, mark = await store.start_member(), older_store._mark_stopped
        is_awake.clear()

        async def mark_late(*args):
            is_awake.set()
            await asyncio.sleep(1)
            await mark(*args)

        monkeypatch.setattr(older_store, "_mark_stopped", mark_late)
        with pytest.raises(InvalidRequest, match=STEP):
            await store.raise_it()
        assert (await store.level(), store.lost) == (OLD, [])


@on_virtual_time
async def test_a_member_that_starts_just_before_the_level_rises_is_ended(monkeypatch):
    async with an_old_store() as store:
        write_level = older_store.write_level

        async def write_late(*args):
            await store.start_member()
            await store.elect()
            return await write_level(*args)

        monkeypatch.setattr(older_store, "write_level", write_late)
        await store.raise_it()
        await asyncio.sleep(TTL_S)
        assert store.lost == ["old"]
        assert (await store.records.load(COORDINATOR)).record.holder == election.NOBODY


@on_virtual_time
async def test_an_outage_of_the_store_does_not_count_as_silence(monkeypatch):
    async def fail(*_, **__):
        raise Unavailable("the store is down")

    async with an_old_store() as store:
        await store.start_member()
        raising = asyncio.ensure_future(store.raise_it())
        await asyncio.sleep(0.1)
        with monkeypatch.context() as outage:
            for method in ("get", "put", "list"):
                outage.setattr(MemoryMetadata, method, fail)
            await asyncio.sleep(2 * TTL_S)
        with pytest.raises(Unavailable):
            await raising
        with pytest.raises(InvalidRequest, match=STEP):
            await store.raise_it()


@on_virtual_time
async def test_a_store_that_hangs_does_not_count_as_silence(monkeypatch):
    async with an_old_store() as store:
        is_awake, is_up, get = await store.start_member(), asyncio.Event(), MemoryMetadata.get

        async def get_late(*args):
            await is_up.wait()
            return await get(*args)

        raising = asyncio.ensure_future(store.raise_it())
        await asyncio.sleep(0.1)
        is_awake.clear()
        monkeypatch.setattr(MemoryMetadata, "get", get_late)
        await asyncio.sleep(2 * TTL_S)
        is_up.set()
        # The older member needs a moment longer to notice that the store is back.
        await asyncio.sleep(2)
        is_awake.set()
        with pytest.raises(InvalidRequest, match=STEP):
            await raising


@on_virtual_time
async def test_the_next_start_finishes_a_raise_that_crashed_after_any_write(monkeypatch):
    put = MemoryMetadata.put
    for allowed in count(1):
        writes = count(1)

        async def put_and_crash(*args, writes=writes, allowed=allowed, **options):
            version = await put(*args, **options)
            if next(writes) >= allowed:
                raise asyncio.CancelledError
            return version

        async with an_old_store(level=7) as store:
            await store.leave_killed_cluster()
            log = await store.client.open_log("stream.p0")
            await log.alter(sealing="rewrite")
            with monkeypatch.context() as crashing:
                crashing.setattr(MemoryMetadata, "put", put_and_crash)
                (crash,) = await asyncio.gather(store.raise_it(), return_exceptions=True)
            await store.check_whole()
            assert (await log.describe()).options.sealing == "auto", f"after write {allowed}"
            assert await raise_level(store.records) == Features(level=LEVEL)
        if crash is None:
            break
    assert allowed > 4, "three marks and the level are written"


@on_virtual_time
async def test_an_unfinished_restore_is_not_raised():
    async with an_old_store() as store:
        await store.records.put(RESTORE, RestoreRecord(is_finished=False), expect=None)
        with pytest.raises(InvalidRequest, match="has not finished"):
            await store.check_whole()
        assert await store.level() == OLD


@on_virtual_time
async def test_a_service_that_a_repair_has_left_stopped_stays_stopped():
    async with an_old_store() as store:
        stamps = stamps_of(store.client.environment)
        await stamps.stop_service("check the users")
        before = await store.records.all(PCHANNELS)
        async with Standalone(store.client) as service, service.connect() as client:
            with pytest.raises(WoodpeckerError, match="check the users"):
                await client.open_channel("orders")
            await asyncio.sleep(TTL_S)
            assert await store.records.all(PCHANNELS) == before
            await stamps.resume_service()
            await asyncio.sleep(TTL_S)
            await check_messages(client)


@on_virtual_time
async def test_a_command_does_not_change_the_access_rules_of_an_older_store():
    async with an_old_store() as store:
        with pytest.raises(InvalidRequest, match=STEP):
            await access_to_change(store.client)
        await store.raise_it()
        await access_to_change(store.client)


async def kill_and_age(cluster):
    """Leave the records as a cluster of an older release would, whose members were killed."""
    for name in cluster.nodes:
        cluster.kill(name)
    await asyncio.sleep(1)
    for key in (COORDINATOR, *map(NODES.key, await cluster.records.all(NODES))):
        await cluster.records.change(key, lambda old: replace(old, features_max=OLD))
    await cluster.records.change(FEATURES, lambda _: Features(level=OLD))


@pytest.mark.parametrize("seed", range(3))
def test_members_that_start_at_once_all_join(seed):
    async def scenario(cluster):
        await cluster.grow()
        await store_messages(cluster.client)
        await kill_and_age(cluster)
        await cluster.grow()
        assert await find_level(cluster.records) == OLDEST_SERVED
        await asyncio.sleep(TTL_S)
        nodes = [stored.record for stored in (await cluster.records.all(NODES)).values()]
        assert [(node.is_up, node.features_max) for node in nodes] == [(True, LEVEL)] * 3
        await check_messages(cluster.client)

    run_cluster(scenario, seed=seed)


def test_metadata_from_before_the_raise_stops_the_service_until_its_repair():
    async def scenario(cluster):
        await store_messages(cluster.client)
        await kill_and_age(cluster)
        before = snapshot_of(cluster.town)
        await cluster.grow()
        cluster.kill("n0")
        await asyncio.sleep(1)
        put_back(cluster.town, before)
        with pytest.raises(Corrupt, match="woodpecker repair"):
            await cluster.grow()
        await asyncio.sleep(3 * TTL_S)
        assert not cluster.leaders
        async with cluster.store() as store:
            plan = await plan_repair(store.environment)
            assert not (await apply_repair(store.environment, plan)).problems
        await cluster.settle()
        await check_messages(cluster.client)

    run_cluster(scenario, members=1)
