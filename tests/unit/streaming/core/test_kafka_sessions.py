"""The table of Kafka producers' sessions, and the rules that bound it."""

import gc
import random
import sys
from collections import Counter

import msgspec
import pytest

from woodpecker.streaming.codec.checkpoint import decode_checkpoint, encode_checkpoint
from woodpecker.streaming.core.batch_meta import (
    Create,
    Delete,
    Limit,
    Records,
    TableLimits,
    Term,
    TxnRecords,
)
from woodpecker.streaming.core.features import SESSION_SWEEPS
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.tables.kafka_producers import SWEPT_AT_ONCE
from woodpecker.streaming.core.tables.participants import ClosedTxn, ClosedTxnTable
from woodpecker.streaming.core.txn.records import Marker
from woodpecker.streaming.core.write.admission import meta_of
from woodpecker.streaming.core.write.kafka_admission import validate_records
from woodpecker.streaming.core.write.session_room import SESSION_BYTES, needs_sweep, room_of_log
from woodpecker.streaming.node.write.session_memory import SessionMemory

BATCH = {"count": 1, "size_bytes": 1, "newest_ms": 0, "epoch": 0}
YOUNG_US = 160_000


def write(fold, body, vcid=0, after_us=1):
    fold.apply(
        meta_of(fold, body, tick=fold.last_tick + after_us, limit=1 << 60, term=1, vcid=vcid)
    )


def in_channel(fold, vcid):
    portions = fold.kafka_sessions.in_channels({vcid})
    return {producer: one for portion in portions for (_, producer), one in portion}


def a_fold(*names, sessions=2, young_us=YOUNG_US, forget_us=10 * YOUNG_US, features=3):
    limits = TableLimits(sessions=sessions, session_young_us=young_us, session_forget_us=forget_us)
    write(fold := Fold(), Term(incarnation="i", features=features, limits=limits))
    for vcid, name in enumerate(names, 1):
        write(fold, Create(name=name), vcid)
    return fold


def admitted(fold, vcid, count, room):
    """Let new producers send one batch each, and return how many were written."""
    before = fold.offsets[vcid].next
    for _ in range(count):
        records = Records(**BATCH, producer=fold.next_seq, sequence=0)
        tick = fold.last_tick + 1
        if validate_records(fold, vcid, records, tick=tick, session_room=room) is records:
            write(fold, records, vcid)
    return fold.offsets[vcid].next - before


class PlainTable(dict):
    """The sessions as release 0.4.0 folds and stores them, without any shortcut."""

    def add(self, fold, key, sequence):
        tick, limits = fold.last_tick, fold.limits
        if key not in self:
            for other, (_, last_tick, _) in list(self.items()):
                must_yield = len(self) >= limits.sessions
                must_yield &= tick - last_tick > limits.session_young_us
                if tick - last_tick <= limits.session_forget_us and not must_yield:
                    break
                if fold.open_txns.of(*other) is None:
                    del self[other]
        results = self.pop(key, (0, 0, []))[2]
        self[key] = 0, tick, [*results, (sequence, 1, fold.offsets[key[0]].next - 1)][-5:]

    def retain(self, keeps):
        for key in [key for key in self if not keeps(key[0])]:
            del self[key]


@pytest.mark.parametrize("seed", range(6))
def test_the_table_evicts_and_stores_exactly_like_a_plain_one(seed):
    chance, plain = random.Random(seed), PlainTable()
    fold = a_fold("a", "b", "c", sessions=8, young_us=300, forget_us=2_000)
    producers = [0, (1 << 63) - 1, *(chance.getrandbits(63) for _ in range(40))]
    for step in range(1_200):
        vcid, roll = chance.choice(list(fold.vchannels)), chance.random()
        producer = chance.choice(producers)
        if roll < 0.005:
            write(fold, Delete(), vcid)
            plain.retain(vcid.__ne__)
            write(fold, Create(name=f"n{step}"), 10 + step)
        elif roll < 0.007:
            fold.kafka_sessions.retain(vcid.__ne__)
            plain.retain(vcid.__ne__)
        elif roll < 0.012:
            fold = fold.copy() if step % 2 else decode_checkpoint(encode_checkpoint(fold))
        elif roll < 0.03 and vcid in fold.open_txns:
            producer = fold.open_txns[vcid][0].producer
            write(fold, Marker(producer=producer, number=1, is_commit=True), vcid)
        else:
            records = Records(**BATCH, producer=producer, sequence=step)
            if roll < 0.03 + seed % 2 * 0.01:
                records = TxnRecords(
                    **msgspec.structs.asdict(records), number=1, transactional_id="t"
                )
            write(fold, records, vcid, chance.choices((1, 250, 400, 3_000), (200, 1, 1, 0.3))[0])
            plain.add(fold, (vcid, producer), step)
        table = fold.kafka_sessions
        assert list(table.values()) == list(map(msgspec.msgpack.encode, plain.items()))
        assert dict(table.counts) == Counter(vcid for vcid, _ in plain)
        if step % 50 == 0:
            assert list(in_channel(fold, vcid)) == [key[1] for key in plain if key[0] == vcid]


@pytest.mark.parametrize("old", [17, 18, 40, 80, 95, 100])
def test_many_sessions_are_evicted_at_once_except_those_in_a_transaction(old):
    fold, plain = a_fold("a", "b", sessions=10), PlainTable()
    for producer in range(101):
        fields, vcid = {**BATCH, "producer": producer, "sequence": 0}, 1 + producer % 2
        in_transaction = TxnRecords(**fields, number=1, transactional_id="t")
        records = in_transaction if producer % 30 == 25 else Records(**fields)
        write(fold, records, vcid, YOUNG_US // 2 * ((producer == old) + (producer == 100)) + 1)
        plain.add(fold, (vcid, producer), 0)
    assert len(plain) == max(10, 101 - old + len(range(25, old, 30)))
    assert list(fold.kafka_sessions.values()) == list(map(msgspec.msgpack.encode, plain.items()))
    assert dict(fold.kafka_sessions.counts) == Counter(vcid for vcid, _ in plain)


@pytest.mark.parametrize("features", [SESSION_SWEEPS - 1, SESSION_SWEEPS])
def test_an_idle_log_gives_back_the_memory_of_old_sessions_in_steps(features):
    fold, count = a_fold("a", sessions=10, features=features), SWEPT_AT_ONCE + 1_500
    write(fold, TxnRecords(**BATCH, producer=0, sequence=0, number=1, transactional_id="t"), 1)
    for producer in range(1, count):
        write(fold, Records(**BATCH, producer=producer, sequence=0), 1)
    write(fold, Limit(), after_us=YOUNG_US - count)
    assert (len(fold.kafka_sessions), needs_sweep(fold, fold.last_tick)) == (count, False)
    if features < SESSION_SWEEPS:
        # The replay of an older log must keep the sessions that its leader kept.
        write(fold, Limit(), after_us=YOUNG_US)
        assert len(fold.kafka_sessions) == count
        return
    replayed, sizes = decode_checkpoint(encode_checkpoint(fold)), []
    while needs_sweep(fold, fold.last_tick + YOUNG_US):
        for one in (fold, replayed):
            write(one, Limit(), after_us=YOUNG_US)
        sizes.append(len(fold.kafka_sessions))
    assert fold == replayed
    assert sizes == [1_500, 9]
    assert list(in_channel(fold, 1)) == [0, *range(count - 8, count)]
    assert sys.getsizeof(fold.kafka_sessions) < 9 * SESSION_BYTES


def test_the_oldest_markers_are_found_without_passing_the_deleted_ones_each_time():
    class Counted(ClosedTxnTable):
        scans = 0

        def items(self):
            Counted.scans += 1
            return super().items()

    chance, table, plain = random.Random(0), Counted(), {}
    limits = TableLimits(sessions=500, session_young_us=700, session_forget_us=900)
    for tick in range(5_000):
        table.add(key := (1, chance.randrange(2_000)), ClosedTxn(1, tick), limits)
        if plain.pop(key, None) is None:
            for old, since in list(plain.items()):
                if tick - since <= (700 if len(plain) >= 500 else 900):
                    break
                del plain[old]
        plain[key] = tick
        assert next(iter(table)) == next(iter(plain))
    assert list(table) == list(plain)
    assert Counted.scans < 500


def test_a_session_is_small_and_unknown_to_the_garbage_collector():
    table = (fold := a_fold("a")).kafka_sessions
    write(fold, Records(**BATCH), 1, after_us=1 << 51)
    for sequence in range(7):
        for producer in range(1 << 62, (1 << 62) + 300):
            write(fold, Records(**BATCH, producer=producer, sequence=sequence), 1)
    parts = [*table, *table.values()]
    assert not any(map(gc.is_tracked, parts))
    assert sum(map(sys.getsizeof, [table, *parts])) <= 300 * SESSION_BYTES


def test_the_partitions_of_a_topic_count_together_and_each_topic_leaves_room():
    fold = a_fold("a", "a:1", "b", "c")
    assert admitted(fold, 1, 500, room=1_000) == 500
    assert admitted(fold, 2, 500, room=1_000) == 300
    assert admitted(fold, 3, 500, room=1_000) == 160
    assert admitted(fold, 4, 500, room=1_000) == 32
    write(fold, Create(name="a:2"), 5)
    assert admitted(fold, 5, 1, room=1_000) == 0
    write(fold, Delete(), 1)
    assert admitted(fold, 5, 1, room=1_000) == 1


def test_no_number_of_topics_exceeds_the_room():
    fold = a_fold(*(f"t{number}" for number in range(40)))
    assert sum(admitted(fold, vcid, 3, room=50) for vcid in fold.vchannels) == 50


def test_a_waiting_topic_does_not_take_the_place_of_each_session_that_ends():
    fold = a_fold("heavy", "light")
    assert (admitted(fold, 2, 10, room=100), admitted(fold, 1, 100, room=100)) == (10, 72)
    first_tick = min(one.last_tick for one in in_channel(fold, 2).values())
    write(fold, Records(**BATCH), 1, after_us=first_tick + YOUNG_US + 5 - fold.last_tick)
    assert admitted(fold, 1, 1, room=100) == 0
    write(fold, Records(**BATCH), 1, after_us=YOUNG_US // 16)
    assert admitted(fold, 1, 10, room=100) == 10


def test_an_old_open_transaction_does_not_lift_the_bound():
    fold = a_fold("a")
    write(
        fold, TxnRecords(**BATCH, producer=1 << 40, sequence=0, number=1, transactional_id="t"), 1
    )
    write(fold, Records(**BATCH), 1, after_us=2 * YOUNG_US)
    assert admitted(fold, 1, 200, room=100) == 79


def test_a_log_gets_what_the_others_leave_and_at_least_an_equal_share():
    memory, part_bytes = SessionMemory(), 900 * SESSION_BYTES
    assert memory.report("idle", 0, part_bytes, None) == 900
    assert memory.report("a", 700, part_bytes, None) == 900
    assert memory.report("b", 100, part_bytes, None) == 450
    assert memory.report("a", 700, part_bytes, 900) == 800
    memory.forget("a")
    assert memory.report("b", 100, part_bytes, 450) == 900
    assert memory.held_bytes() == 100 * SESSION_BYTES


def test_small_topics_continue_on_a_member_with_less_memory_than_the_sessions_need():
    fold, room = a_fold("heavy", "light"), None
    assert admitted(fold, 1, 800, room=1_000) == 800

    def next_room():
        held = len(fold.kafka_sessions)
        return room_of_log(100 * SESSION_BYTES, held=held, held_by_others=0, logs=1, before=room)

    for _ in range(5):
        room = next_room()
        assert room == 850
        assert (admitted(fold, 1, 5, room), admitted(fold, 2, 5, room)) == (0, 5)
    write(fold, Records(**BATCH, producer=0, sequence=0), 2, after_us=2 * YOUNG_US)
    assert next_room() == 100
