"""A batch that a bug has built wrongly never reaches the log, whichever way it takes [C334]."""

import logging
import struct
from contextlib import asynccontextmanager

import pytest
from msgspec.structs import replace
from tests.unit.kafka.service_kit import batch, produce_request
from tests.unit.kafka.txn_kit import GROUP, a_cluster, a_producer

from woodpecker.errors import InvalidRequest
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.records_api import ProduceRequest
from woodpecker.streaming.codec.kafka_compression import crc32c
from woodpecker.streaming.core import batch_meta as kinds
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.refusals import Refused
from woodpecker.streaming.core.txn import records as txn_records
from woodpecker.streaming.node import sequencer
from woodpecker.streaming.node.upkeep.checkpoints import ReplayProgress, fold_rest
from woodpecker.streaming.node.upkeep.scheduler import Upkeep
from woodpecker.testing.virtual import on_virtual_time

pytestmark = pytest.mark.deep

LOG = "p1"  # the log of the topic "a"


def in_column(meta, **changes):
    return replace(meta, column=replace(meta.column, **changes))


def skip_a_sequence(meta, _):
    body = meta.column.body
    return in_column(meta, body=replace(body, sequence=body.sequence + 1))


WRONG = {
    "seq": lambda meta, _: replace(meta, seq=meta.seq + 1),
    "tick": lambda meta, fold: replace(meta, tick=fold.last_tick),
    "limit": lambda meta, _: in_column(meta, limit=meta.tick),
    "term": lambda meta, _: in_column(meta, term=meta.column.term + 1),
    "offset": lambda meta, _: in_column(meta, offset=meta.column.offset + 1),
}
WRONG_IN_SESSION = WRONG | {"session": skip_a_sequence}


@asynccontextmanager
async def planted(wrong, kind, *, after=0):
    """Spoil one batch with a body of this kind, after so many good ones."""
    build, seen = sequencer.meta_of, []

    def faulty(fold, body, **more):
        meta = build(fold, body, **more)
        if type(body) is not kind:
            return meta
        seen.append(meta)
        return wrong(meta, fold) if len(seen) == after + 1 else meta

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sequencer, "meta_of", faulty)
        yield seen
    assert len(seen) > after, "the planted bug never ran"


class Idempotent:
    """Idempotent producers of the topic "a" on one connection, and what was acknowledged to them."""

    def __init__(self, broker):
        self.wire, self.sequences, self.acknowledged = broker.connect(), {}, []

    async def send(self, values):
        """Send each value from a producer of its own, all in one turn, and return the errors."""
        for producer, value in enumerate(values):
            data = bytearray(batch(value))
            struct.pack_into(">qhi", data, 43, producer, 0, self.sequences.setdefault(producer, 0))
            struct.pack_into(">I", data, 17, crc32c(data[21:]))
            self.wire.send(produce_request("a", bytes(data)))
        errors = []
        for producer, value in enumerate(values):
            (answer,) = (await self.wire.answer(ProduceRequest)).responses[0].partition_responses
            errors.append(answer.error_code)
            if not answer.error_code:
                assert answer.base_offset == len(self.acknowledged)
                self.sequences[producer] += 1
                self.acknowledged.append(value)
        return errors


async def leader_of(cluster, log=LOG):
    return (await cluster.leading(log)).leader(log)


async def crash(cluster, log=LOG):
    """Kill a log's owner, and check that a replay of the whole log gives its successor's fold."""
    await cluster.kill((await cluster.leading(log)).name)
    leader, replayed = await leader_of(cluster, log), Fold()
    fold = leader.sequencer.fold.copy()
    await leader.settled()
    await fold_rest(leader.log, replayed, fold.next_seq, ReplayProgress())
    assert replayed == fold


def errors_in(caplog):
    return [one.getMessage() for one in caplog.records if one.levelno >= logging.ERROR]


@pytest.mark.parametrize(("count", "at"), [(1, 0), (3, 0), (3, 1), (3, 2)])
@on_virtual_time
async def test_a_wrong_kafka_batch_is_refused_wherever_it_is_in_its_turn(count, at, caplog):
    async with a_cluster() as cluster:
        producers = Idempotent(await cluster.leading(LOG))
        await producers.send([b"first"] * count)
        for name, wrong in WRONG_IN_SESSION.items():
            async with planted(wrong, kinds.Records, after=at) as seen:
                errors = await producers.send([f"{name} {n}".encode() for n in range(count)])
            assert errors == [Error.UNKNOWN if n == at else 0 for n in range(count)], name
            assert seen[at].tick == seen[0].tick + at, "they should share a turn"
        assert await producers.send([b"last"] * count) == [0] * count
        (logged,) = errors_in(caplog)
        assert f"{LOG}: a bug in the server built a wrong batch" in logged
        assert "must follow" in logged
        await crash(cluster)
        assert await cluster.committed("a") == producers.acknowledged


@on_virtual_time
async def test_a_wrong_batch_of_a_kafka_transaction_is_refused():
    async with a_cluster() as cluster:
        producer = await a_producer(cluster)
        assert not await producer.add("a")
        assert not await producer.send("a", b"first")
        for name, wrong in WRONG_IN_SESSION.items():
            async with planted(wrong, kinds.TxnRecords):
                assert await producer.send("a", name.encode()) is Error.UNKNOWN
        assert not await producer.send("a", b"last")
        assert not await producer.end()
        await cluster.runtime.sleep_ms(1_000)
        await crash(cluster)
        assert await cluster.committed("a") == [b"first", b"last"]


@pytest.mark.parametrize(
    ("kind", "log"),
    [(txn_records.Marker, LOG), (txn_records.TxnDecision, "p0"), (txn_records.TxnOffsets, "p3")],
)
@on_virtual_time
async def test_a_wrong_record_of_a_transaction_is_written_again_correctly(kind, log):
    async with a_cluster() as cluster:
        producer = await a_producer(cluster)
        for offset, (name, wrong) in enumerate(WRONG.items()):
            async with planted(wrong, kind) as seen:
                await producer.write(name.encode(), offset)
                assert not await producer.end()
                await cluster.runtime.sleep_ms(5_000)
            assert len(seen) > 1
        await crash(cluster, log)
        assert await cluster.committed("a") == [name.encode() for name in WRONG]
        ((_, committed),) = (await cluster.fold("p3")).groups[GROUP].offsets
        assert committed.offset == len(WRONG) - 1


@pytest.mark.parametrize("is_transactional", [False, True])
@on_virtual_time
async def test_a_wrong_native_batch_is_refused(is_transactional):
    async def send(payload):
        if not is_transactional:
            await producer.send(payload)
            return
        async with producer.transaction() as transaction:
            await transaction.send(payload)

    async with a_cluster() as cluster:
        channel = await cluster.brokers["n0"]._native.open_channel("a")
        async with channel.producer() as producer:
            await send(b"first")
            for name, wrong in WRONG_IN_SESSION.items():
                async with planted(wrong, kinds.Data):
                    with pytest.raises(InvalidRequest, match="a bug in the server"):
                        await send(name.encode())
                await send(b"good")
        await crash(cluster)
        assert await cluster.committed("a") == [b"first"] + [b"good"] * len(WRONG_IN_SESSION)


@on_virtual_time
async def test_wrong_records_of_the_leader_and_wrong_copies_of_a_mirror_are_refused():
    data, mirror = batch(b"copy"), 1_000
    copy = kinds.MirroredRecords(count=1, size_bytes=len(data), newest_ms=1_000, leader_epoch=0)
    records = [
        (kinds.CreateMirror(name="mirror"), b""),
        (copy, data),
        (kinds.Gap(count=2, leader_epoch=0), b""),
        (kinds.Broadcast(id=1, floor=0, size_bytes=3), b"all"),
        (kinds.Keep(retention_age_s=None), b""),
    ]
    async with a_cluster() as cluster:
        leader = await leader_of(cluster)
        for body, payload in records:
            before = leader.sequencer.fold.copy()
            for wrong in WRONG.values():
                async with planted(wrong, type(body)):
                    with pytest.raises(Refused, match="a bug in the server"):
                        leader.write_record(body, vcid=mirror, payload=payload)
            assert leader.sequencer.fold == before
            await leader.written(leader.write_record(body, vcid=mirror, payload=payload))
        await crash(cluster)
        assert (await cluster.fold(LOG)).offsets[mirror].next == 4


@on_virtual_time
async def test_a_log_serves_after_a_wrong_term_record():
    async with a_cluster() as cluster:
        producers = Idempotent(await cluster.leading(LOG))
        await producers.send([b"first"])
        async with planted(WRONG["seq"], kinds.Term):
            await crash(cluster)
        assert await cluster.committed("a") == [b"first"]


def fail_halfway(patch, at):
    """Let the fold fail on one batch, after it has counted that batch's offsets."""
    advance, calls = Fold._advance, []

    def faulty(self, meta, size_bytes):
        calls.append(meta)
        if len(calls) == at + 1:
            raise KeyError("planted")
        advance(self, meta, size_bytes)

    patch.setattr(Fold, "_advance", faulty)


def tick_too_late(patch, at):
    """Give one batch a tick that the fold accepts, but that its entry in the log would not have."""
    build, calls = sequencer.meta_of, []

    def faulty(fold, body, **more):
        calls.append(meta := build(fold, body, **more))
        return replace(meta, tick=meta.tick + 10) if len(calls) == at + 1 else meta

    patch.setattr(sequencer, "meta_of", faulty)


@pytest.mark.parametrize(
    ("plant", "at"), [(fail_halfway, 0), (fail_halfway, 1), (tick_too_late, 2)]
)
@on_virtual_time
async def test_a_fold_that_differs_from_its_log_is_neither_served_nor_saved(plant, at, caplog):
    async with a_cluster() as cluster:
        broker = await cluster.leading(LOG)
        producers, old = Idempotent(broker), broker.leader(LOG)
        await producers.send([b"first"] * 3)
        (vcid,) = (vcid for vcid, one in old.sequencer.fold.vchannels.items() if one.name == "a")
        with pytest.MonkeyPatch.context() as patch:
            plant(patch, at)
            assert await producers.send([b"lost"] * 3) == [Error.NOT_LEADER_OR_FOLLOWER] * 3
        assert old.refusal is not None
        assert old.sequencer.fold.offsets[vcid].next > old.durable.end_offset(vcid) == 3
        with pytest.raises(Refused):
            await Upkeep(old, lambda: None, replayed=1).write_checkpoint()
        assert errors_in(caplog) == [f"{LOG}: a batch failed on a bug, and was not written"]
        producers.wire = (await cluster.leading(LOG)).connect()
        assert await producers.send([b"last"] * 3) == [0] * 3
        await crash(cluster)
        assert await cluster.committed("a") == [b"first"] * 3 + [b"last"] * 3
