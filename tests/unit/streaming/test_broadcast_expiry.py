"""The records of a broadcast go once its key need not be remembered, also from a bucket."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
from tests.tiers import first_in_ci
from tests.unit.streaming.coordinator.test_broadcasting import running

import woodpecker as wp
from woodpecker.bench.distant.distance import Distance
from woodpecker.bench.distant.model import ModelBucket
from woodpecker.errors import Unavailable
from woodpecker.observability.names import Gauge
from woodpecker.streaming.client.client import StreamingClient
from woodpecker.streaming.coordinator.broadcast_expiry import SWEEP_MS, BroadcastExpirer
from woodpecker.streaming.requests.broadcasts import SendBroadcast
from woodpecker.streaming.standalone import SETTINGS
from woodpecker.streaming.transport.memory import MemoryNetwork
from woodpecker.testing.servers.members import SimulatedMember
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time

SWEEP_S = 2 * SWEEP_MS / 1000
pytestmark = pytest.mark.deep


@pytest.fixture(params=["memory", "bucket"])
def connect(request):
    if request.param == "bucket":
        return lambda: ModelBucket(Distance(put_ms=1, get_ms=1)).connect(background=False)
    return lambda: wp.connect("memory://", runtime=VirtualRuntime(), background=False)


@asynccontextmanager
async def serving(store):
    runtime = store.environment.runtime
    network = MemoryNetwork(runtime)
    async with (
        SimulatedMember(store, network, "n", replace(SETTINGS, pchannels=1)),
        StreamingClient(network.dialer(), ["n"], runtime=runtime) as client,
    ):
        await client.create_channel("rows", exist_ok=True)
        yield client


async def stored(store):
    """Return the tables of the records of broadcasts."""
    found = await store.environment.catalog.store.list("stream/b")
    return [one.key.split("/")[1] for one in found]


@pytest.mark.parametrize("connect", first_in_ci(1, ["memory", "bucket"]), indirect=True)
@on_virtual_time
async def test_a_broadcast_without_a_key_is_forgotten_after_an_hour_and_one_with_a_key_never(
    connect,
):
    async with connect() as store, serving(store) as client:
        first = await client.broadcast(["rows"], b"x", key="k")
        for _ in range(70):
            await client.broadcast(["rows"], b"x", barrier=True)
            await asyncio.sleep(0.1)
        await asyncio.sleep(3_500)
        assert (await stored(store)).count("b") == 71
        await asyncio.sleep(100 + SWEEP_S)
        assert await stored(store) == ["b", "bkey"]
        assert await client.broadcast(["rows"], b"x", key="k") == first


@on_virtual_time
async def test_a_key_is_free_after_its_time(connect):
    async with connect() as store, serving(store) as client:
        first = await client.broadcast(["rows"], b"x", key="k", remember_s=100)
        await asyncio.sleep(95)
        assert await client.broadcast(["rows"], b"x", key="k") == first
        await asyncio.sleep(SWEEP_S)
        assert set(await stored(store)) <= {"bkey"}
        second = await client.broadcast(["rows"], b"x", key="k")
        await asyncio.sleep(SWEEP_S)
        assert first != second == await client.broadcast(["rows"], b"x", key="k")


@pytest.mark.parametrize("is_noted", [True, False])
@on_virtual_time
async def test_the_next_coordinator_removes_them(connect, monkeypatch, is_noted):
    async def fail(*_):
        raise Unavailable("the store is away")

    async with connect() as store:
        if not is_noted:
            monkeypatch.setattr(BroadcastExpirer, "note", fail)
        async with serving(store) as client:
            await client.broadcast(["rows"], b"x", key="k", remember_s=10)
            await asyncio.sleep(1)
        monkeypatch.undo()
        assert ("bdue" in await stored(store)) == is_noted
        async with serving(store):
            await asyncio.sleep(SWEEP_S)
        assert set(await stored(store)) <= {"bkey"}


@on_virtual_time
async def test_a_gauge_counts_those_that_wait_also_after_a_change_of_coordinator():
    world = await running()

    async def shown_after(seconds, *sent):
        for key, remember_s in sent:
            request = SendBroadcast(key=key, targets=["a"], payload=b"", remember_s=remember_s)
            await world.ask(request)
            await world.sleep(0.1)
        await world.sleep(seconds)
        return world.gauges.shown[Gauge.STREAM_BROADCASTS_EXPIRING, ""]

    assert await shown_after(10, ("kept", 0), *[(f"k{at}", 200) for at in range(70)]) == 70
    await world.kill_coordinator("c1")
    second = await world.coordinator("c2")
    await world.until(lambda: second.is_leader)
    await world.sleep(2)
    assert await shown_after(70, ("late", 400)) == 71
    assert await shown_after(200) == 1
    assert await shown_after(200) == 0
    await world.stop()
