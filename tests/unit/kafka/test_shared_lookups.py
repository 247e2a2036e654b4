"""Requests share their questions to the cluster's coordinator, and commits do not depend on it."""

import asyncio
from collections import Counter

import pytest
from tests.unit.kafka.txn_kit import GROUP, HEAD, a_cluster, a_producer

from woodpecker.base.runtime.shared import SharedQuestions
from woodpecker.bench.company.tenants import commit_request
from woodpecker.errors import Unavailable
from woodpecker.kafka.backend import topics
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.groups_api import OffsetFetchRequest, OffsetFetchTopic
from woodpecker.kafka.wire.topics_api import MetadataRequest, MetadataTopic
from woodpecker.streaming.client.connection import calls
from woodpecker.testing.virtual import on_virtual_time

pytestmark = pytest.mark.deep

CLIENTS = 50
FETCH = OffsetFetchRequest(
    group_id=GROUP, topics=[OffsetFetchTopic(name="t", partition_indexes=[0, 1])]
)


async def commit(broker, offset):
    response = await broker.connect().ask(commit_request(GROUP, "t", offset, 2))
    return {one.error_code for one in response.topics[0].partitions}


async def offsets(broker):
    response = await broker.connect().ask(FETCH, 7)
    return [one.committed_offset for one in response.topics[0].partitions]


async def prepared(cluster):
    """Return the group's coordinator, which knows the topic, and another broker."""
    home, other = cluster.brokers["n3"], cluster.brokers["n0"]
    await other.context.topics.create("t", 2, {})
    assert await commit(home, 1) == {Error.NONE}
    return home, other


def delay_replies(monkeypatch, broker, seconds):
    fetch = broker.context.topics._copy._fetch

    async def fetch_slowly(ask, request):
        async def ask_slowly(asked):
            return await asyncio.sleep(seconds, await ask(asked))

        return await fetch(ask_slowly, request)

    monkeypatch.setattr(broker.context.topics._copy, "_fetch", fetch_slowly)


@on_virtual_time
async def test_a_crowd_of_clients_causes_only_a_few_questions(monkeypatch):
    asked, put = Counter(), calls._Question.put

    def counted(self, address, request):
        asked[type(request).__name__] += 1
        return put(self, address, request)

    async with a_cluster() as cluster:
        home, _ = await prepared(cluster)
        monkeypatch.setattr(calls._Question, "put", counted)
        named = [MetadataTopic(name="t"), MetadataTopic(name="missing")]
        for request in (
            commit_request(GROUP, "t", 2, 2),
            FETCH,
            MetadataRequest(topics=None),
            MetadataRequest(topics=named, allow_auto_topic_creation=False),
        ):
            asked.clear()
            await asyncio.gather(*(home.connect().ask(request, 7) for _ in range(CLIENTS)))
            assert 0 < asked.total() <= 4, asked


@on_virtual_time
async def test_offsets_are_committed_and_fetched_while_the_coordinator_is_silent():
    async with a_cluster() as cluster:
        home, _ = await prepared(cluster)
        producer = await a_producer(cluster)
        await producer.write(b"x", 1)
        cluster.cut(home.name, HEAD)
        # The time is virtual. Only the first of these waits for the coordinator.
        async with asyncio.timeout(1.5):
            assert await commit(home, 2) == await commit(home, 3) == {Error.NONE}
            assert await offsets(home) == [3, 3]
            assert not await producer.send_offset(7)
        cluster.mend(home.name, HEAD)
        await asyncio.sleep(1)
        home.context.topics._read = pytest.fail
        assert await commit(home, 4) == {Error.NONE}


@on_virtual_time
async def test_commits_continue_while_the_coordinator_is_frozen_for_half_a_minute():
    async with a_cluster() as cluster:
        home, _ = await prepared(cluster)
        site = cluster.head.site
        site.on_objects.is_away = site.on_metadata.is_away = True
        for name in cluster.brokers:
            cluster.cut(name, HEAD)
        for offset in range(2, 62):
            # The time is virtual.
            async with asyncio.timeout(3):
                assert await commit(home, offset) == {Error.NONE}
            await asyncio.sleep(0.5)
        site.on_objects.is_away = site.on_metadata.is_away = False
        for name in cluster.brokers:
            cluster.mend(name, HEAD)
        assert await offsets(home) == [61, 61]


@on_virtual_time
async def test_a_commit_waits_for_a_slow_coordinator_if_the_store_fails(monkeypatch):
    async def unreachable(name):
        raise Unavailable("etcd is down")

    async with a_cluster() as cluster:
        home, _ = await prepared(cluster)
        home.context.topics._read = unreachable
        delay_replies(monkeypatch, home, 2)
        assert await commit(home, 2) == {Error.NONE}


def share_open_questions(monkeypatch):
    def close_late(self, key, shared):
        shared.task.add_done_callback(lambda _: self._gathering.pop(key, None))

    monkeypatch.setattr(SharedQuestions, "_close", close_late)


def trust_any_copy(monkeypatch):
    monkeypatch.setattr(topics, "has_same_partitions", lambda *_: True)


@pytest.mark.parametrize(
    ("delay_s", "mutant"),
    [(0.9, None), (0.9, share_open_questions), (10, None), (10, trust_any_copy)],
)
@on_virtual_time
async def test_no_offset_is_acknowledged_for_the_predecessor_of_a_topic(
    monkeypatch, delay_s, mutant
):
    async with a_cluster() as cluster:
        home, other = await prepared(cluster)
        delay_replies(monkeypatch, home, delay_s)
        if mutant is not None:
            mutant(monkeypatch)
        earlier = asyncio.ensure_future(commit(home, 2))
        await asyncio.sleep(0.01)
        await other.context.topics.delete("t")
        await other.context.topics.create("t", 2, {})
        assert not earlier.done()
        assert await commit(home, 3) == await earlier == {Error.NONE}
        assert (await offsets(other) == [3, 3]) == (mutant is None)
        await other.context.topics.delete("t")
        assert await commit(home, 4) == {Error.UNKNOWN_TOPIC_OR_PARTITION}
