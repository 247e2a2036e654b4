"""When a coordinator answers at once, when it waits, and when it must not answer at all."""

import asyncio

import pytest
from tests.unit.kafka.isolation_kit import is_waiting
from tests.unit.kafka.test_transaction_admin import abort_in_a, admin_of, producers_of
from tests.unit.kafka.test_transaction_faults import NOTHING, replace_unnoticed
from tests.unit.kafka.test_transaction_writes import commit, stored, with_spares, write
from tests.unit.kafka.txn_kit import GROUP, ID, Producer, a_cluster, a_producer, name_at, state_of
from tests.unit.streaming.node.test_metrics import Collector

from woodpecker.kafka.backend.refusals import RETRIABLE
from woodpecker.kafka.wire import transaction_admin_api as admin_api
from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.observability.names import Counter
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.core.txn import coordinator as rules
from woodpecker.streaming.node.txn import coordinator, service
from woodpecker.testing.virtual import on_virtual_time

pytestmark = pytest.mark.deep


def impatient(cluster, *arguments, **more):
    """Return a producer that repeats nothing, because a retry would hide a needless failure."""
    producer = Producer(cluster, *arguments, **more)
    producer.is_patient = False
    return producer


def ask_only(producer, broker, leader):
    """Send what is meant for a leader to another broker, and repeat nothing."""
    producer.wires[leader], producer.is_patient = broker.connect(), False


async def listed_by(broker):
    answer = await broker.connect().ask(admin_api.ListTransactionsRequest())
    return answer.error_code, sorted(one.transactional_id for one in answer.transaction_states)


@on_virtual_time
async def test_each_id_gets_a_valid_producer_id_of_its_own_at_the_first_attempt():
    async with a_cluster() as cluster:
        producers = [impatient(cluster, f"id-{number}") for number in range(40)]
        assert {await one.init() for one in producers} == {Error.NONE}
        ids = {one.id for one in producers}
        assert len(ids) == len(producers)
        # They are drawn at random, so only their range keeps those of different logs apart.
        assert min(ids) >= 0 and 1 << 62 <= max(ids) < 1 << 63


@on_virtual_time
async def test_a_healthy_cluster_makes_nobody_try_again():
    async with a_cluster() as cluster:
        cluster.network.delay_ms = (5, 5)
        for number, is_commit in enumerate((True, False, None, True)):
            producer = impatient(cluster)
            assert not await producer.init()
            await commit(producer, "ab", b"%d" % number, number)
            await producer.write(b"second", 10 + number)
            if is_commit is not None:
                assert not await producer.end(commit=is_commit)
        values = [b"0", b"second", b"1", b"2", b"3", b"second"]
        assert await state_of(cluster) == (values, values, 13)


@on_virtual_time
async def test_a_new_producer_starts_only_when_the_old_transaction_is_aborted_everywhere():
    async with a_cluster() as cluster:
        await (await a_producer(cluster)).write(b"old", 1)
        cluster.cut("n0", "n3")
        new = impatient(cluster)
        assert await new.init() is Error.CONCURRENT_TRANSACTIONS
        cluster.mend("n0", "n3")
        assert not await new.init()
        assert await state_of(cluster) == NOTHING


@on_virtual_time
async def test_an_addition_delayed_on_an_abandoned_connection_opens_no_transaction():
    async with a_cluster() as cluster:
        producer, broker = await a_producer(cluster), cluster.brokers["n0"]
        abandoned = producer.wires.pop(broker)
        await commit(producer, "a", b"1")
        producer.wires[broker], producer.is_patient = abandoned, False
        assert await producer.add("b") is Error.REQUEST_TIMED_OUT
        assert await admin_of(cluster).all() == []


@on_virtual_time
async def test_transactions_get_their_whole_timeout_and_time_out_also_after_an_idle_spell():
    async with a_cluster() as cluster:
        producer = await a_producer(cluster, timeout_ms=4_000)
        await write(producer, "a", b"1")
        await asyncio.sleep(3.5)
        assert not await producer.end()
        # Meanwhile the completion is recorded, and the coordinator has nothing left to watch.
        await asyncio.sleep(13)
        assert not (await cluster.fold("p0")).transactional_ids[ID].is_unfinished
        await write(producer, "a", b"2")
        await asyncio.sleep(6)
        assert await producer.end() is Error.PRODUCER_FENCED
        assert await cluster.committed("a") == [b"1"]


@on_virtual_time
async def test_markers_that_a_log_refuses_are_sent_again_until_it_takes_them(monkeypatch):
    async with a_cluster() as cluster:
        producer, peers = await a_producer(cluster), cluster.brokers["n0"].node.transactions.peers
        await producer.write(b"1", 1)
        ask, attempts = peers.ask, []

        async def refusing(pchannel, request):
            if pchannel == "p2" and len(attempts) < 2:
                attempts.append(request)
                raise Refused(Refusal(kind=ErrorCode.INVALID, message="an unknown request"))
            return await ask(pchannel, request)

        monkeypatch.setattr(peers, "ask", refusing)
        assert not await producer.end()
        assert await state_of(cluster) == ([b"1"], [], 1)
        assert not await producer.add("a")
        assert await state_of(cluster) == ([b"1"], [b"1"], 1)


@pytest.mark.parametrize("question", ["repeat", "refusal", "list", "describe"])
@on_virtual_time
async def test_a_replaced_coordinator_sends_its_clients_away(question):
    async with a_cluster() as cluster:
        producer, old = await a_producer(cluster), cluster.brokers["n0"]
        assert not await producer.add("a")
        await replace_unnoticed(cluster, old, "p0")
        if question == "list":
            error, ids = await listed_by(old)
            assert (error != Error.NONE, ids) == (True, [])
        elif question == "describe":
            request = admin_api.DescribeTransactionsRequest(transactional_ids=[ID])
            (found,) = (await old.connect().ask(request)).transaction_states
            assert found.error_code == Error.NOT_COORDINATOR
        else:
            if question == "refusal":
                # The old coordinator would fence the one producer that may use the id.
                assert not await producer.init(named=True)
            ask_only(producer, old, await cluster.leading("p0"))
            assert await producer.add("a") is Error.NOT_COORDINATOR


@on_virtual_time
async def test_a_replaced_coordinator_does_not_make_its_producer_wait_for_markers_forever():
    async with a_cluster() as cluster:
        producer, old = await a_producer(cluster), cluster.brokers["n0"]
        await producer.write(b"1", 1)
        cluster.cut("n0", "n2")
        assert not await producer.end()
        await replace_unnoticed(cluster, old, "p0")
        ask_only(producer, old, await cluster.leading("p0"))
        assert Error.NOT_COORDINATOR in [await producer.add("a") for _ in range(3)]


@on_virtual_time
async def test_a_producer_is_told_that_it_is_fenced_only_when_that_is_durable():
    async with a_cluster() as cluster:
        old, disk = await a_producer(cluster), cluster.brokers["n0"].site.disk
        disk.is_held = True
        starting = asyncio.ensure_future(a_producer(cluster))
        assert await is_waiting(starting, 0.1)
        adding = asyncio.ensure_future(old.add("a"))
        assert await is_waiting(adding, 1)
        disk.let_go()
        assert (await adding, (await starting).epoch) == (Error.PRODUCER_FENCED, 1)


@on_virtual_time
async def test_a_topic_that_cannot_be_looked_up_now_gets_an_error_that_clients_retry():
    async with a_cluster() as cluster:
        broker = cluster.brokers["n0"]
        broker.site.on_metadata.is_away = True
        with pytest.raises(KafkaRefusal) as raised:
            await broker.context.transactions.locate("new", 0)
        broker.site.on_metadata.is_away = False
        assert raised.value.reason in RETRIABLE


@on_virtual_time
async def test_spares_outlast_a_short_pause_between_transactions():
    async with a_cluster() as cluster:
        producer = await with_spares(cluster)
        assert not await producer.end()
        await asyncio.sleep(3)
        assert not await producer.add("b")
        assert await stored(cluster) == {"a", "b", GROUP}


@pytest.mark.parametrize("question", ["producers", "abort"])
@on_virtual_time
async def test_a_replaced_leader_says_nothing_about_the_transactions_of_a_partition(question):
    async with a_cluster() as cluster:
        producer, old = await a_producer(cluster), cluster.brokers["n1"]
        await commit(producer, "a", b"1")
        await replace_unnoticed(cluster, old, "p1")
        if question == "producers":
            error = (await producers_of(old.connect())).error_code
        else:
            error = await abort_in_a(old.connect(), producer.id, 0)
        assert error == Error.NOT_LEADER_OR_FOLLOWER


@on_virtual_time
async def test_a_member_describes_the_ids_and_producers_of_all_the_logs_that_it_leads_now():
    async with a_cluster() as cluster:
        first, second = await a_producer(cluster), await a_producer(cluster, name_at(2, "id"))
        await write(first, "aaab", b"1")
        await write(second, "bb", b"2")
        await cluster.move("p1", "n0")
        await cluster.move("p2", "n0")
        broker, names = cluster.brokers["n0"], sorted([ID, second.name])
        assert await listed_by(broker) == (Error.NONE, names)
        assert await listed_by(cluster.brokers["n2"]) == (Error.NONE, [])
        rows = await broker.context.transactions.find([*names, name_at(0, "unused")])
        assert [row and row.producer for row in rows.values()] == [
            *(one.id for one in sorted((first, second), key=lambda one: one.name)), None,
        ]  # fmt: skip
        found = await broker.context.transactions.producers([("a", 0), ("b", 0)])
        assert {
            topic: {one.producer: (one.last_sequence, one.open_offset) for one in states}
            for (topic, _), states in found.items()
        } == {"a": {first.id: (2, 0)}, "b": {first.id: (0, 0), second.id: (1, 1)}}


@on_virtual_time
async def test_a_coordinator_stops_its_work_when_its_log_moves_or_its_member_stops():
    def work_of(broker):
        names = broker.site.runtime.running()
        return [one for one in names if "transactions" in one or "markers" in one]

    async with a_cluster() as cluster:
        old, producer = cluster.brokers["n0"], await a_producer(cluster)
        await producer.write(b"1", 1)
        cluster.cut("n0", "n2")
        assert not await producer.end()
        assert len(work_of(old)) == len({*work_of(old)}) > 0
        await cluster.move("p0", "n1")
        assert not await producer.add("a")
        assert work_of(old) == []
    assert [work_of(one) for one in cluster.brokers.values()] == [[]] * 4


@on_virtual_time
async def test_one_round_forgets_all_expired_ids_however_many_writes_that_takes(monkeypatch):
    monkeypatch.setattr(coordinator, "FORGOTTEN_AT_ONCE", 2)
    monkeypatch.setattr(service, "UPKEEP_MS", 10_000)
    async with a_cluster() as cluster:
        for stem in "vwxyz":
            await a_producer(cluster, name_at(0, stem))
        monkeypatch.setattr(rules, "KEPT_US", 0)
        rows = (await cluster.fold("p0")).transactional_ids
        await cluster.until(lambda: len(rows) < 5)
        await asyncio.sleep(1)
        assert not rows


@on_virtual_time
async def test_outcomes_and_claims_are_counted_each_under_its_own_name():
    async with a_cluster() as cluster:
        seen, counts = Collector(), cluster.brokers["n0"].leader("p0").counts
        counts._observer, counts.is_silent = seen, False
        producer = await with_spares(cluster)
        for _ in range(3):
            assert not await producer.add("b")
        assert not await producer.end()
        for _ in range(2):
            assert not await producer.init()
        assert not await producer.add("a")
        assert not await producer.init()
        await asyncio.sleep(2)
        ended = {key[1]: n for key, n in seen.counts.items() if key[0] is Counter.KAFKA_TXN_ENDED}
        assert ended == {"committed": 2, "fenced": 1}
        assert seen.counts[Counter.KAFKA_TXN_CLAIMS,] == 1
