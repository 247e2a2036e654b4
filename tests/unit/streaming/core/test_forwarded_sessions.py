"""The sessions that a split log and its children grant to one producer."""

import shlex

import pytest

from woodpecker.streaming.core.refusals import ErrorCode, Refusal
from woodpecker.streaming.core.splits.forwarded_sessions import (
    Alias,
    aliases_of,
    attach_refusal,
    parse_id,
    with_aliases,
)

GRANTED = {"p5000": Alias("billing", 12, shift=-3, grant_tick=-1)}
ID = with_aliases("billing", GRANTED)


@pytest.mark.parametrize("name", ["billing", "a+split.b", ID])
def test_any_name_survives_and_needs_no_more_quotes_than_before(name):
    given = with_aliases(name, GRANTED)
    assert parse_id(given) == (name, GRANTED)
    assert shlex.quote(given) == given


def test_an_id_with_a_damaged_suffix_is_an_ordinary_id():
    truncated = [ID[:size] for size in range(len(ID))]
    for given in (*truncated, "a+split.é", with_aliases("a", {"p5000": Alias("a", 1 << 63)})):
        assert parse_id(given) == (given, {})


def test_only_a_child_from_after_the_grant_has_the_parents_epoch():
    first_seqs, own = {"p5000": 10, "p5001": 30}, Alias("billing", 20)
    assert aliases_of(ID, 20, "p0", first_seqs) == {"p0": own, **GRANTED, "p5001": own}
    assert aliases_of("billing", 20, "p0", first_seqs) == {"p0": own, "p5001": own}


def test_a_session_lives_until_all_logs_forget_it_or_one_fences_it():
    forgotten = Refusal(kind=ErrorCode.EXPIRED, message="")
    fenced = Refusal(kind=ErrorCode.STALE_PRODUCER, message="")
    assert attach_refusal([forgotten], 2, is_new=False) is None
    assert attach_refusal([forgotten, forgotten], 2, is_new=False) is forgotten
    assert attach_refusal([forgotten, fenced], 3, is_new=False) is fenced
