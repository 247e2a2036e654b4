"""The checker of the fault runs finds each kind of damage, and accepts what is allowed."""

from contextlib import closing

import pytest
from tests.kit.rig.checker import Contents, violations
from tests.kit.rig.history import (
    TOMBSTONE,
    History,
    Label,
    Record,
    Rows,
    Sent,
    label_of,
)
from tests.kit.rig.plan import JOBS, ORDERS, QUEUE, STATE, SUBSCRIPTION, Plan

PLAN = Plan(clients=("kafka", "subscription", "queue", "copies"), partitions=1, is_ordered=True)
AGAIN = "delivered after it was finished"


def tried(topic, names, writer="kafka/1", **more):
    return [("sent?", *Sent(topic, 0, name, "key", writer, **more)) for name in names]


def acked(topic, names, **more):
    return tried(topic, names, **more) + [("sent", topic, name, None) for name in names]


def stored(topic, names):
    return {(topic, 0): [Record(offset, name, "key") for offset, name in enumerate(names)]}


def rules(rows, native, **more):
    return {one.rule for one in violations(PLAN, Rows(rows), Contents(native=native, **more))}


def reading(topic, reader, events):
    """A digit switches to that life, a letter is a delivery, + finishes it, and ! confirms it."""
    rows, life, name = [], "", ""
    for event in events.replace(" ", ""):
        if event.isdigit():
            life = event
            rows += [("opened", life)] * (("opened", life) not in rows)
        elif event.isalpha():
            rows.append(("got", topic, reader, life, 0, ord(event) - ord("a"), name := event))
        else:
            rows.append(("done", name) if event == "+" else ("confirmed", topic, reader, name))
    return rows


@pytest.mark.parametrize(
    ("names", "broken"),
    [
        ("ab", set()), ("abc", set()), ("a", {"loss"}), ("bc", {"loss"}), ("abb", {"duplicate"}),
        ("abcc", {"duplicate"}), ("ba", {"order"}), ("acb", {"order"}), ("abx", {"never sent"}),
    ],
)  # fmt: skip
def test_messages(names, broken):
    assert rules(acked(ORDERS, "ab") + tried(ORDERS, "c"), stored(ORDERS, names)) == broken


@pytest.mark.parametrize("headers", ["", "a=01", "b= a=01", "a=02 b=", "a=01 b"])
def test_headers_are_stored_and_delivered_as_they_were_sent(headers):
    rows = acked(ORDERS, "a", headers="a=01 b=")
    good, bad = ({(ORDERS, 0): [Record(0, "a", "key", one)]} for one in ("a=01 b=", headers))
    assert not rules(rows, good, kafka=good)
    assert rules(rows, bad, kafka=bad) == {"headers"}
    assert rules(rows, good, kafka=bad) == {"agreement"}
    rows += [("opened", "1"), ("got", ORDERS, SUBSCRIPTION, "1", 0, 0, "a", headers)]
    assert rules(rows, good) == {"headers"}


def test_a_timestamp_stays_whether_the_producer_or_the_server_chose_it():
    good, bad = ({(ORDERS, 0): [Record(0, "a", "key", "", one)]} for one in (5, 6))
    delivery = [("opened", "1"), ("got", ORDERS, SUBSCRIPTION, "1", 0, 0, "a", "", 5)]
    for rows in acked(ORDERS, "a", timestamp_ms=5), acked(ORDERS, "a") + delivery:
        assert not rules(rows, good, kafka=good)
        assert rules(rows, bad, kafka=bad) == {"timestamp"}
        assert rules(rows, good, kafka=bad) == {"agreement"}


def test_a_producer_without_idempotence_may_repeat_but_not_lose():
    rows = acked(ORDERS, "ab", writer="")
    assert not rules(rows, stored(ORDERS, "bab"))
    assert rules(rows, stored(ORDERS, "bb")) == {"loss"}


def test_a_message_keeps_its_offset_partition_and_key_for_both_protocols():
    rows, good = [*tried(ORDERS, "a"), ("sent", ORDERS, "a", 0)], stored(ORDERS, "a")
    moved = {(ORDERS, 0): [Record(1, "a", "key")]}
    assert not rules(rows, good, kafka=good)
    assert rules(rows, moved) == {"offsets"}
    assert rules(rows, good, kafka=moved) == rules(rows, good, kafka={}) == {"agreement"}
    assert rules(rows, {(ORDERS, 1): good[ORDERS, 0]}) == {"never sent"}
    assert rules(rows, {(ORDERS, 0): [Record(0, "a", "other")]}) == {"never sent"}


@pytest.mark.parametrize(
    ("outcomes", "names", "offset", "broken"),
    [
        ("committed? committed", "ab", 7, set()),
        ("committed?", "ab", 7, set()),
        ("committed?", "", 0, set()),
        ("aborted", "", 0, set()),
        ("committed? committed", "", 0, {"loss"}),
        ("committed?", "a", 7, {"torn"}),
        ("committed? aborted", "ab", 7, {"aborted"}),
        ("", "ab", 7, {"aborted"}),
        ("committed? committed", "ab", 0, {"group offset"}),
        ("aborted", "", 7, {"group offset"}),
    ],
)
def test_transactions(outcomes, names, offset, broken):
    rows = [*acked(ORDERS, "ab", transaction="t"), ("transaction offset", "paid", "t", 7)]
    rows += [(outcome, "t") for outcome in outcomes.split()]
    assert rules(rows, stored(ORDERS, names), offsets={"paid": offset}) == broken


@pytest.mark.parametrize("copies", ["a@1 b@2", "b@2", "a@1 a@2 b@2", "b@1 a@2"])
def test_each_input_is_copied_once_and_in_order(copies):
    rows = acked(ORDERS, "ab") + acked("left", copies.split())
    found = rules(rows, stored(ORDERS, "ab") | stored("left", copies.split()))
    assert found == (set() if copies == "a@1 b@2" else {"exactly once"})


@pytest.mark.parametrize(
    ("deletion", "names", "broken"),
    [
        (None, "b", set()), (None, "ab", set()), (None, "a", {"loss"}), (None, "", {"loss"}),
        (None, ["b", TOMBSTONE], {"loss"}), (tried, "b", set()), (tried, "", set()),
        (acked, "", set()), (acked, ["b", TOMBSTONE], set()), (acked, "a", {"resurrected"}),
    ],
)  # fmt: skip
def test_compacted_keys(deletion, names, broken):
    rows = acked(STATE, "ab") + (deletion(STATE, "c", kind=TOMBSTONE) if deletion else [])
    assert rules(rows, stored(STATE, names)) == broken


def test_a_trim_removes_exactly_what_it_says():
    rows = [*acked(ORDERS, "ab"), ("trimmed", ORDERS, 0, 0, "a", "key")]
    assert not rules(rows, {(ORDERS, 0): [Record(1, "b", "key")]})
    assert rules(rows, {}) == {"loss"}
    assert "duplicate" in rules(rows, stored(ORDERS, "ab"))


@pytest.mark.parametrize(
    ("events", "broken"),
    [
        ("1 abc", set()),
        ("1 a!b 2 bc", set()),
        ("1 ab", {"undelivered"}),
        ("1 a 2 c", {"skipped", "undelivered"}),
        ("1 acb", {"skipped", "delivery order"}),
        ("1 abbc", {"delivery order"}),
        ("1 abcd", {"delivered but not stored"}),
        ("1 a!b! 2 bc", {AGAIN}),
    ],
)
def test_readers(events, broken):
    rows = [*acked(ORDERS, "abc"), *reading(ORDERS, SUBSCRIPTION, events), ("drained",)]
    assert rules(rows, stored(ORDERS, "abc")) == broken


@pytest.mark.parametrize(
    ("events", "dead", "broken"),
    [
        ("1 a+! b+", "", set()),
        ("1 a+ b", "b", set()),
        ("1 a+ b", "", {"lost job"}),
        ("2 1 a+! b+ 2 a", "", set()),
        ("1 a+! b+ 2 b", "", set()),
        ("1 a+! b+! 2 b", "", {AGAIN}),
        ("1 a+ b+ 2 a", "", {"delivery order"}),
        ("1 a b+ 2 a", "a", {"delivery order"}),
        ("1 a b+ a+", "", {"delivery order"}),
        ("1 a b+", "a", set()),
    ],
)
def test_jobs(events, dead, broken):
    rows = acked(JOBS, "ab") + reading(JOBS, QUEUE, events) + [("dead", name) for name in dead]
    assert rules([*rows, ("drained",)], stored(JOBS, "ab")) == broken


def test_a_queue_cannot_pass_by_giving_every_job_up():
    names = list(map(str, range(100)))
    rows = acked(JOBS, names) + [("dead", name) for name in names]
    assert rules(rows, stored(JOBS, names)) == {"sound jobs among the dead letters"}


def test_topics_offsets_and_errors():
    rows = [("topic", "a", 1), ("topic", "b", 1), ("deleted topic?", "b"), ("deleted topic", "b")]
    assert not rules(rows, {}, topics={"a"})
    assert rules(rows, {}, topics={"b"}) == {"loss", "resurrected"}
    rows = [("offset?", "g", 1), ("offset", "g", 1), ("offset?", "g", 2)]
    assert [n for n in range(4) if rules(rows, {}, offsets={"g": n})] == [0, 3]
    assert rules([("error", "kafka", "gave up")], {}) == {"errors"}


def test_a_damaged_value_loses_its_name():
    label = Label("a", "good", 1.5)
    assert label_of(label.value(b"x y")) == label
    assert label_of(label.value(b"x y")[:-1]).name != "a"


def test_a_history_continues_after_a_row_that_a_kill_has_cut(tmp_path):
    (tmp_path / "history").write_text('\t["done", "a"]\n\t["do')
    with closing(History(tmp_path / "history")) as history:
        assert history.values("done") == {"a"}
        history.note("done", "c")
        assert history.values("done") == {"a", "c"}
