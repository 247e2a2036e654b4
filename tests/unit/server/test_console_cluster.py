"""What the console's reads cost, and whom they delay, on two members and virtual time."""

import asyncio
from collections import Counter
from contextlib import nullcontext
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from tests.unit.server.test_named_metrics import a_cluster

from woodpecker.base.runtime.tasks import cancel_and_wait
from woodpecker.observability.names import Counter as Count
from woodpecker.server.console import messages, search
from woodpecker.server.console.asked import Reading, Tailing
from woodpecker.server.console.backend import Backend
from woodpecker.server.console.decoding import Decoding
from woodpecker.server.console.overview import record_history
from woodpecker.streaming.client.client import StreamingClient
from woodpecker.streaming.core.access.grants import Rules
from woodpecker.streaming.frames import Data
from woodpecker.streaming.store_proof import ProvenDialer
from woodpecker.streaming.transport.pipe import Pipe
from woodpecker.testing.virtual import on_virtual_time


def backend_of(cluster):
    return SimpleNamespace(
        runtime=cluster.runtime,
        decoding=Decoding(None, cluster.runtime),
        rules=AsyncMock(return_value=Rules()),
        service=lambda: nullcontext(cluster.client),
    )


@pytest.fixture
def sent(monkeypatch):
    """Let each frame of messages take 20 ms, as between busy members, and collect these frames."""
    frames, put = [], Pipe.put

    async def put_slowly(pipe, frame):
        if isinstance(frame, Data):
            await asyncio.sleep(0.02)
            frames.append(frame)
        await put(pipe, frame)

    monkeypatch.setattr(Pipe, "put", put_slowly)
    return frames


@on_virtual_time
async def test_a_live_tail_does_not_wait_behind_a_search(sent):
    async with a_cluster() as cluster:
        backend = backend_of(cluster)
        await cluster.fill("t", 150, 0)
        asked = Reading(name="t", text="missing")
        searching = asyncio.create_task(search.read_messages(backend, asked))
        await asyncio.sleep(0.2)
        async with messages.tail(backend, Tailing(name="t")) as live:
            await asyncio.sleep(0.2)
            await cluster.fill("t", 1, 1)
            await asyncio.sleep(0.2)
            assert {one.partition for one in live.take().messages} == {0, 1}
        assert 2 < len(sent) < 150, "the search is still reading"
        await cancel_and_wait(searching)


@on_virtual_time
async def test_the_newest_messages_are_found_without_reading_many_more(sent):
    async with a_cluster() as cluster:
        await cluster.fill("t", 100, 100)
        asked = Reading(name="t", all_partitions=True, limit=10)
        page = await search.read_messages(backend_of(cluster), asked)
    assert sorted(one.offset for one in page.messages) == sorted(2 * [*range(95, 100)])
    assert len(sent) <= 40


@pytest.mark.deep
@on_virtual_time
async def test_the_history_of_an_idle_service_makes_no_requests(monkeypatch):
    async with a_cluster() as cluster:
        await cluster.fill("t", 1, 1)
        runtime, store = cluster.runtime, cluster.store.environment.catalog.store

        async def connect():
            # This is the console of the member that is not the coordinator.
            dialer = ProvenDialer(cluster.network.dialer(), store, runtime, "b")
            return StreamingClient(dialer, ["b"], runtime=runtime, settings=cluster.settings)

        view = SimpleNamespace(
            connect=connect, gate=None, is_remote=False, registry=None, schema_registry=None
        )
        backend, askers, count = Backend(view, runtime), Counter(), cluster.tally.count

        def note(name, n=1, **labels):
            if name in (Count.STORE_REQUESTS, Count.METADATA_REQUESTS):
                askers[asyncio.current_task().get_name()] += 1
            count(name, n, **labels)

        async def requests_in_a_minute():
            askers.clear()
            await asyncio.sleep(60)
            return askers.copy()

        monkeypatch.setattr(cluster.tally, "count", note)
        await asyncio.sleep(320)
        before = await requests_in_a_minute()
        recording = runtime.spawn(record_history(backend), "record history")
        await asyncio.sleep(11)
        during = await requests_in_a_minute()
        await cancel_and_wait(recording)
        await backend.close()
    samples = backend.history.samples
    assert [one.messages_s for one in samples] == [0] * 14
    assert before, "heartbeats are counted"
    assert during.keys() == before.keys()
    # The number of heartbeats varies a little, but a request for each sample would add twelve.
    assert during.total() - before.total() < 9
