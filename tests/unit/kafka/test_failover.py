"""What Kafka's clients wait for while a log changes its leader. All times are virtual."""

import asyncio
from contextlib import asynccontextmanager

import pytest
from tests.unit.kafka.txn_kit import GROUP, Cluster

from woodpecker.base.runtime.scheduler import Kind
from woodpecker.kafka.api.fetch import QUIET_MS
from woodpecker.kafka.fetch.empty_answer import LINGER_S, LULL_S, Lull
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.groups_api import FindCoordinatorRequest
from woodpecker.kafka.wire.records_api import FetchPartition, FetchRequest, FetchTopic
from woodpecker.kafka.wire.topics_api import MetadataRequest, MetadataTopic
from woodpecker.streaming.client.connection.moves import (
    LONG_MOVE_MS,
    PROBE_MS,
    PROBES_APART_MS,
    STARTING_MS,
)
from woodpecker.testing.virtual import on_virtual_time

pytestmark = pytest.mark.deep


class Probed(Cluster):
    """Counts the probes, which fail for the nodes in ``dead`` and hang for those in ``frozen``."""

    def __init__(self):
        super().__init__()
        self.dead, self.frozen, self.probes = set(), set(), 0

    async def answers(self, node):
        self.probes += 1
        if node in self.frozen:
            await asyncio.Event().wait()
        return node not in self.dead

    async def orphan(self, name):
        """Leave the logs of a node without a leader, until another node is added."""
        for broker in self.brokers.values():
            broker.node.refuse_assignments()
        await self.brokers[name].node.release_all()
        await asyncio.sleep(0.2)


@asynccontextmanager
async def settled():
    async with Probed() as cluster:
        await asyncio.sleep(STARTING_MS / 1000)
        yield cluster


async def leader_of(wire, topic):
    answer = await wire.ask(MetadataRequest(topics=[MetadataTopic(name=topic)]))
    return answer.topics[0].partitions[0].leader_id


async def fetch(wire, topic, wait_ms=100):
    wanted = FetchPartition(partition=0, fetch_offset=0, partition_max_bytes=1000)
    topics = [FetchTopic(topic=topic, partitions=[wanted])]
    answer = await wire.ask(FetchRequest(max_wait_ms=wait_ms, min_bytes=1, topics=topics))
    return answer.responses[0].partitions[0].error_code


async def ends_within(seconds, task):
    return bool((await asyncio.wait([task], timeout=seconds))[0])


@on_virtual_time
async def test_metadata_names_the_next_leader_unless_records_would_wait_behind_it():
    async with settled() as cluster:
        broker = cluster.brokers["n2"]
        await fetch(fetching := broker.connect(), "b")
        await cluster.orphan("n1")
        asking = asyncio.ensure_future(leader_of(broker.connect(), "a"))
        async with asyncio.timeout(0.1):
            assert await leader_of(fetching, "a") == -1
            assert await leader_of(broker.connect(), "b") == 2
            assert len((await broker.connect().ask(MetadataRequest(topics=None))).topics) == 2
        await cluster.add("n5")
        assert await asking == 5


@on_virtual_time
async def test_a_crowd_that_waits_for_one_topic_does_not_delay_the_client_of_another():
    async with settled() as cluster:
        await cluster.create("c", "p1")
        await cluster.orphan("n1")
        broker, answered = cluster.brokers["n0"], []

        async def ask(topic):
            assert await leader_of(broker.connect(), topic) == 5
            answered.append(topic)

        asking = asyncio.gather(*map(ask, "a" * 100 + "c"))
        await asyncio.sleep(0.2)
        await cluster.add("n5")
        await asking
        assert answered.index("c") < 10
        assert not broker.context.resuming


@on_virtual_time
async def test_metadata_does_not_name_a_dead_leader_that_the_map_still_has():
    async with settled() as cluster:
        cluster.dead.add("n1")
        asking = asyncio.ensure_future(leader_of(cluster.brokers["n0"].connect(), "a"))
        assert not await ends_within(1, asking)
        await cluster.move("p1", "n3")
        assert await asking == 3


@pytest.mark.parametrize("is_reachable", [False, True])
@on_virtual_time
async def test_metadata_waits_only_once_for_a_successor_that_does_not_come(is_reachable):
    async with settled() as cluster:
        if is_reachable:
            await cluster.orphan("n1")
        else:
            cluster.dead.add("n1")
        wire = cluster.brokers["n0"].connect()
        for most_ms in (LONG_MOVE_MS + 100, 100):
            async with asyncio.timeout(most_ms / 1000):
                assert await leader_of(wire, "a") == (-1 if is_reachable else 1)


@on_virtual_time
async def test_metadata_does_not_wait_long_for_a_leader_that_is_slow_to_answer():
    async with settled() as cluster:
        cluster.frozen.add("n1")
        async with asyncio.timeout((PROBE_MS + 100) / 1000):
            assert await leader_of(cluster.brokers["n0"].connect(), "a") == 1


@on_virtual_time
async def test_a_frozen_leader_does_not_delay_the_metadata_of_another_leaders_topic():
    async with settled() as cluster:
        cluster.frozen.add("n1")
        broker = cluster.brokers["n0"]
        asking = asyncio.ensure_future(leader_of(broker.connect(), "a"))
        async with asyncio.timeout(0.1):
            assert await leader_of(broker.connect(), "b") == 2
        assert await asking == 1


@on_virtual_time
async def test_a_move_that_begins_during_a_probe_does_not_delay_the_metadata_of_another_topic():
    async with settled() as cluster:
        cluster.frozen.add("n2")
        asking = asyncio.ensure_future(leader_of(cluster.brokers["n0"].connect(), "b"))
        await asyncio.sleep(0.01)
        await cluster.orphan("n1")
        assert await ends_within(PROBE_MS / 1000, asking)
        assert asking.result() == 2


@on_virtual_time
async def test_a_stream_of_metadata_requests_causes_few_probes():
    async with settled() as cluster:
        asking = []
        for _ in range(200):
            asking.append(asyncio.ensure_future(leader_of(cluster.brokers["n0"].connect(), "a")))
            await asyncio.sleep(0.001)
        assert set(await asyncio.gather(*asking)) == {1}
        assert 0 < cluster.probes <= 2 * 200 / PROBES_APART_MS


@on_virtual_time
async def test_a_search_for_a_moving_coordinator_is_repeated_rarely():
    async with settled() as cluster:
        await cluster.orphan("n3")
        broker, looks = cluster.brokers["n0"], []
        find = broker.context.groups.coordinator
        broker.context.groups.coordinator = lambda group: looks.append(group) or find(group)
        asking = asyncio.ensure_future(broker.connect().ask(FindCoordinatorRequest(key=GROUP)))
        assert not await ends_within(2, asking)
        assert len(looks) <= 5
        await cluster.add("n5")
        assert (await asking).node_id == 5


@on_virtual_time
async def test_a_crowd_opens_a_moved_partition_in_a_few_iterations_of_the_loop():
    async with settled() as cluster:
        await cluster.move("p1", "n3")
        partitions = cluster.brokers["n3"].context.partitions
        crowd = [asyncio.ensure_future(partitions.open("a", 0)) for _ in range(200)]
        await asyncio.wait(crowd, return_when=asyncio.FIRST_COMPLETED)
        for _ in range(20):
            await asyncio.sleep(0)
        assert all(one.done() for one in crowd)


@on_virtual_time
async def test_empty_answers_wait_for_a_move_but_not_for_ever():
    async with settled() as cluster:
        wire = cluster.brokers["n2"].connect()
        await cluster.orphan("n1")
        fetching = asyncio.ensure_future(fetch(wire, "b"))
        assert not await ends_within(LULL_S / 2, fetching)
        assert await ends_within(LULL_S / 2, fetching)
        async with asyncio.timeout(0.2):
            assert await fetch(wire, "b") == Error.NONE


@pytest.mark.parametrize(
    ("answers", "moves_again", "ends_s"),
    [(1, False, 1 + LINGER_S), (1000, False, 1 + 1000 * LINGER_S), (10**4, False, LULL_S),
     (1000, True, LULL_S)],
)  # fmt: skip
@on_virtual_time
async def test_a_crowd_of_empty_answers_waits_a_little_beyond_a_move(answers, moves_again, ends_s):
    lull, ended, loop = Lull(), [], asyncio.get_running_loop()
    began_s = loop.time()
    lull.follow(is_moving=True)
    lull.waiting += [lambda: ended.append(loop.time() - began_s)] * answers
    await asyncio.sleep(1)
    lull.follow(is_moving=False)
    lull.follow(is_moving=moves_again)
    await asyncio.sleep(2 * LULL_S)
    assert ended == pytest.approx([ends_s] * answers, abs=0.01)


@on_virtual_time
async def test_quiet_consumers_learn_of_a_move_after_the_others():
    async with settled() as cluster:
        broker = cluster.brokers["n1"]
        quiet, other = broker.connect(), broker.connect()
        await fetch(quiet, "a", QUIET_MS)
        await fetch(other, "a")
        await cluster.orphan("n1")
        answers = broker.context.scheduler.queues[Kind.EMPTY_ANSWER]
        before = answers.waits
        fetching = asyncio.ensure_future(fetch(quiet, "a", 30_000))
        async with asyncio.timeout(0.1):
            assert await fetch(other, "a") == Error.NOT_LEADER_OR_FOLLOWER
        assert not await ends_within(0.5, fetching)
        async with asyncio.timeout(LULL_S):
            assert await fetching == Error.NOT_LEADER_OR_FOLLOWER
        assert answers.waits == before + 1
