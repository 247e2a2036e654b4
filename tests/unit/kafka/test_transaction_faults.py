"""Kafka's transactions under faults: dead and replaced members, full disks, restores."""

import asyncio

import pytest
from tests.seeds import seeds
from tests.unit.kafka.txn_kit import (
    GROUP,
    HEAD,
    ID,
    Cluster,
    a_cluster,
    a_producer,
    name_at,
    state_of,
)

from woodpecker.kafka.wire import groups_api, transactions_api
from woodpecker.kafka.wire.errors import Error
from woodpecker.streaming import requests
from woodpecker.streaming.codec.checkpoint import decode_checkpoint, encode_checkpoint
from woodpecker.streaming.core.access import users
from woodpecker.streaming.core.access.grants import Quota
from woodpecker.streaming.core.groups import records as groups
from woodpecker.streaming.metadata.access import AccessRecords
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.node.upkeep.restore import Restoring
from woodpecker.testing.virtual import VirtualLoop, on_virtual_time
from woodpecker.tools import backup

UNSTABLE = "UNSTABLE_OFFSET_COMMIT"
NOTHING = [], [], -1


async def nothing_is_left(cluster):
    folds = [await cluster.fold(f"p{number}") for number in range(4)]
    await cluster.until(
        lambda: (
            not any(fold.open_txns or fold.pending_offsets for fold in folds)
            and not folds[0].transactional_ids[ID].is_unfinished
        )
    )


@pytest.mark.parametrize("seed", seeds(6, fast=1, slow=7))
@on_virtual_time
async def test_transactions_survive_the_death_of_any_member_at_any_step(seed):
    """The seeds kill each member at 16 moments, which are spread over a commit and an abort."""

    async def run():
        for value, commit in ((b"1", True), (b"2", False), (b"3", True)):
            await producer.write(value, int(value))
            assert not await producer.end(commit=commit)

    async with a_cluster(seed) as cluster:
        producer = await a_producer(cluster)
        cluster.network.delay_ms = (0.5, 1.5)
        for broker in cluster.brokers.values():
            broker.site.on_objects.max_delay_ms = 10
        running = asyncio.create_task(run())
        await cluster.runtime.sleep_ms((seed // 4 + 7) % 16 * 8 + 2)
        assert not running.done()
        await cluster.kill(f"n{seed % 4}")
        await running
        await nothing_is_left(cluster)
        assert await state_of(cluster) == ([b"1", b"3"], [b"1", b"3"], 3)


@on_virtual_time
async def test_the_next_transaction_waits_for_markers_and_a_new_coordinator_sends_them():
    async with a_cluster() as cluster:
        producer = await a_producer(cluster)
        await producer.write(b"1", 1)
        cluster.cut("n0", "n2")
        producer.is_patient = False
        assert not await producer.end()
        assert await state_of(cluster) == ([b"1"], [], 1)
        assert await producer.add("b") is Error.CONCURRENT_TRANSACTIONS
        assert await producer.init() is Error.CONCURRENT_TRANSACTIONS
        assert await producer.end(commit=False) is Error.INVALID_TXN_STATE
        await cluster.kill("n0")
        await cluster.leading("p0")
        await nothing_is_left(cluster)
        assert await state_of(cluster) == ([b"1"], [b"1"], 1)
        # The marker that was sent twice was written once.
        assert [one.next for one in (await cluster.fold("p1")).offsets.values()] == [2]


@on_virtual_time
async def test_no_marker_is_sent_before_the_decision_is_durable():
    async with a_cluster() as cluster:
        producer, disk = await a_producer(cluster), cluster.brokers["n0"].site.disk
        await producer.write(b"1", 1)
        disk.is_held = True
        ending = asyncio.create_task(producer.end())
        await cluster.runtime.sleep_ms(3_000)
        assert (ending.done(), await state_of(cluster)) == (False, ([], [], UNSTABLE))
        disk.let_go()
        assert not await ending
        assert await state_of(cluster) == ([b"1"], [b"1"], 1)


@on_virtual_time
async def test_a_marker_that_overtakes_the_coordinators_answer_keeps_the_write_out():
    async with a_cluster() as cluster:
        producer, peers = await a_producer(cluster), cluster.brokers["n1"].node.transactions.peers
        ask = peers.ask

        async def overtaken(pchannel, request):
            answer = await ask(pchannel, request)
            peers.ask = ask
            assert not await producer.end(commit=False)
            return answer

        assert not await producer.add("a")
        peers.ask, producer.is_patient = overtaken, False
        assert await producer.send("a", b"late") is Error.NOT_ENOUGH_REPLICAS
        assert not (await cluster.fold("p1")).open_txns


@on_virtual_time
async def test_batches_keep_their_order_while_the_coordinator_is_unreachable():
    async with a_cluster() as cluster:
        producer, wire = await a_producer(cluster), cluster.brokers["n1"].connect()
        assert not await producer.add("a")
        first = producer.produce_request("a", b"1")
        producer.sequences["a"] = 1
        second = producer.produce_request("a", b"2")

        async def error_of(request):
            return (await wire.ask(request)).responses[0].partition_responses[0].error_code

        cluster.cut("n0", "n1")
        assert await error_of(first) == Error.NOT_ENOUGH_REPLICAS
        cluster.mend("n0", "n1")
        assert await error_of(second) == Error.LEADER_NOT_AVAILABLE
        assert (await error_of(first), await error_of(second)) == (0, 0)
        assert not await producer.end()
        assert await cluster.committed("a") == [b"1", b"2"]


async def replace_unnoticed(cluster, old, pchannel):
    """Gives a member's log to another one, without the member finding out."""
    cluster.cut(HEAD, old.name)
    old.site.on_metadata.is_away = True
    await cluster.until(
        lambda: any(one.leader(pchannel) for one in cluster.brokers.values() if one is not old)
    )
    old.site.on_metadata.is_away = False
    assert old.leader(pchannel)


@pytest.mark.deep
@pytest.mark.parametrize("question", ["end", "verify", "find"])
@on_virtual_time
async def test_a_replaced_coordinator_gives_no_answer_from_its_outdated_table(question):
    async with a_cluster() as cluster:
        producer, old = await a_producer(cluster), cluster.brokers["n0"]
        await producer.write(b"1", 1)
        if question != "verify":
            assert not await producer.end()
        await replace_unnoticed(cluster, old, "p0")
        assert not await producer.end()
        if question == "verify":
            # The partition first asks the old coordinator, for which the last transaction is open.
            assert not await producer.add("b")
            producer.is_patient = False
            assert not await producer.send("b", b"2")
            return
        assert not await producer.add("a")
        assert old.leader("p0")
        if question == "end":
            error = (await old.connect().ask(producer.end_request())).error_code
            assert error == Error.NOT_COORDINATOR
        else:
            number = (await cluster.fold("p0")).transactional_ids[ID].number
            find = requests.FindTxn(
                pchannel="p0", transactional_id=ID, producer=producer.id, number=number
            )
            assert (await old.node.transactions.peers.ask("p0", find)).is_unfinished


@pytest.mark.deep
@on_virtual_time
async def test_a_long_transaction_is_left_alone_and_keeps_its_group(monkeypatch):
    monkeypatch.setattr(groups, "KEPT_US", 1)
    monkeypatch.setattr(groups, "IDLE_OFFSETS_MAX", 0)
    async with a_cluster() as cluster:
        producer = await a_producer(cluster, timeout_ms=3_600_000)
        await producer.write(b"1", 1)
        assert not await producer.end()
        await producer.write(b"2", 2)
        await cluster.runtime.sleep_ms(70_000)
        led = cluster.brokers["n3"].context.groups
        await led.log_of(GROUP)._expire(led._ask)
        assert await cluster.offset(stable=False) == 1
        assert not await producer.end()
        assert await state_of(cluster) == ([b"1", b"2"], [b"1", b"2"], 2)


@pytest.mark.deep
@on_virtual_time
async def test_a_member_without_a_kafka_port_times_out_and_writes_markers():
    async with a_cluster() as cluster:
        await cluster.add("plain", has_kafka=False)
        producer = await a_producer(cluster, timeout_ms=10_000)
        await producer.write(b"1", 1)
        for pchannel in ("p0", "p1", "p3"):
            await cluster.move(pchannel, "plain")
        await nothing_is_left(cluster)
        for number in (0, 1, 3):
            await cluster.move(f"p{number}", f"n{number}")
        assert await state_of(cluster) == NOTHING


@pytest.mark.deep
@pytest.mark.parametrize("member", ["n0", "n2", "n3"])
@on_virtual_time
async def test_a_full_disk_delays_the_end_and_loses_nothing(member):
    async with a_cluster() as cluster:
        producer, disk = await a_producer(cluster), cluster.brokers[member].site.disk
        await producer.write(b"1", 1)
        disk.is_full, producer.is_patient = True, False
        expected = Error.COORDINATOR_NOT_AVAILABLE if member == "n0" else Error.NONE
        assert await producer.end() is expected
        await cluster.runtime.sleep_ms(15_000)
        assert await state_of(cluster) != ([b"1"], [b"1"], 1)
        disk.is_full, producer.is_patient = False, True
        assert not await producer.end()
        assert await state_of(cluster) == ([b"1"], [b"1"], 1)


@on_virtual_time
async def test_a_quota_refuses_batches_but_never_markers():
    async with a_cluster() as cluster:
        producer, site = await a_producer(cluster), cluster.head.site
        await producer.write(b"1", 1)
        access = AccessRecords(StreamRecords(site.store, site.runtime), site.runtime)
        rules = await access.change(lambda old: users.with_quota(old, "a", Quota(bytes_kept=1)))
        cluster.brokers["n1"].member.authorizer.follow(rules)
        await cluster.runtime.sleep_ms(3_000)
        assert await producer.send("a", b"2") is Error.POLICY_VIOLATION
        assert not await producer.end()
        assert await state_of(cluster) == ([b"1"], [b"1"], 1)


@on_virtual_time
async def test_a_checkpoint_holds_transactions_in_every_phase():
    async with a_cluster() as cluster:
        one, other = await a_producer(cluster), await a_producer(cluster, name_at(0, "other"))
        await one.write(b"1", 1)
        assert not await one.end(commit=False)
        await other.write(b"2", 2)
        for number in range(4):
            fold = await cluster.fold(f"p{number}")
            assert decode_checkpoint(encode_checkpoint(fold)) == fold


@on_virtual_time
async def test_a_busy_producer_pays_for_no_write_for_completion_and_proves_only_claims():
    async with a_cluster() as cluster:
        producer, coordinator = await a_producer(cluster), cluster.brokers["n0"]
        proofs, prove = [], coordinator.leader("p0").prove
        await producer.write(b"0", 0)
        assert not await producer.end()
        coordinator.leader("p0").prove = lambda: proofs.append(1) or prove()
        blocks = len(coordinator.site.disk.sent)
        for _ in range(5):
            await producer.write(b"1", 1)
            assert not await producer.end()
        # Each transaction adds its partitions, claims the group, and decides.
        assert (len(coordinator.site.disk.sent) - blocks, len(proofs)) == (10, 5)


async def restored(cluster, tmp_path, monkeypatch, after, step):
    """Backs the cluster up, runs ``step`` after one log is copied, and restores it elsewhere."""
    copy = backup.copying._Copier._copy_pchannel

    async def copying(copier, name, target):
        result = await copy(copier, name, target)
        if name == f"stream.{after}":
            await step()
        return result

    def without_thread(loop, _, work, *arguments):
        done = loop.create_future()
        done.set_result(work(*arguments))
        return done

    monkeypatch.setattr(VirtualLoop, "run_in_executor", without_thread)
    monkeypatch.setattr(backup.copying._Copier, "_copy_pchannel", copying)
    await backup.back_up(cluster.head.site.client, tmp_path / "backup", lambda *_: None)
    new = Cluster(2)
    async with new.site().client as client:
        await backup.restore(client, tmp_path / "backup", lambda *_: None)
    return new


@pytest.mark.deep
@pytest.mark.usefixtures("logs_in_turn")
@on_virtual_time
async def test_a_transaction_that_a_restored_coordinator_does_not_know_is_aborted(
    tmp_path, monkeypatch, caplog
):
    async def write_with_a_later_epoch():
        assert not await producer.init()
        await producer.write(b"lost", 1)

    async with a_cluster() as cluster:
        producer = await a_producer(cluster)
        new = await restored(cluster, tmp_path, monkeypatch, "p0", write_with_a_later_epoch)
    async with new:
        await nothing_is_left(new)
        assert await state_of(new) == NOTHING
        assert "as happens after a restore" in caplog.text
        # With the old producer id, this batch would pass for a retry of the aborted one.
        again = await a_producer(new)
        assert (again.id != producer.id, again.epoch) == (True, 1)
        await again.write(b"new", 1)
        assert not await again.end()
        assert await state_of(new) == ([b"new"], [b"new"], 1)


@pytest.mark.deep
@pytest.mark.usefixtures("logs_in_turn")
@on_virtual_time
async def test_a_restore_aborts_the_open_transaction_and_fences_its_producer(tmp_path, monkeypatch):
    async with a_cluster() as cluster:
        producer = await a_producer(cluster)
        await producer.write(b"1", 0)
        # The group's log is copied last, with an offset that the copy of the topic does not reach.
        new = await restored(cluster, tmp_path, monkeypatch, "p2", lambda: producer.send_offset(50))
    async with new:
        producer.cluster = new
        assert await producer.end() is Error.PRODUCER_FENCED
        assert await producer.add("a") is Error.PRODUCER_FENCED
        await nothing_is_left(new)
        assert await state_of(new) == NOTHING
        assert (await a_producer(new)).id != producer.id


@on_virtual_time
async def test_a_commit_that_a_restore_has_lost_is_not_taken_for_a_repeat(tmp_path, monkeypatch):
    async with a_cluster() as cluster:
        producer = await a_producer(cluster)
        await producer.write(b"1", 1)
        assert not await producer.end()
        new = await restored(cluster, tmp_path, monkeypatch, "p0", lambda: producer.write(b"2", 2))
    async with new:
        producer.cluster = new
        assert await producer.end() is Error.INVALID_TXN_STATE
        assert await state_of(new) == ([b"1"], [b"1"], 1)
        assert await producer.add("a") is Error.INVALID_PRODUCER_ID_MAPPING
        assert not await producer.init(named=True)
        assert not await producer.add("a")


@pytest.mark.deep
@pytest.mark.usefixtures("logs_in_turn")
@on_virtual_time
async def test_after_a_restore_a_later_commit_does_not_show_an_aborted_transaction(
    tmp_path, monkeypatch
):
    async def abort_and_commit_the_next():
        assert not await producer.end(commit=False)
        await producer.write(b"next", 2)
        assert not await producer.end()

    async with a_cluster() as cluster:
        # The coordinator's log is copied after that of topic a, and before the completion is written.
        producer = await a_producer(cluster, name_at(2, "id"))
        await producer.write(b"aborted", 1)
        new = await restored(cluster, tmp_path, monkeypatch, "p1", abort_and_commit_the_next)
    async with new:
        fold = await new.fold("p1")
        await new.until(lambda: not fold.open_txns)
        assert (await new.committed("a"), await new.committed("b")) == ([], [b"next"])


@on_virtual_time
async def test_a_transaction_times_out_although_the_ticks_are_far_ahead_of_the_clock():
    async with a_cluster() as cluster:
        producer = await a_producer(cluster, timeout_ms=10_000)
        cluster.brokers["n0"].site.runtime.clock_jump_us = -3_600_000_000
        assert not await producer.add("b")
        await cluster.runtime.sleep_ms(20_000)
        assert await producer.end() is Error.PRODUCER_FENCED


@on_virtual_time
async def test_a_coordinator_whose_log_has_lost_its_end_issues_new_producer_ids():
    async with a_cluster() as cluster:
        producer = await a_producer(cluster)
    site = cluster.site()
    async with site.client as client:
        restoring = Restoring(StreamRecords(site.store, site.runtime), site.runtime)
        await restoring.rewind_after_loss(await client.open_log("stream.p0"))
    async with cluster:
        assert await producer.add("a") is Error.INVALID_PRODUCER_ID_MAPPING
        assert (await a_producer(cluster)).id != producer.id


@on_virtual_time
async def test_a_producer_whose_coordinator_stays_away_gets_only_errors_that_it_retries():
    """franz-go fails its records if FindCoordinator fails, but retries after NOT_COORDINATOR."""
    async with a_cluster() as cluster:
        producer = await a_producer(cluster)
        wire = cluster.brokers["n2"].connect()
        cluster.head.site.on_metadata.is_away = True
        await cluster.kill("n0")
        find = groups_api.FindCoordinatorRequest(key=ID, key_type=1)
        found = await wire.ask(find)
        assert (found.error_code, found.host) == (Error.NONE, "n2")
        add = transactions_api.AddPartitionsToTxnRequest(
            v3_and_below_transactional_id=ID,
            v3_and_below_producer_id=producer.id,
            v3_and_below_producer_epoch=producer.epoch,
            v3_and_below_topics=[transactions_api.AddedTopic(name="b", partitions=[0])],
        )
        (topic,) = (await wire.ask(add, 2)).results_by_topic_v3_and_below
        assert topic.results_by_partition[0].partition_error_code == Error.NOT_COORDINATOR
        cluster.head.site.on_metadata.is_away = False
        await producer.write(b"1", 1)
        assert not await producer.end()
        assert await state_of(cluster) == ([b"1"], [b"1"], 1)
        assert (await wire.ask(find)).host == (await cluster.leading("p0")).name


@pytest.mark.parametrize("is_moved", [False, True])
@on_virtual_time
async def test_ticks_that_follow_another_log_shorten_no_timeout(is_moved):
    async with a_cluster() as cluster:
        producer = await a_producer(cluster, timeout_ms=20_000)
        await producer.write(b"1", 1)
        sequencer = (await cluster.leading("p0")).leader("p0").sequencer
        now_us = cluster.runtime.now_us()
        sequencer.follow_clock(now_us + 400 * 86_400_000_000, now_us)
        await a_producer(cluster, "other")
        if is_moved:
            await cluster.move("p0", "n1")
        await cluster.runtime.sleep_ms(15_000)
        assert await cluster.offset() == UNSTABLE
        await cluster.runtime.sleep_ms(10_000)
        assert await producer.end() is Error.PRODUCER_FENCED
