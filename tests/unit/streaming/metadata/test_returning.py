"""A forgotten node registers again, but never beside another process with its name [C401]."""

import asyncio
from itertools import count

import pytest
from tests.kit.faulty import Fault
from tests.unit.streaming.metadata.test_sessions import World

from woodpecker.errors import Unavailable
from woodpecker.log.formats import keys
from woodpecker.log.formats.records import StoreMarker, encode_store_marker
from woodpecker.log.metadata.memory import MemoryMetadata
from woodpecker.streaming.codec.records import FEATURES, NODES
from woodpecker.streaming.core.features import LEVEL
from woodpecker.streaming.core.records import Features
from woodpecker.streaming.metadata.node_session import StreamNodeSession, forget_node
from woodpecker.streaming.settings import DEFAULTS
from woodpecker.testing.virtual import on_virtual_time

WORKER = "n1.worker-2"


@pytest.fixture(params=["removes", "marks"], autouse=True)
def _any_store(request, monkeypatch):
    async def remove(self, key, *, expect):
        return False

    if request.param == "marks":
        monkeypatch.setattr(MemoryMetadata, "remove", remove)


class Nodes(World):
    """``lost`` has the sessions that were told to stop."""

    async def start(self, name="n1", records=None):
        session = StreamNodeSession(
            records or self.faulty,
            self.runtime,
            name,
            settings=DEFAULTS,
            on_change=self.changes.append,
            on_lost=lambda _: self.lost.append(session),
        )
        await session.register(address="h:1", features_max=LEVEL)
        return session

    async def forget(self):
        for stored in (await self.records.all(NODES)).values():
            await forget_node(self.records, stored.record, stored.version)

    async def holders(self):
        await asyncio.sleep(10)
        stored = (await self.records.all(NODES)).values()
        return {one.record.incarnation for one in stored if not one.record.is_forgotten}


@on_virtual_time
async def test_it_returns_in_spite_of_lost_replies_and_a_listener_that_fails():
    world, calls = Nodes(), count()

    async def listener():
        if next(calls) == 0:
            raise Unavailable("not yet")

    async def put_without_reply(key, record, *, expect):
        if expect == (await world.records.load(key)).version:
            world.faults.script("put", Fault.LOST, times=1)
            world.faulty.put = put
        return await put(key, record, expect=expect)

    session = await world.start()
    session.on_return.append(listener)
    await world.forget()
    put, world.faulty.put = world.faulty.put, put_without_reply
    assert await world.holders() == {session.incarnation}
    assert (world.lost, next(calls)) == ([], 2)
    await world.forget()
    await session.stop()
    assert not await world.holders()


async def namesake_wins(step, is_mutated):
    """Start a namesake just before the returning node's request number ``step``."""
    world, steps, namesakes = Nodes(), count(), []
    first = await world.start()
    await world.forget()

    def interrupted(call):
        async def request(key, *args, **options):
            if next(steps) == step:
                namesakes.append(await world.start(records=world.records))
                if is_mutated and options and first._is_returning:
                    options["expect"] = (await world.records.load(key)).version
            return await call(key, *args, **options)

        return request

    world.faulty.load, world.faulty.put = map(interrupted, (world.faulty.load, world.faulty.put))
    # The last steps belong to the heartbeats after the return.
    await asyncio.sleep(15)
    holders = await world.holders()
    (second,) = namesakes
    await asyncio.gather(first.abandon(), second.abandon())
    return (holders, world.lost) == ({second.incarnation}, [first])


@pytest.mark.parametrize("is_mutated", [False, True])
@on_virtual_time
async def test_a_namesake_wins_at_every_step_unless_the_write_is_unconditional(is_mutated):
    outcomes = [await namesake_wins(step, is_mutated) for step in range(9)]
    assert all(outcomes) != is_mutated


@on_virtual_time
async def test_only_one_of_two_forgotten_namesakes_returns():
    world = Nodes()
    both = {await world.start(), await world.start()}
    await world.forget()
    holders = await world.holders()
    (winner,) = both - set(world.lost)
    assert holders == {winner.incarnation}
    await winner.stop()


@pytest.mark.parametrize("is_replaced", [False, True])
@on_virtual_time
async def test_a_worker_returns_only_after_its_own_member(is_replaced):
    world = Nodes()
    sessions = [await world.start(), await world.start(WORKER, world.records)]
    world.faults.is_away = True
    await world.forget()
    assert not await world.holders()
    if is_replaced:
        sessions = [await world.start(records=world.records)]
    world.faults.is_away = False
    assert await world.holders() == {one.incarnation for one in sessions}
    assert len(world.lost) == 2 * is_replaced
    await asyncio.gather(*(one.stop() for one in sessions))


@pytest.mark.parametrize("why", ["replaced", "feature level"])
@on_virtual_time
async def test_it_joins_neither_another_store_nor_a_cluster_that_is_too_new(why):
    world = Nodes()
    store = world.records.store
    old, new = (encode_store_marker(StoreMarker(store_id=digit * 32)) for digit in "12")
    version = await store.put(keys.METADATA_MARKER, old, expect=None)
    session = await world.start()
    await world.forget()
    if why == "replaced":
        await store.put(keys.METADATA_MARKER, new, expect=version)
    else:
        await world.records.change(FEATURES, lambda _: Features(level=LEVEL + 1))
    assert not await world.holders()
    assert world.lost == [session] and why in session.obstacle
