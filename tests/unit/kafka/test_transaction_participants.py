"""What partitions and groups ask their coordinator, and when they confirm offsets and markers."""

import asyncio

import pytest
from tests.unit.kafka.isolation_kit import Transactions, is_waiting
from tests.unit.kafka.test_transaction_admin import abort_in_a
from tests.unit.kafka.test_transaction_faults import replace_unnoticed
from tests.unit.kafka.test_transaction_writes import commit, in_one_log, write
from tests.unit.kafka.txn_kit import GROUP, ID, a_cluster, a_producer

from woodpecker.kafka.wire.errors import Error
from woodpecker.streaming import requests
from woodpecker.streaming.core.groups.records import Committed
from woodpecker.streaming.core.mirror.source import MirrorSource
from woodpecker.streaming.core.refusals import ErrorCode, Refused
from woodpecker.streaming.core.splits.slots import slot_of
from woodpecker.streaming.core.txn.coordinator import Holder
from woodpecker.streaming.core.txn.participant import closed_number
from woodpecker.streaming.core.write.admission import READ_ONLY
from woodpecker.streaming.node.txn.participant import abort_hanging
from woodpecker.streaming.requests.splits import Portion, SplitLog
from woodpecker.testing.virtual import on_virtual_time

pytestmark = pytest.mark.deep


def vcid_of(leader, name):
    (vcid,) = (key for key, one in leader.sequencer.fold.vchannels.items() if one.name == name)
    return vcid


async def send_markers(cluster, pchannel, number, **targets):
    """Send the log's first member the markers of producer 7, and return the kind of its refusal."""
    request = requests.WriteTxnMarkers(
        pchannel=pchannel, producer=7, number=number, is_commit=True, **targets
    )
    endpoint = cluster.network.dialer("test").endpoint(pchannel.replace("p", "n"))
    try:
        await endpoint.call(request, timeout_ms=600_000)
    except Refused as error:
        return error.refusal.kind
    return None


@on_virtual_time
async def test_a_participant_asks_once_in_a_transaction_and_wants_a_proof_only_in_the_first():
    async with a_cluster() as cluster:
        producer, sent = await a_producer(cluster), []
        cluster.network.on_frame = lambda _, frame: sent.append(frame)
        for offset in range(2):
            await write(producer, "aa", b"1", offset)
            await commit(producer, "a", b"2", offset)
        asked = [one for one in sent if isinstance(one, requests.VerifyTxn)]
        assert [(one.participants[0][1], one.prove) for one in asked] == [
            ("a", True), (GROUP, True), ("a", False), (GROUP, False),
        ]  # fmt: skip


@on_virtual_time
async def test_a_mirror_gets_no_answer_that_it_could_use_after_its_promotion():
    async with a_cluster() as cluster:
        attributes = MirrorSource(servers="source:9092", topic_id="00" * 16).attributes
        create = requests.CreateChannel(name="m", request="m", pchannel="p1", attributes=attributes)
        await cluster.ask(create)
        producer, transactions = (
            await a_producer(cluster),
            cluster.brokers["n1"].context.transactions,
        )
        assert not await producer.add("m")
        (answer,) = (await transactions.verify(Holder(ID, producer.id, 0), [("m", 0)])).values()
        assert answer.reason == READ_ONLY


@on_virtual_time
async def test_offsets_are_confirmed_when_they_are_durable_and_all_of_a_large_commit_count():
    async with a_cluster() as cluster:
        producer, broker = await a_producer(cluster), cluster.brokers["n3"]
        await write(producer, "a", b"1", 1)
        offsets = {vcid: Committed(3 * vcid, 5, "é" * 20) for vcid in range(1, 3_000)}
        broker.site.disk.is_held = True
        committing = asyncio.ensure_future(
            broker.context.transactions.commit_offsets(
                Holder(ID, producer.id, 0), GROUP, offsets, lambda: None
            )
        )
        assert await is_waiting(committing, 1)
        broker.site.disk.let_go()
        await committing
        assert not await producer.end()
        assert dict((await cluster.fold("p3")).groups[GROUP].offsets) == offsets


@on_virtual_time
async def test_offsets_are_refused_for_a_later_epoch_only_when_that_is_durable():
    async with a_cluster() as cluster:
        old, broker = await a_producer(cluster), cluster.brokers["n3"]
        new = await a_producer(cluster)
        await commit(new, "a", b"1", 1)
        assert not await new.add_group()
        broker.site.disk.is_held, tasks = True, []
        for producer in (new, old):
            tasks.append(asyncio.ensure_future(producer.send_offset(2)))
            assert await is_waiting(tasks[-1], 0.5)
        broker.site.disk.let_go()
        assert await asyncio.gather(*tasks) == [Error.NONE, Error.INVALID_PRODUCER_EPOCH]


@on_virtual_time
async def test_markers_are_confirmed_when_they_are_durable_also_if_they_are_repeated():
    async with a_cluster() as cluster:
        broker = cluster.brokers["n1"]
        vcids = [vcid_of(broker.leader("p1"), "a")]
        assert await send_markers(cluster, "p1", 1, vcids=vcids) is None
        broker.site.disk.is_held = True
        both = [asyncio.ensure_future(send_markers(cluster, "p1", 2, vcids=vcids)) for _ in "12"]
        assert all([await is_waiting(one, 0.5) for one in both])
        broker.site.disk.let_go()
        assert await asyncio.gather(*both) == [None, None]


@on_virtual_time
async def test_only_the_marker_of_an_unknown_channel_needs_a_proof_of_ownership():
    async with a_cluster() as cluster:
        await cluster.create("gone", "p1")
        old = cluster.brokers["n1"]
        known = [vcid_of(old.leader("p1"), name) for name in ("a", "gone")]
        await cluster.ask(requests.DeleteChannel(name="gone", request="r"))
        old.site.on_metadata.is_away = True
        assert await send_markers(cluster, "p1", 1, vcids=known) is None
        await replace_unnoticed(cluster, old, "p1")
        # The successor may have created that channel, and opened a transaction in it.
        assert await send_markers(cluster, "p1", 1, vcids=[*known, 999]) is ErrorCode.MOVED


@on_virtual_time
async def test_a_split_log_confirms_markers_only_when_its_child_has_them_too():
    async with a_cluster() as cluster:
        await in_one_log(cluster)
        parent = cluster.brokers["n3"].leader("p3")
        kept, moved = vcid_of(parent, "c"), vcid_of(parent, "d")
        portions = [Portion(node="n1", slots=[slot_of(moved)])]
        order = SplitLog(pchannel="p3", term=parent.term, portions=portions)
        await cluster.network.dialer("test").endpoint("n3").call(order)
        own = await cluster.fold("p3")
        child = await cluster.fold(own.child_for(moved))

        def marked():
            places = (own, kept), (own, GROUP), (child, moved), (child, GROUP)
            return [closed_number(*one, 7) for one in places]

        assert await send_markers(cluster, "p3", 1, vcids=[kept, moved]) is None
        assert marked() == [1, None, 1, None]
        assert await send_markers(cluster, "p3", 2, vcids=[moved], groups=[GROUP]) is None
        assert marked() == [1, 2, 2, None]
        cluster.cut("n3", "n1")
        assert await send_markers(cluster, "p3", 3, vcids=[moved, kept]) is ErrorCode.UNKNOWN
        assert marked() == [3, 2, 2, None]


@on_virtual_time
async def test_only_old_transactions_that_their_coordinator_disowns_are_aborted_as_hanging(caplog):
    async with a_cluster() as cluster:
        # The first round of the upkeep is over by then, and the second is far away.
        await asyncio.sleep(6)
        await cluster.create("c", "p1")
        broker, producer = cluster.brokers["n1"], await a_producer(cluster)
        leader, peers = broker.leader("p1"), broker.node.transactions.peers
        a, c = (Transactions(leader, vcid_of(leader, name)) for name in "ac")
        await write(producer, "a", b"kept")
        homes = {await peers.home_of(f"id-{number}"): number for number in range(20)}
        lost, unreachable, young = homes["p0"], homes["p2"], homes["p3"]
        for partition, number in ((a, lost), (c, lost), (c, unreachable)):
            await partition.write(number, b"hanging")
        await asyncio.sleep(6)
        await c.write(young, b"young")
        cluster.cut("n1", "n2")
        await abort_hanging(leader, peers)
        left = leader.sequencer.fold.open_txns
        assert [[one.producer for one in left[partition.vcid]] for partition in (a, c)] == [
            [producer.id], [unreachable, young],
        ]  # fmt: skip
        assert f"'id-{lost}' that its coordinator does not know" in caplog.text
        assert not await producer.end()
        assert await cluster.committed("a") == [b"kept"]


@on_virtual_time
async def test_an_operator_is_told_of_an_abort_only_when_its_marker_is_durable():
    async with a_cluster() as cluster:
        producer, broker = await a_producer(cluster), cluster.brokers["n1"]
        await write(producer, "a", b"1")
        # The partition reaches the coordinator, but the markers do not reach the partition.
        cluster.network.block("n0", "n1")
        error = await abort_in_a(broker.connect(), producer.id, 0)
        assert error == Error.CONCURRENT_TRANSACTIONS
        leader = broker.leader("p1")
        await Transactions(leader, vcid_of(leader, "a")).write(7, b"hanging")
        broker.site.disk.is_held = True
        aborting = asyncio.ensure_future(abort_in_a(broker.connect(), 7, 0))
        assert await is_waiting(aborting, 1)
        broker.site.disk.let_go()
        assert await aborting == Error.NONE


@on_virtual_time
async def test_an_abort_that_comes_too_late_fails_and_spares_the_next_transaction(monkeypatch):
    async with a_cluster() as cluster:
        producer, broker = await a_producer(cluster), cluster.brokers["n1"]
        await write(producer, "a", b"1")
        peers = broker.node.transactions.peers

        async def too_late(*arguments):
            monkeypatch.undo()
            assert not await producer.end()
            await write(producer, "a", b"2")
            return await peers.ask(*arguments)

        monkeypatch.setattr(peers, "ask", too_late)
        assert await abort_in_a(broker.connect(), producer.id, 0) == Error.INVALID_TXN_STATE
        assert not await producer.end()
        assert await cluster.committed("a") == [b"1", b"2"]
