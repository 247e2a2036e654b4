"""What the coordinator of a transactional id answers in each state, and what the id then holds."""

import itertools

import pytest

from woodpecker.streaming.core.refusals import ErrorCode, Refusal
from woodpecker.streaming.core.tables.transactional_ids import Phase, TransactionalIdTable
from woodpecker.streaming.core.txn import coordinator as rules
from woodpecker.streaming.core.txn.coordinator import LAST_EPOCH, Holder
from woodpecker.streaming.core.txn.records import (
    PART_BYTES,
    Participant,
    TxnAdd,
    TxnComplete,
    TxnDecision,
    TxnEpoch,
    TxnForget,
    in_parts,
)

A, B, GROUP = Participant("p1", "a", 1), Participant("p2", "b", 2), Participant("p3", "group")
HOLDER, NEWCOMER = Holder("t", 7, 3), Holder("t")
UNUSED = 99  # the producer id that is issued next
TIMEOUT_MS = 1_000
REFUSALS = {
    (ErrorCode.STALE_PRODUCER, ""): "fenced",
    (ErrorCode.LATER, rules.CONCURRENT): "wait",
    (ErrorCode.INVALID, rules.BAD_STATE): "state",
    (ErrorCode.INVALID, rules.UNKNOWN_PRODUCER): "unknown",
    (ErrorCode.INVALID, rules.MUST_ABORT): "give-up",
    (ErrorCode.INVALID, ""): "invalid",
}


class Id:
    """One id in the real table. A request returns "writes", "ok" without a write, or its refusal."""

    def __init__(self, history="", who=HOLDER):
        self.table, self.who, self.log_id = TransactionalIdTable(), who, "log"
        self._ticks = itertools.count(100)
        fields = {"producer": who.producer, "epoch": who.epoch, "timeout_ms": TIMEOUT_MS}
        self.do([TxnEpoch(transactional_id="t", log_id="log", **fields)])
        for step in history.split():
            assert getattr(self, step)() in ("writes", None), step

    @property
    def row(self):
        return self.table.get("t")

    @property
    def issued(self):
        return self.row.producer, self.row.epoch

    def do(self, decision):
        if isinstance(decision, Refusal):
            return REFUSALS[decision.kind, decision.reason]
        for record in decision:
            self.table.apply(record, 0, next(self._ticks))
        return "writes" if decision else "ok"

    def init(self, who=None):
        given = {"timeout_ms": TIMEOUT_MS, "new_producer": UNUSED, "log_id": self.log_id}
        return self.do(rules.init_producer(self.row, who or self.who, **given))

    def take_over(self):
        return self.init(NEWCOMER)

    def add(self, *wanted):
        return self.do(
            rules.add_participants(self.row, self.who, wanted or [A], log_id=self.log_id)
        )

    def add_group(self):
        return self.add(GROUP)

    def send(self, *wanted):
        return self.do(rules.verify_write(self.row, self.who, wanted or [A]))

    def commit(self):
        return self._end(is_commit=True)

    def abort(self):
        return self._end(is_commit=False)

    def _end(self, **outcome):
        return self.do(rules.end_transaction(self.row, self.who, log_id=self.log_id, **outcome))

    def complete(self):
        return self.do([TxnComplete(transactional_id="t")])

    def time_out(self):
        return self.do(rules.time_out("t", self.row))

    def kill(self):
        return self.do(rules.abort_and_fence("t", self.row))

    def forget(self):
        return self.do([TxnForget(transactional_id="t")])

    def restore(self):
        self.log_id = "another log"


REQUESTS = ("init", "take_over", "add", "add_group", "send", "commit", "abort")
ANSWERS = {
    "":                            "writes writes writes  writes  state   state  state",
    "add":                         "writes writes ok      writes  ok      writes writes",
    "add commit":                  "wait   wait   wait    wait    state   ok     state",
    "add commit complete":         "writes writes writes  writes  state   ok     state",
    "add abort":                   "wait   wait   wait    wait    state   state  ok",
    "add abort complete":          "writes writes writes  writes  state   state  ok",
    "add time_out":                "wait   wait   give-up fenced  fenced  fenced writes",
    "add time_out complete":       "writes writes give-up fenced  fenced  fenced writes",
    "add time_out abort":          "wait   wait   wait    wait    state   state  ok",
    "add time_out abort complete": "writes writes writes  writes  state   state  ok",
    "add time_out complete abort": "writes writes writes  writes  state   state  ok",
    "add kill":                    "fenced wait   fenced  fenced  fenced  fenced fenced",
    "add kill complete":           "fenced writes fenced  fenced  fenced  fenced fenced",
    "init":                        "ok     writes fenced  fenced  fenced  fenced fenced",
    "add init":                    "wait   wait   fenced  fenced  fenced  fenced fenced",
    "take_over":                   "fenced writes fenced  fenced  fenced  fenced fenced",
    "forget":                      "writes writes unknown unknown unknown state  unknown",
    "restore":                     "writes writes unknown unknown state   state  state",
    "add restore":                 "writes writes ok      writes  ok      writes writes",
    "add commit complete restore": "writes writes unknown unknown state   state  state",
    "add abort complete restore":  "writes writes unknown unknown state   state  ok",
    "restore take_over":           "fenced writes unknown unknown unknown unknown unknown",
}  # fmt: skip


@pytest.mark.parametrize("history", ANSWERS)
def test_every_request_gets_its_answer_in_every_state(history):
    for who in (HOLDER, Holder("t", 0, 0)):
        answers = [getattr(Id(history, who), request)() for request in REQUESTS]
        assert answers == ANSWERS[history].split()


@pytest.mark.parametrize(
    ("history", "issued"),
    [
        ("init", (7, 4)),
        ("take_over take_over", (7, 5)),
        ("add time_out", (7, 4)),
        ("add time_out abort", (7, 3)),
        ("add time_out complete init", (7, 5)),
        ("add kill", (7, 4)),
        ("forget init", (UNUSED, 0)),
        ("restore init", (UNUSED, 1)),
    ],
)
def test_the_producer_id_and_epoch_after_a_history(history, issued):
    assert Id(history).issued == issued


def test_a_request_without_a_producer_id_takes_the_id_over_whatever_epoch_it_names():
    one = Id()
    assert [one.init(Holder("t", -1, 5)) for _ in range(2)] == ["writes", "writes"]
    assert one.issued == (7, 5)


def test_the_last_epoch_still_opens_transactions_and_the_one_that_fences_it_does_not():
    last = Holder("t", 7, LAST_EPOCH)
    assert Id("init", Holder("t", 7, LAST_EPOCH - 1)).issued == (7, LAST_EPOCH)
    assert Id("init", last).issued == (UNUSED, 1)
    fenced = Id("add kill complete", last)
    fenced.who = Holder("t", *fenced.issued)
    assert (fenced.who.epoch < 1 << 15, fenced.add()) == (True, "unknown")


@pytest.mark.parametrize("history", ["add time_out", "add time_out complete"])
def test_nobody_can_use_the_epoch_that_a_timeout_has_raised(history):
    one = Id(history)
    one.who = Holder("t", *one.issued)
    assert {one.add(), one.send(), one.commit(), one.abort()} == {"fenced"}


def test_a_new_producer_cannot_take_the_end_of_the_old_transaction_for_its_own():
    one = Id("add take_over")
    one.who = Holder("t", *one.issued)
    assert (one.commit(), one.abort()) == ("state", "state")


def test_only_the_producer_that_timed_out_is_told_of_its_timeout():
    for history, is_told in (("add time_out", True), ("add kill", False)):
        refusal = rules.verify_write(Id(history).row, HOLDER, [A])
        assert ("transaction.timeout.ms" in refusal.message) == is_told


@pytest.mark.parametrize("ending", ["commit", "abort", "init", "take_over", "time_out", "kill"])
def test_an_ended_transaction_keeps_all_that_its_markers_need_until_it_is_complete(ending):
    one = Id("add commit complete add add_group")
    number = one.row.number
    assert getattr(one, ending)() == "writes"
    row = one.row
    assert (row.phase, row.is_commit) == (Phase.ENDING, ending == "commit")
    assert (row.opened_by, row.number, row.participants) == ((7, 3), number, (A, GROUP))
    assert rules.is_unfinished(row, 7, number)
    assert not any(rules.is_unfinished(row, *other) for other in ((8, number), (7, number - 1)))
    assert one.kill() == "ok"
    one.complete()
    assert not rules.is_unfinished(one.row, 7, number)
    phase = Phase.ENDED if ending in ("commit", "abort") else Phase.EMPTY
    assert (one.row.phase, one.row.participants) == (phase, ())


def test_a_later_epoch_does_not_change_an_outcome_that_is_decided():
    for ending in ("commit", "abort"):
        one = Id(f"add {ending} time_out")
        assert (one.row.phase, one.row.is_commit) == (Phase.ENDING, ending == "commit")


def test_a_forgotten_id_has_no_transaction_and_no_record_but_an_epoch_brings_it_back():
    one = Id("forget")
    one.do([TxnAdd(transactional_id="t", participants=(A,))])
    one.do([TxnDecision(transactional_id="t", is_commit=True)])
    assert (one.complete(), one.kill(), one.row) == ("writes", "ok", None)
    assert not rules.is_unfinished(one.row, 7, 100)


def test_a_write_needs_all_its_participants_and_adds_only_a_channel_that_was_created_again():
    one, again = Id("add add_group"), Participant("p9", "a", 9)
    refused = [[B], [A, B], [again, B], [Participant("p1", "a")], [Participant("p3", "group", 5)]]
    assert {one.send(*wanted) for wanted in refused} == {"state"}
    # After a split, a partition is in another log.
    assert one.send(Participant("p5000", "a", 1), GROUP) == "ok"
    assert (one.send(again, A), one.row.participants) == ("writes", (A, GROUP, again))


def test_groups_may_fill_their_limit_exactly_and_partitions_do_not_count():
    name = "g" * (rules.GROUPS_MAX_BYTES - rules.size_of(Participant("p0", "")))
    assert Id("add").add(Participant("p0", name)) == "writes"
    assert Id("add").add(Participant("p0", name[1:] + "é")) == "invalid"


def test_a_transaction_is_overdue_only_while_it_is_open_for_longer_than_its_timeout():
    row = Id("add add_group").row
    due_us = row.number + TIMEOUT_MS * 1000
    assert [rules.is_overdue(row, now_us) for now_us in (due_us, due_us + 1)] == [False, True]
    assert not rules.is_overdue(Id("add commit").row, 2 * due_us)


def test_an_id_expires_when_it_has_been_idle_for_long_enough():
    one = Id()
    due_us = one.row.tick + rules.KEPT_US
    assert [[*rules.expired_ids(one.table, at)] for at in (due_us - 1, due_us)] == [[], ["t"]]


@pytest.mark.parametrize(
    ("newest", "is_abandoned"),
    [(None, False), ((7, 3, 11), True), ((7, 3, 10), False), ((7, 2, 11), False), ((6, 3, 11), False)],
)  # fmt: skip
def test_a_connection_is_abandoned_once_the_same_epoch_has_used_a_later_one(newest, is_abandoned):
    assert rules.is_abandoned(newest, HOLDER, 10) is is_abandoned


def test_parts_are_as_full_as_they_can_be_and_never_empty():
    full = PART_BYTES
    sizes = [full + 1, full - 1, 1, 1, full - 1, full, 1]
    assert [*in_parts(sizes, int)] == [(full + 1,), (full - 1, 1), (1, full - 1), (full,), (1,)]
    assert [*in_parts([full - 1, 1], int)] == [(full - 1, 1)]
    assert [*in_parts([full, 1], int)] == [(full,), (1,)]
    assert [*in_parts([], int)] == []
