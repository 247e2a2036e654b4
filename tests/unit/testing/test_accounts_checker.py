"""The checker of conditional writes accepts true histories, and notices forged ones."""

import pytest
from tests.kit.accounts.checker import FAILED, READ_ONLY, UNKNOWN, WRITTEN, Stored, check

A, B, NAME = "account-a", "account-b", "name-1"


def call(name, outcome, *attempts):
    """Return the rows of a call. Its attempts are pairs of reads and writes, named name0, name1..."""
    tried = [("attempt", name, f"{name}{at}", *pair) for at, pair in enumerate(attempts)]
    return [("call", name), *tried, *[("end", name, outcome)] * bool(outcome)]


def rules(rows, *partitions):
    return {violation.rule for violation in check(rows, partitions)}


FIRST = call("x", WRITTEN, ({A: None, B: None}, [A, B]))
PAID = [Stored(A, "x0", -60), Stored(B, "x0", 60)]


def test_a_true_history_passes():
    rows = [
        *FIRST,
        *call("y", WRITTEN, ({A: None}, [A]), ({A: "x0"}, [A])),
        *call("z", READ_ONLY, ({A: "x0"}, []), ({A: "y1", B: "x0"}, [])),
        *call("f", FAILED, ({B: "x0"}, [B])),
    ]
    assert not rules(rows, [*PAID, Stored(A, "y1", -40)])


@pytest.mark.parametrize("outcome", [UNKNOWN, None])
@pytest.mark.parametrize("stored", [[], PAID])
def test_a_write_of_unknown_outcome_or_of_a_killed_client_may_be_stored_or_not(outcome, stored):
    assert not rules(call("x", outcome, ({A: None}, [A, B])), stored)


def test_a_lost_update_is_noticed():
    rows = [*FIRST, *call("y", WRITTEN, ({A: None}, [A]))]
    assert rules(rows, [*PAID, Stored(A, "y0", -10)]) == {"lost update"}
    assert rules(rows, [*PAID, Stored(A, "y0", -60)]) == {"lost update", "negative balance"}


def test_write_skew_is_noticed():
    both = {A: None, B: None}
    rows = [*call("x", WRITTEN, (both, [A])), *call("y", WRITTEN, (both, [B]))]
    assert rules(rows, [Stored(A, "x0"), Stored(B, "y0")]) == {"write skew"}


def test_a_second_owner_is_noticed_even_if_it_has_read_the_first():
    rows = call("x", WRITTEN, ({NAME: None}, [NAME])) + call("y", WRITTEN, ({NAME: "x0"}, [NAME]))
    assert rules(rows, [Stored(NAME, "x0"), Stored(NAME, "y0")]) == {"two owners"}


def test_a_refused_write_that_appears_is_noticed():
    retried = call("x", WRITTEN, ({}, [A]), ({}, [A]))
    assert rules(retried, [Stored(A, "x0"), Stored(A, "x1")]) == {"refused write"}
    assert rules(call("x", FAILED, ({}, [A])), [Stored(A, "x0")]) == {"refused write"}


def test_an_acknowledged_write_that_is_missing_is_noticed():
    assert rules(FIRST, []) == {"missing write"}


def test_a_write_that_is_partial_repeated_or_made_up_is_noticed():
    assert rules(FIRST, PAID[:1]) == {"atomic"}
    assert rules(call("x", WRITTEN, ({}, [A])), [Stored(A, "x0")] * 2) == {"atomic"}
    assert rules([], PAID) == {"unknown write"}


def test_a_result_that_misses_an_earlier_acknowledged_write_is_noticed():
    stale = call("y", READ_ONLY, ({A: None}, []))
    assert rules([*FIRST, *stale], PAID) == {"stale result"}
    assert not rules([stale[0], *FIRST, *stale[1:]], PAID), "the calls overlap"


def test_a_result_that_misses_what_another_client_has_read_is_noticed():
    rows = call("x", None, ({}, [A, B])) + call("y", READ_ONLY, ({A: "x0"}, []))
    assert rules(rows + call("z", READ_ONLY, ({A: None}, [])), PAID) == {"stale result"}


def test_a_result_from_half_a_write_is_noticed():
    torn = call("y", READ_ONLY, ({A: "x0", B: None}, []))
    assert rules([torn[0], *FIRST, *torn[1:]], PAID) == {"torn read"}


def test_a_read_of_a_write_that_is_not_stored_is_noticed():
    rows = call("x", UNKNOWN, ({}, [A]))
    assert rules(rows + call("y", READ_ONLY, ({A: "x0"}, [])), []) == {"dirty read"}
    assert rules(rows + call("y", WRITTEN, ({A: "x0"}, [B])), [Stored(B, "y0")]) == {"dirty read"}


def test_a_key_is_followed_into_an_added_partition():
    moved = [Stored(A, "y0")]
    assert not rules(FIRST + call("y", WRITTEN, ({A: "x0"}, [A])), PAID, moved)
    assert rules(FIRST + call("y", WRITTEN, ({A: None}, [A])), PAID, moved) == {"lost update"}


def test_a_restore_may_lose_only_what_followed_the_backup():
    assert not rules([("backup",), *FIRST, ("restore",)], [])
    assert rules([*FIRST, ("backup",), ("restore",)], []) == {"missing write"}
    assert rules([("backup",), ("restore",), *FIRST], []) == {"missing write"}


def test_a_write_that_rests_on_what_a_restore_has_lost_is_noticed():
    rows = [("backup",), *FIRST, ("restore",), *call("y", WRITTEN, ({A: "x0"}, [A]))]
    assert rules(rows, [Stored(A, "y0")]) == {"dirty read"}
