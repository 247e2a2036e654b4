"""The bounds on the tables and records of Kafka's transactions."""

from woodpecker.streaming.codec.column import encode_column
from woodpecker.streaming.core.batch_meta import Create, Records, TableLimits, Term, TxnRecords
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.refusals import Refusal
from woodpecker.streaming.core.txn import coordinator as txn_coordinator
from woodpecker.streaming.core.txn import participant as txn_participant
from woodpecker.streaming.core.txn.coordinator import Holder
from woodpecker.streaming.core.txn.participant import FRESH_US, UNVERIFIED, Verified
from woodpecker.streaming.core.txn.records import Marker, Participant, TxnAdd, TxnDecision, TxnEpoch
from woodpecker.streaming.core.write.admission import meta_of
from woodpecker.streaming.node.sequencer import COLUMN_MAX_BYTES

BATCH = {"count": 1, "size_bytes": 1, "newest_ms": 0, "epoch": 0, "sequence": 0}


def write(fold, body, vcid=0, after_us=1):
    meta = meta_of(fold, body, tick=fold.last_tick + after_us, limit=1 << 60, term=1, vcid=vcid)
    assert len(encode_column(meta.column)) <= COLUMN_MAX_BYTES
    fold.apply(meta)


def a_fold():
    fold, limits = Fold(), TableLimits(sessions=2, session_young_us=100, session_forget_us=1_000)
    write(fold, Term(incarnation="i", features=3, limits=limits))
    write(fold, Create(name="a"), 1)
    return fold


def register(fold, name):
    write(fold, TxnEpoch(transactional_id=name, producer=7, epoch=0, timeout_ms=1, log_id="l"))


def test_thousands_of_partitions_are_added_in_records_that_fit():
    fold, name = a_fold(), "é" * (txn_coordinator.ID_MAX_BYTES // 2)
    register(fold, name)
    wanted = [Participant("p1000", f"{'t' * 240}:{n}", (1 << 62) + n) for n in range(3_000)]
    row, who = fold.transactional_ids[name], Holder(name, 7, 0)
    opened_at = fold.last_tick + 1
    for record in txn_coordinator.add_participants(row, who, wanted * 2, log_id="l"):
        write(fold, record)
    row = fold.transactional_ids[name]
    assert (row.number, list(row.participants)) == (opened_at, wanted)


def test_the_groups_of_a_transaction_are_bounded_so_that_its_markers_can_be_sent():
    fold, who = a_fold(), Holder("t", 7, 0)
    register(fold, "t")

    def add(participant):
        row = fold.transactional_ids["t"]
        decision = txn_coordinator.add_participants(row, who, [participant], log_id="l")
        if isinstance(decision, Refusal):
            return False
        for record in decision:
            write(fold, record)
        return True

    groups = [Participant("p0", f"{number:016000}") for number in range(100)]
    assert sum(map(add, groups)) == 65
    assert add(groups[0])
    assert add(Participant("p0", "a", 1))


def test_surplus_ids_are_forgotten_longest_idle_first_unless_they_are_unfinished():
    fold = a_fold()
    register(fold, "open")
    write(fold, TxnAdd(transactional_id="open", participants=(Participant("p0", "a", 1),)))
    for name in ("a", "b", "c", "d", "a"):
        register(fold, name)
    expired = txn_coordinator.expired_ids(fold.transactional_ids, fold.last_tick, ids_max=3)
    assert list(expired) == ["b", "c"]


def test_an_id_whose_markers_are_missing_never_expires():
    register(fold := a_fold(), "ending")
    write(fold, TxnAdd(transactional_id="ending", participants=(Participant("p0", "a", 1),)))
    write(fold, TxnDecision(transactional_id="ending", is_commit=True))
    register(fold, "idle")
    later_us = fold.last_tick + txn_coordinator.KEPT_US
    assert list(txn_coordinator.expired_ids(fold.transactional_ids, later_us)) == ["idle"]


def test_a_session_with_an_open_transaction_is_not_evicted():
    fold = a_fold()
    write(fold, TxnRecords(**BATCH, producer=1, number=5, transactional_id="t"), 1)
    write(fold, Records(**BATCH, producer=2), 1)
    write(fold, Records(**BATCH, producer=3), 1, after_us=2_000)
    assert [one for one in (1, 2, 3) if fold.kafka_sessions.of(1, one)] == [1, 3]


def test_after_a_marker_is_forgotten_only_a_fresh_and_proven_answer_opens_a_transaction():
    def number(answer, now_us):
        found = txn_participant.number_of_write(fold, 1, Holder("t", 1, 0), answer, now_us)
        return getattr(found, "reason", found)

    fold = a_fold()
    for producer in (1, 2, 3):
        write(fold, Marker(producer=producer, number=5, is_commit=True), 1)
    # The table is over its limit, but young markers stay.
    assert number(Verified(5, is_proven=True, asked_us=0), 0) == UNVERIFIED
    assert number(Verified(6, is_proven=False, asked_us=0), FRESH_US) == 6
    write(fold, Marker(producer=4, number=5, is_commit=True), 1, after_us=200)
    assert list(fold.closed_txns) == [(1, 3), (1, 4)]
    assert number(Verified(6, is_proven=False, asked_us=0), 0) == UNVERIFIED
    assert number(Verified(6, is_proven=True, asked_us=0), FRESH_US) == UNVERIFIED
    assert number(Verified(6, is_proven=True, asked_us=0), FRESH_US - 1) == 6
