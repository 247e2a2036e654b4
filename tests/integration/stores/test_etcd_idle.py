"""Processes that only live write nothing into etcd, which keeps the history of all that is written."""

import asyncio
from dataclasses import replace

import pytest
from tests.kit.servers.etcd import EtcdCluster

from woodpecker.base.host.programs import HOW_TO_GET_ETCD, find_etcd
from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.log.metadata.etcd import EtcdMetadata
from woodpecker.log.metadata.etcd_versions import revision_of
from woodpecker.log.metadata.node_records import NodeRecords
from woodpecker.log.metadata.node_session import NodeSession as LogStoreSession
from woodpecker.log.rules.membership import Load
from woodpecker.streaming.codec.records import NODES
from woodpecker.streaming.metadata.node_session import StreamNodeSession
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.settings import DEFAULTS

RUNTIME = SystemRuntime()
SETTINGS = replace(DEFAULTS, beat_ms=100, session_ttl_ms=2_000)

if find_etcd() is None:
    pytest.skip(HOW_TO_GET_ETCD, allow_module_level=True)


@pytest.fixture
async def store(tmp_path):
    with EtcdCluster(tmp_path / "etcd") as cluster:
        metadata = EtcdMetadata(cluster.endpoints, "woodpecker", RUNTIME)
        yield metadata
        await metadata.close()


def ignore(_: object) -> None:
    """Nothing changes here."""


async def writes(store: EtcdMetadata, seconds: float) -> int:
    """Revisions in that time, without those that ask for them."""
    first = revision_of(await store.put("meta/first", b"", expect=None))
    await asyncio.sleep(seconds)
    return revision_of(await store.put(f"meta/after-{first}", b"", expect=None)) - first - 1


async def test_a_streaming_node_is_announced_and_writes_nothing(store):
    records = StreamRecords(store, RUNTIME)
    session = StreamNodeSession(
        records, RUNTIME, "n1", settings=SETTINGS, on_change=ignore, on_lost=pytest.fail
    )
    await session.register(address="h:1")
    async with asyncio.timeout(20):
        while await records.all_announced(NODES) != {"n1": session.incarnation}:
            await asyncio.sleep(0.05)
    assert await writes(store, 1) == 0
    await session.stop()
    assert await records.all_announced(NODES) == {}


async def test_a_logstore_node_writes_its_news_only(store):
    load = Load()
    session = LogStoreSession(
        store, RUNTIME, "n1", report=lambda: load, on_state=ignore, on_lost=pytest.fail, beat_ms=100
    )
    await session.register(boot=1, incarnation="a" * 32, address="h:1")
    session.start()
    records = NodeRecords(store, RUNTIME)
    async with asyncio.timeout(20):
        while not (await records.all())[0].is_present:
            await asyncio.sleep(0.05)
    assert await writes(store, 1) == 0
    load = replace(load, unsealed_segments=3)
    async with asyncio.timeout(20):
        while (await records.all())[0].record.load != load:
            await asyncio.sleep(0.05)
    assert len(await records.all()) == 1
    await session.stop()
    assert not (await records.all())[0].is_present
