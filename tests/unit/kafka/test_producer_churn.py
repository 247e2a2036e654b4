"""Programs that restart often take a new producer id each time, and must not lock others out."""

from contextlib import suppress

import pytest
from tests.unit.kafka.service_kit import a_service
from tests.unit.streaming.node.kit import P, a_cluster
from tests.unit.streaming.node.test_kafka import new_batch, one_partition, opened
from tests.unit.streaming.node.test_metrics import Collector

from woodpecker.base.runtime.work_budget import TURN_WORK, WorkBudget
from woodpecker.kafka.backend.lookup import LedPartitions
from woodpecker.kafka.batches import Connection
from woodpecker.kafka.wire import transaction_admin_api as admin_api
from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.observability.names import Gauge
from woodpecker.streaming.codec.checkpoint import decode_checkpoint, encode_checkpoint
from woodpecker.streaming.codec.records import VCHANNELS
from woodpecker.streaming.core.batch_meta import Create
from woodpecker.streaming.core.memory import SHARES, Purpose
from woodpecker.streaming.core.records import Life, VchannelRecord
from woodpecker.streaming.core.write import session_room
from woodpecker.streaming.core.write.session_room import SESSION_BYTES
from woodpecker.testing.virtual import on_virtual_time


def with_room(sessions):
    """Return settings under which a node's memory holds this many sessions."""
    budget_bytes = int(sessions * SESSION_BYTES / SHARES[Purpose.SESSIONS])
    return {"sessions_per_pchannel": 10, "budget_bytes": budget_bytes}


async def topic(cluster, member, name, vcid):
    record = VchannelRecord(name=name, vcid=vcid, pchannel=P, state=Life.ACTIVE)
    await cluster.admin.change(VCHANNELS.key(name), lambda found: found or record)
    await member.leader.written(member.leader.write_record(Create(name=name), vcid=vcid))
    return await LedPartitions(member.node).open(name, 0)


async def admitted(partition, producers):
    """Let each producer send one message, all in one turn, and return how many were written."""
    sent = [first_batch(partition, one) for one in producers]
    for one in sent:
        with suppress(KafkaRefusal):
            await one
    return sum(one.error is None for one in sent)


def first_batch(partition, producer):
    return partition.produce(new_batch(b"v", producer=producer), Connection())


@on_virtual_time
async def test_recent_producers_may_exceed_the_table_and_their_retries_are_recognised():
    async with one_partition(sessions_per_pchannel=10) as (_, _, partition):
        for _ in range(2):
            assert [await first_batch(partition, one) for one in range(40)] == list(range(40))
        fold = partition._leader.sequencer.fold
        assert decode_checkpoint(encode_checkpoint(fold)) == fold


@on_virtual_time
async def test_the_hard_limit_is_logged_once_and_ends_when_producers_are_no_longer_recent(caplog):
    async with one_partition(**with_room(50)) as (_, _, partition):
        for producer in range(40):
            await first_batch(partition, producer)
        for producer in (40, 41):
            with pytest.raises(KafkaRefusal, match="40 producers"):
                await first_batch(partition, producer)
        assert caplog.text.count("40 producers") == 1
        await partition._leader.runtime.sleep_ms(16 * 60_000)
        assert await first_batch(partition, 40) == 40
        assert len(partition._leader.sequencer.fold.kafka_sessions) == 10


@on_virtual_time
async def test_an_idle_topic_gives_its_sessions_back_and_their_producers_continue(monkeypatch):
    monkeypatch.setattr(session_room, "LEAST_SWEPT", 5)
    async with one_partition(sessions_per_pchannel=10) as (_, _, partition):
        assert await admitted(partition, range(40)) == 40
        leader = partition._leader
        await leader.runtime.sleep_ms(15 * 60_000)
        assert len(leader.sequencer.fold.kafka_sessions) == 40
        await leader.runtime.sleep_ms(60_000)
        assert len(leader.sequencer.fold.kafka_sessions) == 9
        batch, connection = new_batch(b"v", producer=0, sequence=1), Connection()
        with pytest.raises(KafkaRefusal, match="must first retry"):
            await partition.produce(batch, connection)
        assert await partition.produce(batch, connection) == 40


@on_virtual_time
async def test_many_producers_are_described_in_steps(monkeypatch):
    longest, charge = [0], WorkBudget.charge

    def note(budget, work):
        longest.append(work)
        charge(budget, work)

    async with a_service() as service:
        await (client := service.connect()).create("t")
        partition = await service.context.partitions.open("t", 0)
        assert await admitted(partition, range(2_500)) == 2_500
        monkeypatch.setattr(WorkBudget, "charge", note)
        asked = [admin_api.ProducersTopic(name="t", partition_indexes=[0])]
        (found,) = (await client.ask(admin_api.DescribeProducersRequest(topics=asked))).topics
        assert [one.producer_id for one in found.partitions[0].active_producers] == [*range(2_500)]
        assert max(longest) < 2 * TURN_WORK < 3 * 2_500 < sum(longest)


@on_virtual_time
async def test_memory_decides_how_many_sessions_a_log_holds():
    async with a_cluster(**with_room(500)) as cluster:
        cluster.observer = seen = Collector()
        await cluster.assign(member := await cluster.node("n1"))
        await cluster.create(member)
        assert await admitted(await opened(cluster, member), range(1_000)) == 400
        await member.leader.runtime.sleep_ms(1_500)
        assert seen.gauges[Gauge.KAFKA_SESSIONS, P] == 400
        assert seen.gauges[Gauge.KAFKA_SESSIONS_LIMIT, P] == 500
        held = {part.purpose: part.held_bytes for part in member.node.memory.report().parts}
        assert held["sessions"] == 400 * SESSION_BYTES


@on_virtual_time
async def test_producers_that_send_once_for_half_an_hour_stop_no_other_topic():
    async with one_partition(**with_room(100)) as (cluster, member, flooded):
        other = await topic(cluster, member, "other", 77)
        sequencer, written = member.leader.sequencer, []
        for step in range(18):
            written.append(await admitted(flooded, range(step * 100, step * 100 + 100)))
            assert await admitted(other, range(step * 2, step * 2 + 2)) == 2
            assert len(sequencer.fold.kafka_sessions) <= 100
            await member.leader.runtime.sleep_ms(120_000)
        # The flooded topic gets the room of its own old sessions again.
        assert sum(written[:8]) == 80
        assert sum(written[8:16]) > 50


@on_virtual_time
async def test_a_full_topic_serves_its_known_producers_and_recognises_their_retries():
    async with one_partition(**with_room(50)) as (_, _, partition):
        assert await admitted(partition, range(60)) == 40
        assert await first_batch(partition, 3) == 3
        assert await partition.produce(new_batch(b"w", producer=3, sequence=1), Connection()) == 40


@on_virtual_time
async def test_refusals_need_no_task_and_no_proof_and_do_not_split_a_turn(monkeypatch):
    async with one_partition(**with_room(50)) as (_, member, partition):
        await admitted(partition, range(40))
        leader, calls = member.leader, []
        await leader.prove()
        leader.counts.tell()

        def counted(owner, name):
            real = getattr(owner, name)
            monkeypatch.setattr(owner, name, lambda *args: calls.append(name) or real(*args))

        counted(partition._appender, "_spawn")
        counted(leader, "prove")
        counted(leader.sequencer, "kafka_turn")
        known, refused = [], []
        for producer in range(20):
            refused.append(partition.produce(new_batch(b"large" * 9, producer=99), Connection()))
            batch = new_batch(b"w", producer=producer, sequence=1)
            known.append(partition.produce(batch, Connection()))
        refused.append(first_batch(partition, 100))
        assert [await one for one in known] == list(range(40, 60))
        assert calls == ["kafka_turn"]
        assert leader.counts._bytes == 20 * len(batch.data)
        for one in refused:
            with pytest.raises(KafkaRefusal, match=r"topic 'c\d+'.*Reuse producers") as caught:
                await one
            assert caught.value.reason is Error.LEADER_NOT_AVAILABLE


@on_virtual_time
async def test_a_batch_cannot_overtake_one_that_found_no_room():
    async with one_partition(**with_room(50)) as (_, member, partition):
        await admitted(partition, range(40))
        connection = Connection()

        def send(sequence):
            return partition.produce(new_batch(b"v", producer=99, sequence=sequence), connection)

        with pytest.raises(KafkaRefusal, match="have to wait"):
            await send(0)
        member.leader.session_room = 1_000
        with pytest.raises(KafkaRefusal, match="must be sent again first"):
            await send(1)
        assert [await send(0), await send(1)] == [40, 41]
