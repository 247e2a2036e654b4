"""The limits of a transaction's spare participants."""

from msgspec.structs import replace

from woodpecker.streaming.core.refusals import Refusal
from woodpecker.streaming.core.tables.transactional_ids import Phase, TransactionalId
from woodpecker.streaming.core.txn import spares
from woodpecker.streaming.core.txn.coordinator import Holder, size_of
from woodpecker.streaming.core.txn.records import PART_BYTES, Participant

WHO = Holder("id", 7, 0)
ENDED = TransactionalId(7, 0, 1_000, "log", phase=Phase.ENDED, opened_by=(7, 0), is_commit=True)


def partitions(count, stem="t"):
    return tuple(Participant("p0", f"{stem}:{at}", at + 1) for at in range(count))


def left_by(used, unclaimed=(), number=0):
    listed = (*(one.participant for one in unclaimed), *used)
    row = replace(ENDED, phase=Phase.ENDING, number=number, participants=listed)
    return spares.left_by(row, unclaimed)


def opened(left, *wanted):
    """Return what the one record that opens a transaction lists, and its unclaimed spares."""
    (record,), unclaimed = spares.add(ENDED, left, WHO, wanted, log_id="log")
    assert record.participants == (*wanted, *(one.participant for one in unclaimed))
    return record.participants, unclaimed


def test_the_most_recently_used_are_kept():
    old, (new, wanted) = partitions(300), partitions(2, "new")
    listed, _ = opened(left_by([new], left_by(old)), wanted)
    assert listed == (wanted, new, *old[: spares.SPARES_MAX - 1])


def test_spares_fit_into_the_record_that_opens_the_transaction():
    old = partitions(200, "t" * 240)
    listed, unclaimed = opened(left_by(old), old[5])
    assert PART_BYTES - size_of(old[-1]) < sum(map(size_of, listed)) <= PART_BYTES
    assert len(set(listed)) == len(listed) == len(unclaimed) + 1


def test_a_request_that_needs_several_records_gets_no_spares():
    wanted = partitions(200, "t" * 240)
    records, unclaimed = spares.add(ENDED, left_by(partitions(1)), WHO, wanted, log_id="log")
    assert (sum((one.participants for one in records), ()), unclaimed) == (wanted, ())


def test_a_spare_that_stays_unused_is_dropped():
    used, unused = partitions(2)
    for age_us, kept in ((spares.KEPT_US - 1, [used, unused]), (spares.KEPT_US, [used])):
        left = left_by([used], left_by([unused]), number=age_us)
        assert [one.participant for one in left] == kept


def test_a_later_topic_of_the_same_name_does_not_claim_a_spare():
    (old,) = partitions(1)
    row, left = replace(ENDED, phase=Phase.OPEN, participants=(old,)), left_by([old])
    (record,), unclaimed = spares.add(row, left, WHO, [replace(old, vcid=9)], log_id="log")
    assert (record.participants, unclaimed) == ((replace(old, vcid=9),), left)


def test_age_is_counted_from_the_transaction_that_last_used_a_spare():
    used, unused = partitions(2)
    start = 5 * spares.KEPT_US
    left = left_by([used], left_by([unused], number=start), number=start + 1)
    assert left == ((used, start + 1), (unused, start))


def test_a_request_that_adds_nothing_or_is_refused_opens_nothing_and_claims_nothing():
    left = left_by(both := partitions(2))
    assert spares.add(ENDED, left, WHO, [], log_id="log") == ([], ())
    for row, who in ((None, WHO), (ENDED, Holder("id", 7, 1))):
        refusal, unclaimed = spares.add(row, left, who, both[:1], log_id="log")
        assert (isinstance(refusal, Refusal), unclaimed) == (True, left)


def test_a_write_claims_a_spare_only_if_that_has_replaced_an_added_channel():
    old, other = partitions(2)
    new = replace(old, vcid=9)
    row = replace(ENDED, phase=Phase.OPEN, participants=(old, new, other))
    left = left_by([new, other])
    assert spares.verify(row, left, WHO, [old]) == ((), left)
    assert spares.verify(row, left, WHO, [new]) == ((), left[1:])
    refusal, unclaimed = spares.verify(row, left, WHO, [other])
    assert (isinstance(refusal, Refusal), unclaimed) == (True, left)


def test_only_a_commit_that_is_being_completed_leaves_spares():
    rows = [replace(ENDED, phase=phase, participants=partitions(1)) for phase in Phase]
    rows += [replace(row, is_commit=False) for row in rows]
    leaving = [row for row in (None, *rows) if spares.left_by(row, ())]
    assert [(row.phase, row.is_commit) for row in leaving] == [(Phase.ENDING, True)]
