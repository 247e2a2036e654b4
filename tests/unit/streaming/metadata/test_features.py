"""The feature level: new stores begin at the newest, older ones stay until somebody raises it."""

import pytest

from woodpecker.log.metadata.memory import MemoryMetadata, MemoryRecords
from woodpecker.streaming.codec.records import COORDINATOR, COUNTERS, FEATURES, NODES
from woodpecker.streaming.core.cluster.election import abdicated, elected
from woodpecker.streaming.core.features import FIRST, LEVEL
from woodpecker.streaming.core.records import CoordinatorRecord, Counters, Features, NodeRecord
from woodpecker.streaming.core.refusals import Refused
from woodpecker.streaming.metadata.features import find_level, raise_level
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.testing.virtual import VirtualRuntime, run


def records() -> StreamRecords:
    runtime = VirtualRuntime(1)
    return StreamRecords(MemoryMetadata(runtime, MemoryRecords()), runtime)


def test_a_new_store_begins_at_the_newest_level():
    async def story():
        store = records()
        assert await find_level(store) == LEVEL
        assert (await store.load(FEATURES)).record == Features(level=LEVEL)

    run(story())


def test_an_older_store_stays_where_it_is_until_it_is_raised():
    async def story():
        store = records()
        await store.put(COUNTERS, Counters(pchannels=4), expect=None)
        assert await find_level(store) == FIRST
        assert (await store.load(FEATURES)).record is None, "the version before sees no change"
        old = NodeRecord(node="n1", incarnation="a", address="h:1")
        version = await store.put(NODES.key("n1"), old, expect=None)
        with pytest.raises(Refused, match="n1"):
            await raise_level(store)
        new = NodeRecord(node="n1", incarnation="b", address="h:1", features_max=LEVEL)
        await store.put(NODES.key("n1"), new, expect=version)
        assert await raise_level(store) == Features(level=LEVEL)
        assert await find_level(store) == LEVEL

    run(story())


def test_a_store_that_is_first_used_between_the_two_reads_is_not_taken_for_an_old_one():
    async def story():
        store = records()
        load = store.load

        async def overtaken(key):
            if key == COUNTERS:
                store.load = load
                await find_level(store)
                await store.put(COUNTERS, Counters(pchannels=1), expect=None)
            return await load(key)

        store.load = overtaken
        assert await find_level(store) == LEVEL

    run(story())


def test_an_older_coordinator_without_a_node_prevents_the_upgrade():
    async def story():
        store, old = records(), CoordinatorRecord(epoch=1, holder="a", address="h:1")
        version = await store.put(COORDINATOR, old, expect=None)
        with pytest.raises(Refused, match="coordinator at h:1"):
            await raise_level(store)
        for successor in (abdicated(old), elected(old, "b", "h:1")):
            version = await store.put(COORDINATOR, successor, expect=version)
            assert await raise_level(store) == Features(level=LEVEL)

    run(story())
