"""Kafka's transactions across four members, as a producer sees them on the wire."""

import pytest
from msgspec import structs
from tests.unit.kafka.service_kit import batch, produce_request
from tests.unit.kafka.txn_kit import (
    GROUP,
    ID,
    Producer,
    a_cluster,
    a_producer,
    name_at,
    state_of,
    txn_batch,
)

from woodpecker.kafka.wire import groups_api
from woodpecker.kafka.wire.errors import Error
from woodpecker.streaming import requests
from woodpecker.streaming.core.txn import coordinator as txn_coordinator
from woodpecker.testing.virtual import on_virtual_time

UNSTABLE = "UNSTABLE_OFFSET_COMMIT"


async def commit_plainly(cluster, offset):
    one = groups_api.CommittedPartition(partition_index=0, committed_offset=offset)
    topics = [groups_api.CommittedTopic(name="a", partitions=[one])]
    wire = cluster.brokers["n3"].connect()
    answer = await wire.ask(groups_api.OffsetCommitRequest(group_id=GROUP, topics=topics))
    assert not answer.topics[0].partitions[0].error_code


@on_virtual_time
async def test_commits_and_aborts_cover_partitions_and_offsets_on_different_members():
    async with a_cluster() as cluster:
        find = groups_api.FindCoordinatorRequest(key=ID, key_type=1)
        assert (await cluster.brokers["n2"].connect().ask(find)).host == "n0"
        producer = await a_producer(cluster)
        assert producer.epoch == 0
        await producer.write(b"1", 1)
        assert await state_of(cluster) == ([], [], UNSTABLE)
        assert await cluster.offset(stable=False) == -1
        assert not await producer.end()
        assert await state_of(cluster) == ([b"1"], [b"1"], 1)
        await producer.write(b"2", 2)
        assert not await producer.end(commit=False)
        assert await state_of(cluster) == ([b"1"], [b"1"], 1)
        await producer.write(b"3", 3)
        assert not await producer.end()
        assert await state_of(cluster) == ([b"1", b"3"], [b"1", b"3"], 3)
        # Each marker has taken an offset.
        assert (await cluster.brokers["n1"].connect().offset("a", -1)).offset == 6


@on_virtual_time
async def test_retries_change_nothing_and_contradictions_are_refused():
    async with a_cluster() as cluster:
        producer = await a_producer(cluster)
        assert await producer.end() is Error.INVALID_TXN_STATE
        await producer.write(b"1", 1)
        producer.sequences.clear()
        await producer.write(b"1", 1)
        assert not await producer.end()
        assert not await producer.end()
        assert await producer.end(commit=False) is Error.INVALID_TXN_STATE
        # A retried batch gets its first answer even after the marker.
        producer.sequences.clear()
        assert not await producer.send("a", b"1")
        assert await state_of(cluster) == ([b"1"], [b"1"], 1)
        for _ in range(2):
            producer.epoch = 0
            assert not await producer.init(named=True)
            assert producer.epoch == 1
        assert await producer.end() is Error.INVALID_TXN_STATE


@on_virtual_time
async def test_a_write_that_the_coordinator_does_not_know_is_refused():
    async with a_cluster() as cluster:
        producer = await a_producer(cluster)
        assert await producer.send("a", b"x") is Error.INVALID_TXN_STATE
        assert not await producer.add("a")
        assert await producer.send("b", b"x") is Error.INVALID_TXN_STATE
        assert await producer.send_offset(1) is Error.INVALID_TXN_STATE
        assert not await producer.send("a", b"1")
        assert not await producer.end()
        assert await producer.send("a", b"late") is Error.INVALID_TXN_STATE
        assert await state_of(cluster) == ([b"1"], [], -1)
        assert not (await cluster.fold("p1")).open_txns


@on_virtual_time
async def test_a_new_producer_aborts_and_fences_the_old_one():
    async with a_cluster() as cluster:
        old = await a_producer(cluster)
        await old.write(b"old", 1)
        new = await a_producer(cluster)
        assert (new.id, new.epoch) == (old.id, 1)
        assert await state_of(cluster) == ([], [], -1)
        assert await old.send("a", b"x") is Error.INVALID_PRODUCER_EPOCH
        assert await old.send_offset(9) is Error.INVALID_PRODUCER_EPOCH
        assert await old.add("a") is await old.end() is Error.PRODUCER_FENCED
        assert await old.init(named=True) is Error.PRODUCER_FENCED
        assert await old.end(version=1) is Error.INVALID_PRODUCER_EPOCH
        assert await old.init(named=True, version=3) is Error.INVALID_PRODUCER_EPOCH
        await new.write(b"new", 2)
        assert await old.send("a", b"x") is Error.INVALID_PRODUCER_EPOCH
        assert await old.send_offset(9) is Error.INVALID_PRODUCER_EPOCH
        assert not await new.end()
        assert await state_of(cluster) == ([b"new"], [b"new"], 2)


@on_virtual_time
async def test_a_timeout_aborts_and_fences_also_under_a_new_coordinator(caplog):
    async with a_cluster() as cluster:
        producer = await a_producer(cluster, timeout_ms=20_000)
        await producer.write(b"1", 1)
        await cluster.move("p0", "n1")
        await cluster.runtime.sleep_ms(15_000)
        assert await cluster.offset() == UNSTABLE
        await cluster.runtime.sleep_ms(10_000)
        assert await state_of(cluster) == ([], [], -1)
        assert await producer.add("b") is Error.UNKNOWN_PRODUCER_ID
        assert await producer.add_group() is await producer.end() is Error.PRODUCER_FENCED
        assert "transaction.timeout.ms of 20000" in caplog.text


async def timed_out(cluster, wait_ms=3_000):
    producer = await a_producer(cluster, timeout_ms=1_000)
    await producer.write(b"late", 1)
    await cluster.runtime.sleep_ms(wait_ms)
    assert await producer.send("a", b"later") is Error.INVALID_PRODUCER_EPOCH
    return producer


@pytest.mark.deep
@pytest.mark.parametrize(
    ("steps", "wait_ms"),
    [("abort", 3_000), ("abort", 15_000), ("abort init", 3_000), ("init", 3_000)],
)
@on_virtual_time
async def test_a_producer_gives_up_a_transaction_that_timed_out_and_continues(steps, wait_ms):
    async with a_cluster() as cluster:
        producer = await timed_out(cluster, wait_ms)
        await cluster.move("p0", "n1")
        if "abort" in steps:
            assert (
                await producer.end(commit=False) is await producer.end(commit=False) is Error.NONE
            )
            assert await producer.end() is Error.INVALID_TXN_STATE
        if "init" in steps:
            assert not await producer.init(named=True)
        await producer.write(b"next", 2)
        assert not await producer.end()
        assert await state_of(cluster) == ([b"next"], [b"next"], 2)


@on_virtual_time
async def test_a_producer_that_timed_out_stays_fenced_once_another_has_its_id():
    async with a_cluster() as cluster:
        old = await timed_out(cluster)
        for start in (a_producer, timed_out):
            await start(cluster)
            assert await old.end(commit=False) is await old.add("a") is Error.PRODUCER_FENCED
            assert await old.init(named=True) is Error.PRODUCER_FENCED


@on_virtual_time
async def test_an_end_delayed_on_an_abandoned_connection_does_not_end_the_next_transaction():
    async with a_cluster() as cluster:
        producer = await a_producer(cluster)
        await producer.write(b"1", 1)
        abandoned = producer.wires.pop(cluster.brokers["n0"])
        assert not await producer.end()
        assert not await producer.add("a")
        assert not await producer.send("a", b"half")
        with pytest.raises(EOFError):
            await abandoned.ask(producer.end_request())
        assert not await producer.end(commit=False)
        assert await state_of(cluster) == ([b"1"], [b"1"], 1)


@on_virtual_time
async def test_a_client_may_use_separate_connections_for_its_two_coordinators():
    async with a_cluster() as cluster:
        await cluster.move("p3", "n0")
        producer, broker = await a_producer(cluster), cluster.brokers["n0"]
        producer.is_patient = False
        first, second = producer.wires[broker], broker.connect()
        assert not await producer.add_group()
        producer.wires[broker] = second
        assert not await producer.send_offset(1)
        producer.wires[broker] = first
        assert await producer.send_offset(2) is Error.REQUEST_TIMED_OUT
        assert first.is_closed
        producer.wires[broker] = second
        assert not await producer.end()
        assert await cluster.offset() == 1


@on_virtual_time
async def test_of_two_commits_the_one_written_later_wins():
    async with a_cluster() as cluster:
        one, other = await a_producer(cluster), await a_producer(cluster, name_at(1, "other"))
        await commit_plainly(cluster, 5)
        await one.write(b"1", 6)
        # This commit repeats the stored offset, and must be written all the same.
        await commit_plainly(cluster, 5)
        assert not await one.end()
        assert await cluster.offset() == 5
        await one.write(b"2", 7)
        await other.write(b"3", 8)
        assert not await other.end()
        assert not await one.end()
        assert await cluster.offset() == 8
        await one.write(b"4", 9)
        await other.write(b"5", 10)
        assert not await other.end(commit=False)
        assert await cluster.offset() == UNSTABLE
        assert not await one.end()
        assert await cluster.offset() == 9


@on_virtual_time
async def test_offsets_of_a_member_that_the_group_does_not_have_are_refused():
    async with a_cluster() as cluster:
        producer = await a_producer(cluster)
        assert not await producer.add_group()
        error = await producer.send_offset(1, member_id="gone", generation_id=3)
        assert error is Error.UNKNOWN_MEMBER_ID
        assert await cluster.offset() == -1


@on_virtual_time
async def test_a_deleted_topic_or_group_does_not_keep_a_transaction_from_ending():
    async with a_cluster() as cluster:
        producer = await a_producer(cluster)
        await commit_plainly(cluster, 0)
        await producer.write(b"1", 1)
        await cluster.ask(requests.DeleteChannel(name="b", request="r"))
        delete = groups_api.DeleteGroupsRequest(groups_names=[GROUP])
        assert not (await cluster.brokers["n3"].connect().ask(delete)).results[0].error_code
        assert not await producer.end()
        assert (await cluster.committed("a"), await cluster.offset()) == ([b"1"], -1)
        # The coordinator still has the old channel of this name in its cache.
        await cluster.create("b", "p3")
        producer.log_of["b"], producer.sequences["b"] = "p3", 0
        await producer.write(b"2", 2)
        assert not await producer.end()
        assert await cluster.committed("b", "p3") == [b"2"]


@on_virtual_time
async def test_bad_requests_are_refused_whole():
    async with a_cluster() as cluster:
        for timeout_ms in (0, -1, 3_600_001):
            error = await Producer(cluster, timeout_ms=timeout_ms).init()
            assert error is Error.INVALID_TRANSACTION_TIMEOUT
        for name in ("", "é" * 513):
            assert await Producer(cluster, name).init() is Error.INVALID_REQUEST
        producer = await a_producer(cluster)
        for topic in ("missing", "no/name", "a:1"):
            assert await producer.add(topic, "a") is Error.UNKNOWN_TOPIC_OR_PARTITION
            assert await producer.add("a", topic) is Error.OPERATION_NOT_ATTEMPTED
        assert await producer.end() is Error.INVALID_TXN_STATE
        wire = cluster.brokers["n1"].connect()
        found = await wire.produce("a", txn_batch(producer.id, 0, 0, b"x"))
        assert found.error_code == Error.TRANSACTIONAL_ID_AUTHORIZATION_FAILED
        assert (
            await wire.produce("a", txn_batch(-1, 0, 0, b"x"))
        ).error_code == Error.INVALID_RECORD
        for data in (b"", batch(b"x")[:40]):
            request = produce_request("a", data)
            request.transactional_id = ID
            assert (await wire.ask(request)).responses[0].partition_responses[0].error_code
        assert (await wire.ask(producer.end_request())).error_code == Error.NOT_COORDINATOR


@on_virtual_time
async def test_a_batch_cannot_join_the_transaction_of_another_id():
    async with a_cluster() as cluster:
        one, other = await a_producer(cluster), await a_producer(cluster, name_at(0, "other"))
        await one.write(b"1", 1)
        other.id, other.sequences = one.id, dict(one.sequences)
        assert await other.send("a", b"x") is Error.INVALID_PRODUCER_ID_MAPPING


@on_virtual_time
async def test_the_producer_id_is_replaced_before_its_epochs_run_out():
    async with a_cluster() as cluster:
        old, rows = await a_producer(cluster), (await cluster.fold("p0")).transactional_ids
        old.epoch = txn_coordinator.LAST_EPOCH
        rows[ID] = structs.replace(rows[ID], epoch=old.epoch)
        await old.write(b"old", 1)
        new = await a_producer(cluster)
        assert (new.id != old.id, new.epoch) == (True, 1)
        await new.write(b"new", 2)
        assert not await new.end()
        assert await state_of(cluster) == ([b"new"], [b"new"], 2)


@pytest.mark.deep
@on_virtual_time
async def test_an_idle_id_is_forgotten_unless_its_transaction_is_open(monkeypatch):
    monkeypatch.setattr(txn_coordinator, "KEPT_US", 30_000_000)
    async with a_cluster() as cluster:
        idle = await a_producer(cluster)
        busy = await a_producer(cluster, name_at(0, "busy"), timeout_ms=600_000)
        await busy.write(b"1", 1)
        await cluster.runtime.sleep_ms(70_000)
        assert list((await cluster.fold("p0")).transactional_ids) == [busy.name]
        assert await idle.add("a") is Error.INVALID_PRODUCER_ID_MAPPING
        assert await idle.end(commit=False) is Error.INVALID_PRODUCER_ID_MAPPING
        assert await idle.end() is Error.INVALID_TXN_STATE
        assert not await idle.init(named=True)
        assert idle.epoch == 0
        assert not await busy.end()
        assert await state_of(cluster) == ([b"1"], [b"1"], 1)
