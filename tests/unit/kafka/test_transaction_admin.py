"""What operators see of transactions, and how they abort one, with each log on another member."""

import asyncio

import pytest
from tests.unit.kafka.consumer_kit import Consumer
from tests.unit.kafka.isolation_kit import Transactions
from tests.unit.kafka.txn_kit import GROUP, ID, Producer, a_cluster, name_at
from tests.unit.streaming.node.test_metrics import Collector

from woodpecker.errors import InvalidRequest, NotFound
from woodpecker.kafka.admin.transaction_admin import TransactionAdmin
from woodpecker.kafka.wire import transaction_admin_api as api
from woodpecker.kafka.wire.errors import Error
from woodpecker.observability.names import Counter, Gauge
from woodpecker.streaming.auth.authorizer import Principal
from woodpecker.streaming.core.access import users
from woodpecker.streaming.core.access.grants import Rules, Who
from woodpecker.testing.virtual import on_virtual_time

pytestmark = pytest.mark.deep

IDLE = name_at(2, "idle")


def admin_of(cluster, user=""):
    addresses = [(name, 9092) for name in cluster.brokers]
    admin = TransactionAdmin(addresses, runtime=cluster.runtime)
    for name, broker in cluster.brokers.items():
        wire = admin._clients[name, 9092] = broker.connect()
        if user:
            wire._connection.session.principal = Principal(who=Who(user=user))
    return admin


async def opened(cluster, **more):
    producer = Producer(cluster, **more)
    await producer.init()
    await producer.write(b"v", 1)
    return producer


async def producers_of(wire, topic="a"):
    asked = [api.ProducersTopic(name=topic, partition_indexes=[0, 0])]
    (found,) = (await wire.ask(api.DescribeProducersRequest(topics=asked))).topics[0].partitions
    return found


async def abort_in_a(wire, producer, epoch, *, commit=False):
    topics = [api.ProducersTopic(name="a", partition_indexes=[0])]
    marker = api.TxnMarker(
        producer_id=producer, producer_epoch=epoch, transaction_result=commit, topics=topics
    )
    answer = await wire.ask(api.WriteTxnMarkersRequest(markers=[marker]))
    return answer.markers[0].topics[0].partitions[0].error_code


@on_virtual_time
async def test_list_and_describe_follow_a_transaction():
    async with a_cluster() as cluster:
        admin = admin_of(cluster)
        await Producer(cluster, IDLE).init()
        producer = await opened(cluster)
        await asyncio.sleep(5)
        (found,) = await admin.all()
        assert (found.transactional_id, found.state) == (ID, "Ongoing")
        assert (found.producer_id, found.epoch, found.timeout_ms) == (producer.id, 0, 60_000)
        assert found.partitions == ["a:0", "b:0"]
        assert 4.9 < found.seconds < 10
        assert [one.state for one in await admin.all(with_finished=True)] == ["Ongoing", "Empty"]
        await producer.end()
        assert await admin.all() == []
        found = await admin.describe(ID)
        assert (found.state, found.seconds, found.partitions) == ("CompleteCommit", None, [])
        with pytest.raises(NotFound, match="transaction list"):
            await admin.describe("unknown")


@on_virtual_time
async def test_filters_and_wrong_members():
    async with a_cluster() as cluster:
        producer = await opened(cluster)
        await asyncio.sleep(5)
        home, other = cluster.brokers["n0"].connect(), cluster.brokers["n1"].connect()

        async def listed(**filters):
            answer = await home.ask(api.ListTransactionsRequest(**filters))
            return len(answer.transaction_states), list(answer.unknown_state_filters)

        assert await listed(state_filters=["Ongoing", "Odd"]) == (1, ["Odd"])
        assert await listed(state_filters=["Odd"]) == (0, ["Odd"])
        assert await listed(producer_id_filters=[producer.id], duration_filter=1_000) == (1, [])
        assert await listed(producer_id_filters=[1]) == (0, [])
        assert await listed(duration_filter=30_000) == (0, [])
        answer = await other.ask(api.DescribeTransactionsRequest(transactional_ids=[ID]))
        assert answer.transaction_states[0].error_code == Error.NOT_COORDINATOR
        assert (await producers_of(home)).error_code == Error.NOT_LEADER_OR_FOLLOWER


@on_virtual_time
async def test_a_partition_describes_its_producers():
    async with a_cluster() as cluster:
        wire, producer = cluster.brokers["n1"].connect(), await opened(cluster)
        await producer.send("a", b"w")
        (found,) = (await producers_of(wire)).active_producers
        assert (found.producer_id, found.producer_epoch) == (producer.id, 0)
        assert (found.last_sequence, found.current_txn_start_offset) == (1, 0)
        assert abs(found.last_timestamp - cluster.runtime.now_us() // 1000) < 10_000
        await producer.end()
        (found,) = (await producers_of(wire)).active_producers
        assert found.current_txn_start_offset == -1


@pytest.mark.parametrize("tool", ["ours", "kafka's"])
@on_virtual_time
async def test_an_abort_ends_the_whole_transaction_and_fences_the_producer(tool):
    async with a_cluster() as cluster:
        admin, wire = admin_of(cluster), cluster.brokers["n1"].connect()
        producer = await opened(cluster)
        if tool == "ours":
            assert [await admin.abort(ID), await admin.abort(ID)] == [True, False]
        else:
            assert await abort_in_a(wire, producer.id, 0, commit=True) == Error.INVALID_REQUEST
            assert await abort_in_a(wire, producer.id, 1) == Error.INVALID_TXN_STATE
            assert await abort_in_a(wire, producer.id, 0) == Error.NONE
            assert await abort_in_a(wire, producer.id, 0) == Error.INVALID_TXN_STATE
        assert await producer.end() == Error.PRODUCER_FENCED
        for pchannel in ("p1", "p2", "p3"):
            assert not (await cluster.fold(pchannel)).open_txns
        assert await cluster.committed("a") == await cluster.committed("b") == []
        assert await cluster.offset() == -1


@on_virtual_time
async def test_kafkas_tool_aborts_a_hanging_transaction_but_never_a_committed_one():
    async with a_cluster() as cluster:
        wire, leader = cluster.brokers["n1"].connect(), cluster.brokers["n1"].leader("p1")
        (vcid,) = leader.sequencer.fold.vchannels
        await Transactions(leader, vcid).write(7, b"hanging")
        assert await abort_in_a(wire, 7, 0) == Error.NONE
        producer = await opened(cluster)
        cluster.cut("n0", "n1")
        assert await producer.end() == Error.NONE
        assert await abort_in_a(wire, producer.id, 0) == Error.REQUEST_TIMED_OUT
        aborting = asyncio.ensure_future(abort_in_a(wire, producer.id, 0))
        await asyncio.sleep(0.1)
        cluster.mend("n0", "n1")
        assert await aborting != Error.NONE
        await cluster.until(lambda: not leader.sequencer.fold.open_txns)
        assert await cluster.committed("a") == await cluster.committed("b") == [b"v"]


@on_virtual_time
async def test_users_see_only_their_own_ids_and_topics():
    async with a_cluster() as cluster:
        producer = await opened(cluster)
        grants = {"own": [("write", ID), ("read", "a")], "other": [("write", "a"), ("read", ID)]}
        rules = Rules()
        for name, pairs in grants.items():
            rules = users.with_user(rules, name, grants=[users.make_grant(*one) for one in pairs])
        for broker in cluster.brokers.values():
            broker.context.authorizer.follow(rules)
        own, other = admin_of(cluster, "own"), admin_of(cluster, "other")
        assert [one.partitions for one in await own.all()] == [["a:0"]]
        assert await other.all(with_finished=True) == []
        for attempt in (other.describe, other.abort):
            with pytest.raises(InvalidRequest, match="user grant"):
                await attempt(ID)
        wire = other._clients["n1", 9092]
        assert (await producers_of(wire)).error_code == Error.TOPIC_AUTHORIZATION_FAILED
        denied = Error.TRANSACTIONAL_ID_AUTHORIZATION_FAILED
        assert await abort_in_a(wire, producer.id, 0) == denied
        assert await own.abort(ID)


@on_virtual_time
async def test_metrics_show_the_oldest_transaction_and_count_outcomes():
    async with a_cluster() as cluster:
        seen = Collector()
        for number in (0, 1):
            counts = cluster.brokers[f"n{number}"].leader(f"p{number}").counts
            counts._observer, counts.is_silent = seen, False
        for commit in (True, False):
            await (await opened(cluster)).end(commit=commit)
        await opened(cluster)
        await opened(cluster, timeout_ms=10_000)
        await asyncio.sleep(6)
        assert 4_000 < seen.gauges[Gauge.KAFKA_TXN_OLDEST, "p1"] < 8_000
        await asyncio.sleep(10)
        assert seen.gauges[Gauge.KAFKA_TXN_OLDEST, "p1"] == 0
        ended = {key[1]: n for key, n in seen.counts.items() if key[0] is Counter.KAFKA_TXN_ENDED}
        assert ended == dict.fromkeys(("committed", "aborted", "fenced", "timed_out"), 1)


@on_virtual_time
async def test_a_channel_with_a_colon_in_its_name_is_described_as_it_was_added():
    async with a_cluster() as cluster:
        await cluster.create("db:main", "p1")
        producer = Producer(cluster)
        await producer.init()
        assert not await producer.add("db:main")
        request = api.DescribeTransactionsRequest(transactional_ids=[ID])
        (found,) = (await cluster.brokers["n0"].connect().ask(request)).transaction_states
        assert [(one.topic, one.partitions) for one in found.topics] == [("db:main", [0])]


@on_virtual_time
async def test_offsets_in_a_transaction_do_not_open_a_running_group_that_is_hidden():
    def connect(user):
        wire = broker.connect()
        wire._connection.session.principal = Principal(who=Who(user=user))
        return wire

    async with a_cluster() as cluster:
        producer = Producer(cluster)
        await producer.init()
        assert not await producer.add_group()
        lee = [users.make_grant("read", "a"), users.make_grant("write", ID)]
        rules = users.with_user(Rules(), "lee", grants=lee)
        rules = users.with_user(rules, "pay", grants=[users.make_grant("read", "b")])
        broker = cluster.brokers["n3"]
        broker.member.authorizer.follow(rules)
        await Consumer(connect("pay"), "pay", ["b"], GROUP).heartbeat()
        producer.wires[broker], producer.is_patient = connect("lee"), False
        # With an offset in a topic of lee's, the group would let lee see it and join it.
        assert await producer.send_offset(1) is Error.GROUP_AUTHORIZATION_FAILED
