"""Spare participants and early markers save a transaction writes, and keep it whole."""

import asyncio

import pytest
from tests.unit.kafka.test_transaction_admin import admin_of
from tests.unit.kafka.test_transaction_faults import UNSTABLE, replace_unnoticed, restored
from tests.unit.kafka.txn_kit import GROUP, ID, a_cluster, a_producer, name_at, state_of

from woodpecker.kafka.wire.errors import Error
from woodpecker.streaming import requests
from woodpecker.streaming.auth.authorizer import Principal
from woodpecker.streaming.core.access import users
from woodpecker.streaming.core.access.grants import Rules, Who
from woodpecker.streaming.core.mirror.source import MirrorSource
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.core.splits.slots import slot_of
from woodpecker.streaming.core.txn.records import GroupMarker
from woodpecker.streaming.requests.splits import Portion, SplitLog
from woodpecker.testing.virtual import on_virtual_time

pytestmark = pytest.mark.deep

NEAR_ID = name_at(3, "id")  # in the log of the group


async def in_one_log(cluster):
    """Return a producer whose id, group and topics ``c`` and ``d`` are all in the log p3."""
    producer = await a_producer(cluster, NEAR_ID)
    for topic in "cd":
        await cluster.create(topic, "p3")
        producer.log_of[topic] = "p3"
    return producer


async def write(producer, topics, value, offset=None):
    """Add each participant with a request of its own, and write to all of them."""
    for topic in topics:
        assert not await producer.add(topic)
        assert not await producer.send(topic, value)
    if offset is not None:
        assert not await producer.add_group()
        assert not await producer.send_offset(offset)


async def commit(producer, *arguments):
    await write(producer, *arguments)
    assert not await producer.end()


async def with_spares(cluster):
    """Return a producer whose open transaction has written to ``a``, and has ``b`` and the group."""
    producer = await a_producer(cluster)
    await commit(producer, "ab", b"1", 1)
    await write(producer, "a", b"2")
    assert await stored(cluster) == {"a", "b", GROUP}
    return producer


async def stored(cluster):
    return {one.name for one in (await cluster.fold("p0")).transactional_ids[ID].participants}


async def end_of(cluster, pchannel):
    (offsets,) = (await cluster.fold(pchannel)).offsets.values()
    return offsets.next


async def writes_in_sequence(cluster, work):
    """Count how often the work has to wait for blocks. Those that are sent together count once."""
    disks = [broker.site.disk for broker in cluster.brokers.values()]
    task, count = asyncio.ensure_future(work), 0
    while not task.done():
        for disk in disks:
            disk.is_held = True
        await asyncio.sleep(0.06)
        count += any(disk.held for disk in disks)
        for disk in disks:
            disk.let_go()
    await task
    return count


@pytest.mark.parametrize(
    ("topic", "offset", "first", "later"),
    [("c", 1, 5, 4), ("c", None, 3, 3), ("a", 1, 6, 5), ("a", None, 4, 4)],
)
@on_virtual_time
async def test_the_writes_of_a_transaction(topic, offset, first, later):
    async with a_cluster() as cluster:
        producer = await in_one_log(cluster)
        # Leaders write a record of their own before the first transaction that they take part in.
        await commit(producer, topic, b"0", offset)
        assert not await producer.init()
        counts = [
            await writes_in_sequence(cluster, commit(producer, topic, b"1", offset))
            for _ in range(3)
        ]
        assert counts == [first, later, later]


@on_virtual_time
async def test_an_unclaimed_spare_accepts_no_write_gets_no_marker_and_is_not_listed():
    async with a_cluster() as cluster:
        producer = await with_spares(cluster)
        assert await producer.send("b", b"x") is Error.INVALID_TXN_STATE
        assert await producer.send_offset(9) is Error.INVALID_TXN_STATE
        assert (await admin_of(cluster).describe(ID)).partitions == ["a:0"]
        assert not await producer.end()
        assert await end_of(cluster, "p2") == 2
        # It is still a spare two transactions after its last use.
        await write(producer, "a", b"3")
        assert await writes_in_sequence(cluster, producer.add("b")) == 0
        assert (await admin_of(cluster).describe(ID)).partitions == ["a:0", "b:0"]
        assert not await producer.send("b", b"3")
        assert not await producer.end()
        assert await state_of(cluster) == ([b"1", b"2", b"3"], [b"1", b"3"], 1)


@on_virtual_time
async def test_a_claim_waits_until_the_record_with_the_spare_is_durable():
    async with a_cluster() as cluster:
        producer, disk = await a_producer(cluster), cluster.brokers["n0"].site.disk
        await commit(producer, "ab", b"1")
        disk.is_held = True
        opening = asyncio.create_task(producer.add("a"))
        await asyncio.sleep(0.05)
        producer.wires.clear()
        claiming = asyncio.create_task(producer.add("b"))
        await asyncio.sleep(0.5)
        assert not claiming.done()
        disk.let_go()
        assert not any(await asyncio.gather(opening, claiming))


@pytest.mark.parametrize("claims", [True, False])
@on_virtual_time
async def test_a_successor_marks_all_spares(claims):
    async with a_cluster() as cluster:
        producer = await with_spares(cluster)
        if claims:
            await write(producer, "b", b"2", 2)
        await cluster.move("p0", "n1")
        assert not await producer.end()
        assert await state_of(cluster) == ([b"1", b"2"], [b"1", b"2"][: 1 + claims], 1 + claims)
        assert await end_of(cluster, "p2") == 3 + claims


@on_virtual_time
async def test_a_member_that_gets_its_log_back_has_forgotten_its_spares():
    async with a_cluster() as cluster:
        producer = await with_spares(cluster)
        await cluster.move("p0", "n1")
        await write(producer, "b", b"2")
        await cluster.move("p0", "n0")
        assert not await producer.end()
        assert await cluster.committed("b") == [b"1", b"2"]


@pytest.mark.parametrize("event", ["abort", "new epoch", "pause"])
@on_virtual_time
async def test_only_a_recent_commit_leaves_spares(event):
    async with a_cluster() as cluster:
        producer = await with_spares(cluster)
        assert not await producer.end(commit=event != "abort")
        if event == "new epoch":
            assert not await producer.init()
        await asyncio.sleep(12 * (event == "pause"))
        assert not await producer.add("b")
        assert await stored(cluster) == {"b"}


@on_virtual_time
async def test_a_replaced_coordinator_confirms_no_claim_however_recent_its_last_proof():
    async with a_cluster() as cluster:
        producer, old = await with_spares(cluster), cluster.brokers["n0"]
        await replace_unnoticed(cluster, old, "p0")
        # To a machine that was suspended, no time seems to have passed.
        sequencer = old.leader("p0").sequencer
        sequencer.proven_us = sequencer.monotonic_us
        producer.wires[await cluster.leading("p0")], producer.is_patient = old.connect(), False
        assert await producer.add("b") is Error.NOT_COORDINATOR


@on_virtual_time
async def test_a_fenced_producer_claims_nothing():
    async with a_cluster() as cluster:
        zombie, producer = await a_producer(cluster), await with_spares(cluster)
        assert await zombie.add("b") is Error.PRODUCER_FENCED
        assert await zombie.send("b", b"x") is Error.INVALID_PRODUCER_EPOCH
        assert await producer.send("b", b"x") is Error.INVALID_TXN_STATE


@pytest.mark.parametrize("has_successor", [False, True])
@on_virtual_time
async def test_a_spare_needs_the_same_permissions_as_any_participant(has_successor):
    async with a_cluster() as cluster:
        producer = await with_spares(cluster)
        if has_successor:
            await cluster.move("p0", "n1")
        grants = [users.make_grant("write", name) for name in (ID, "a")]
        rules = users.with_user(Rules(), "lee", grants=grants)
        for broker in cluster.brokers.values():
            broker.member.authorizer.follow(rules)
            wire = producer.wires[broker] = broker.connect()
            wire._connection.session.principal = Principal(who=Who(user="lee"))
        # A topic is hidden from a user who has no grant on it.
        assert await producer.add("b") is Error.UNKNOWN_TOPIC_OR_PARTITION
        assert await producer.send("b", b"x") is Error.UNKNOWN_TOPIC_OR_PARTITION
        assert await producer.send_offset(9) is Error.TOPIC_AUTHORIZATION_FAILED
        assert not await producer.end()


@pytest.mark.parametrize("has_successor", [False, True])
@on_virtual_time
async def test_a_spare_may_be_deleted_and_created_again(has_successor):
    async with a_cluster() as cluster:
        producer = await with_spares(cluster)
        await cluster.ask(requests.DeleteChannel(name="b", request="r"))
        await cluster.create("b", "p3")
        producer.log_of["b"], producer.sequences["b"] = "p3", 0
        await write(producer, "b", b"2")
        if has_successor:
            await cluster.move("p0", "n1")
        assert not await producer.end()
        await commit(producer, "ab", b"3")
        assert await cluster.committed("b", "p3") == [b"2", b"3"]


@on_virtual_time
async def test_a_mirror_gets_neither_an_early_marker_nor_one_as_a_spare():
    async with a_cluster() as cluster:
        producer = await in_one_log(cluster)
        source = MirrorSource(servers="source:9092", topic_id="00" * 16)
        await cluster.ask(
            requests.CreateChannel(
                name="m", request="m", pchannel="p3", attributes=source.attributes
            )
        )
        assert not await producer.add("m")
        await commit(producer, "c", b"1")
        await write(producer, "c", b"2")
        await cluster.move("p3", "n1")
        assert not await producer.end()
        fold = await cluster.fold("p3")
        assert [fold.offsets[vcid].next for vcid in fold.mirrors] == [0]
        assert await cluster.committed("c", "p3") == [b"1", b"2"]


@on_virtual_time
async def test_a_restore_aborts_a_claimed_spare(tmp_path, monkeypatch):
    async with a_cluster() as cluster:
        producer = await with_spares(cluster)
        await write(producer, "b", b"2")
        new = await restored(cluster, tmp_path, monkeypatch, "p0", lambda: asyncio.sleep(0))
    async with new:
        await commit(await a_producer(new), "ab", b"3")
        assert await state_of(new) == ([b"1", b"3"], [b"1", b"3"], 1)


@on_virtual_time
async def test_nobody_sees_early_markers_before_they_are_acknowledged():
    async with a_cluster() as cluster:
        producer, disk = await in_one_log(cluster), cluster.brokers["n3"].site.disk
        await write(producer, "cd", b"1", 1)
        assert await cluster.offset() == UNSTABLE
        disk.is_held = True
        ending = asyncio.create_task(producer.end())
        await asyncio.sleep(0.05)
        assert not (await cluster.fold("p3")).open_txns
        offsets = [asyncio.create_task(cluster.offset(stable=one)) for one in (True, False)]
        assert await cluster.committed("c", "p3") == []
        await asyncio.sleep(3)
        assert not any(task.done() for task in (ending, *offsets))
        disk.let_go()
        assert await asyncio.gather(ending, *offsets) == [Error.NONE, 1, 1]
        assert await cluster.committed("c", "p3") == [b"1"]


@on_virtual_time
async def test_a_commit_waits_for_early_markers_in_a_later_block_than_its_decision():
    async with a_cluster() as cluster:
        producer, broker = await in_one_log(cluster), cluster.brokers["n1"]
        disk = broker.site.disk
        disk.cut_bytes = 1
        await cluster.move("p3", "n1")
        await write(producer, "cd", b"1", 1)
        disk.is_held = True
        ending = asyncio.create_task(producer.end())
        await asyncio.sleep(0.05)
        disk.held.pop(0)()
        await asyncio.sleep(1)
        sequencer = broker.leader("p3").sequencer
        assert sequencer.acked == sequencer.fold.transactional_ids[NEAR_ID].seq + 1
        assert not ending.done()
        disk.let_go()
        assert not await ending


@on_virtual_time
async def test_early_markers_that_the_log_refuses_are_sent_later(monkeypatch):
    async with a_cluster() as cluster:
        producer, leader = await in_one_log(cluster), cluster.brokers["n3"].leader("p3")
        await write(producer, "cd", b"1", 1)
        write_record, refusals = (
            leader.write_record,
            [Refusal(kind=ErrorCode.LATER, message="full")],
        )

        def refuse_once(body, **more):
            if isinstance(body, GroupMarker) and refusals:
                raise Refused(refusals.pop())
            return write_record(body, **more)

        monkeypatch.setattr(leader, "write_record", refuse_once)
        assert await writes_in_sequence(cluster, producer.end()) == 2
        assert (refusals, await cluster.offset()) == ([], 1)
        assert [one.next for one in leader.sequencer.fold.offsets.values()] == [2, 2]


@on_virtual_time
async def test_a_spare_that_a_split_has_moved_is_marked_after_the_decision():
    async with a_cluster() as cluster:
        producer, parent = await in_one_log(cluster), cluster.brokers["n3"]
        await commit(producer, "cd", b"1")
        await write(producer, "cd", b"2")
        leader = parent.leader("p3")
        (vcid,) = (key for key, one in leader.sequencer.fold.vchannels.items() if one.name == "d")
        portion = Portion(node="n1", slots=[slot_of(vcid)])
        order = SplitLog(pchannel="p3", term=leader.term, portions=[portion])
        await cluster.network.dialer("test").endpoint("n3").call(order)
        child = (await cluster.fold("p3")).child_for(vcid)
        fold, parent.site.disk.is_held = await cluster.fold(child), True
        ending = asyncio.create_task(producer.end())
        await asyncio.sleep(1)
        assert fold.open_txns
        parent.site.disk.let_go()
        assert not await ending
        assert await cluster.committed("c", "p3") == await cluster.committed("d", child)
        assert await cluster.committed("d", child) == [b"1", b"2"]
