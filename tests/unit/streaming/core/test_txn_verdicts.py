"""How the transactions of native producers end, and when their leader gives them up."""

from dataclasses import astuple

import pytest
from msgspec.structs import replace
from tests.unit.streaming.core.kit import Pchannel

from woodpecker.streaming.core.batch_meta import AbortTxn, Delete, Grant
from woodpecker.streaming.core.tables.transactions import BY_PRODUCER, DELETED, REPLACED
from woodpecker.streaming.core.write import orders
from woodpecker.streaming.core.write.transactions import (
    KEEP_ALIVE_OVER,
    SLOW_US,
    STILL_US,
    TOO_OLD,
    Expiry,
)

START_US = 77_000_000


def a_log():
    log = Pchannel()
    for vcid in (1, 2):
        log.create(vcid)
    for producer in "pq":
        log.control(Grant(producer=producer))
    return log


def send(log, producer, number, **more):
    return log.send(log.asked(producer, number=number, **more))


def verdict_of(log, producer, epoch, number):
    found = orders.describe(log.fold, producer, epoch, number)
    return found if found == orders.OPEN else (found.reason, found.count)


def test_a_commit_has_the_position_of_its_last_entry_and_counts_all_messages():
    log = a_log()
    first = send(log, "p", 0, begin=True, count=2)
    send(log, "q", 0, begin=True, vcid=2)
    send(log, "p", 0, count=3)
    txn = log.fold.open[first.seq]
    assert (txn.entries, txn.size_bytes, txn.tick) == (5, 50, first.tick)
    assert [log.fold.open.vcid_of(one) for one in log.fold.open] == [1, 2]
    last = send(log, "p", 0, commit=True, count=4)
    verdict = orders.describe(log.fold, "p", txn.epoch, 0)
    assert astuple(verdict.position) == (last.seq + 3, 0, last.tick + 3, first.seq, log.fold.term)
    assert (verdict.count, verdict.reason) == (9, "")


@pytest.mark.parametrize(
    ("end", "reasons"),
    [
        (lambda log: send(log, "p", 0, abort=True, count=0), [BY_PRODUCER, None, None]),
        (lambda log: log.control(Delete(), vcid=1), [DELETED, None, DELETED]),
        (lambda log: log.control(Grant(producer="p")), [REPLACED, REPLACED, None]),
    ],
    ids=["abort", "deletion", "new epoch"],
)
def test_an_abort_takes_only_the_transactions_that_it_concerns(end, reasons):
    log, begun = a_log(), []
    for producer, number, vcid in (("p", 0, 1), ("p", 1, 2), ("q", 0, 1)):
        send(log, producer, number, begin=True, vcid=vcid)
        begun.append((producer, log.fold.sessions[producer].epoch, number))
    end(log)
    expected = [orders.OPEN if one is None else (one, 0) for one in reasons]
    assert [verdict_of(log, *one) for one in begun] == expected


def test_the_first_verdict_stands_and_later_records_are_only_counted():
    log = a_log()
    first = send(log, "p", 0, begin=True)
    admitted = log.judge(log.asked("p", number=0, commit=True))
    log.control(AbortTxn(txn=first.seq, reason="late"), vcid=1)
    assert log.fold.open.ignored == 0
    log.control(AbortTxn(txn=first.seq, reason="again"), vcid=1)
    assert log.fold.open.ignored == 1
    commit = replace(admitted.data, txn=first.seq)
    assert log.fold.open.add_batch(first, commit, log.fold.sessions) is None
    assert log.fold.open.ignored == 2
    assert verdict_of(log, "p", commit.epoch, 0) == ("late", 0)


def test_a_transaction_is_due_exactly_when_the_earlier_of_its_two_times_is_over():
    timers = Expiry(max_age_ms=1_500, monotonic_us=START_US)

    def at(after_us):
        timers.advance(START_US + after_us, None)
        return timers.due(), timers.next_due_us()

    at(100_000)
    timers.begin(7, 1_000)
    timers.begin(8, 1_000)
    assert at(900_000) == ([], 200_000)
    timers.touch(8)
    assert at(1_099_999) == ([], 1)
    assert at(1_100_000) == ([(7, KEEP_ALIVE_OVER)], 0)
    assert at(1_200_000) == ([(7, KEEP_ALIVE_OVER)], 0)
    timers.keep_only({8})
    assert at(1_599_999) == ([], 1)
    assert at(1_600_000) == ([(8, TOO_OLD)], 0)


@pytest.mark.parametrize(
    ("looks", "counted_us"),
    [
        ([(0, None)], 0),
        ([(500, SLOW_US)], 500),
        ([(500, SLOW_US + 200)], 300),
        ([(500, SLOW_US + 900)], 0),
        ([(500, None), (100, None), (600, None)], 600),
        ([(10 * STILL_US, None)], STILL_US),
    ],
)
def test_no_time_counts_twice_or_while_the_log_or_the_process_stood_still(looks, counted_us):
    timers = Expiry(max_age_ms=60_000, monotonic_us=START_US)
    timers.begin(7, 10_000)
    for after_us, unacknowledged_us in looks:
        timers.advance(START_US + after_us, unacknowledged_us)
    assert timers.next_due_us() == 10_000_000 - counted_us
