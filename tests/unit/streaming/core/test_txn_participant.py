"""Which writes a partition or a group accepts for a transaction, and which markers it writes."""

import pytest
from tests.unit.streaming.core.test_txn_limits import BATCH, a_fold, register, write

from woodpecker.streaming.core.batch_meta import Create, CreateMirror, TxnRecords
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.core.splits.slots import Cession, slot_of
from woodpecker.streaming.core.txn import participant as rules
from woodpecker.streaming.core.txn.coordinator import Holder
from woodpecker.streaming.core.txn.participant import FRESH_US, Verified
from woodpecker.streaming.core.txn.records import (
    GroupMarker,
    Marker,
    Participant,
    PendingOffset,
    TxnAdd,
    TxnOffsets,
)

WHO = Holder("t", 7, 3)
NOW_US = 10 * FRESH_US
DENIED = Refusal(kind=ErrorCode.INVALID, message="the coordinator's refusal")
TARGETS = pytest.mark.parametrize("target", [1, "group"])


def begin(fold, target, number):
    fields = {"transactional_id": "t", "producer": 7, "epoch": 3, "number": number}
    if isinstance(target, str):
        write(fold, TxnOffsets(group=target, offsets=(PendingOffset(7, 1, 0),), **fields))
    else:
        write(fold, TxnRecords(**(BATCH | fields)), target)


def mark(fold, target, number, *, is_commit=True):
    marker = rules.marker_for(fold, target, 7, number, is_commit=is_commit)
    if marker is not None:
        write(fold, marker, 0 if isinstance(target, str) else target)
    return marker


def number_of(fold, target, answer, who=WHO):
    found = rules.number_of_write(fold, target, who, answer, NOW_US)
    return getattr(found, "kind", found)


def verified(number, *, is_proven=True, age_us=0):
    return Verified(number, is_proven=is_proven, asked_us=NOW_US - age_us)


@TARGETS
def test_a_first_write_needs_an_answer_that_no_marker_can_have_overtaken(target):
    fold, later = a_fold(), ErrorCode.LATER
    assert rules.needs_check(fold, target, WHO)
    answers = [
        (None, later),
        (DENIED, ErrorCode.INVALID),
        (verified(50, age_us=FRESH_US - 1), 50),
        (verified(50, age_us=FRESH_US), later),
        (verified(50, is_proven=False), later),
    ]
    assert [(one, number_of(fold, target, one)) for one, _ in answers] == answers
    mark(fold, target, 50)
    numbers = [number_of(fold, target, verified(one, is_proven=False)) for one in (49, 50, 51)]
    assert (numbers, number_of(fold, target, None)) == ([later, later, 51], later)


@TARGETS
def test_only_the_id_and_epoch_that_opened_a_transaction_write_to_it(target):
    begin(fold := a_fold(), target, 50)
    assert not rules.needs_check(fold, target, WHO)
    assert {number_of(fold, target, one) for one in (None, DENIED, verified(60))} == {50}
    others = {
        Holder("t", 7, 2): ErrorCode.STALE_PRODUCER,
        Holder("t", 7, 4): ErrorCode.LATER,
        Holder("other", 7, 3): ErrorCode.LATER,
        Holder("t", 8, 0): 60,
    }
    assert all(rules.needs_check(fold, target, who) for who in others)
    assert {who: number_of(fold, target, verified(60), who) for who in others} == others


@TARGETS
def test_a_marker_is_written_once_and_never_for_an_earlier_transaction(target):
    begin(fold := a_fold(), target, 50)
    assert [mark(fold, target, one) is not None for one in (49, 50, 50, 49, 51)] == [
        False, True, False, False, True,
    ]  # fmt: skip


@TARGETS
@pytest.mark.parametrize("is_commit", [False, True])
def test_a_marker_commits_only_its_own_transaction(target, is_commit):
    begin(fold := a_fold(), target, 50)
    assert mark(fold, target, 50, is_commit=is_commit).is_commit is is_commit
    assert mark(fold, target, 55, is_commit=is_commit).is_commit is is_commit
    begin(fold, target, 60)
    assert mark(fold, target, 70, is_commit=is_commit).is_commit is False


def test_a_marker_names_the_first_batch_that_it_closes():
    fold, fields = a_fold(), {"producer": 7, "is_commit": True}
    assert mark(fold, 1, 40) == Marker(number=40, **fields)
    seq = fold.next_seq
    for _ in range(2):
        begin(fold, 1, 50)
    assert mark(fold, 1, 50) == Marker(number=50, first_offset=1, first_seq=seq, **fields)
    assert mark(fold, "group", 50) == GroupMarker(group="group", number=50, **fields)


def test_no_marker_goes_to_an_unknown_channel_or_a_mirror_and_a_moved_one_is_refused():
    fold = a_fold()
    write(fold, CreateMirror(name="mirror"), 2)
    assert mark(fold, 2, 50) is mark(fold, 3, 50) is None
    fold.ceded = (Cession(parent="p0", child="p5000", below=9, slots=(slot_of(3),)),)
    with pytest.raises(Refused) as raised:
        mark(fold, 3, 50)
    assert raised.value.refusal.kind is ErrorCode.MOVED
    assert mark(fold, 1, 50) and mark(fold, "group", 50)


@pytest.mark.parametrize(
    ("last", "is_spanning"),
    [
        (Participant("p0", "b", 2), False),
        (Participant("p0", "group"), False),
        (Participant("p1", "group"), True),
        (Participant("p1", "b", 2), True),
        (Participant("p0", "moved away", 3), True),
    ],
)
def test_a_transaction_spans_logs_unless_its_coordinator_has_every_participant(last, is_spanning):
    write(fold := a_fold(), Create(name="b"), 2)
    assert rules.spans_logs(fold, "p0", "t")
    register(fold, "t")
    write(fold, TxnAdd(transactional_id="t", participants=(Participant("p0", "a", 1), last)))
    assert rules.spans_logs(fold, "p0", "t") is is_spanning
