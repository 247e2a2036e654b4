"""The lists of slices and objects. An object that leaves its table is deleted from the store."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace
from tests.unit.streaming.core.archive_kit import SECOND_US, slices_of

from woodpecker.streaming.core.archive.records import (
    DEFAULT_POLICY,
    ArchiveObject,
    Extension,
    Policy,
    Replacement,
)
from woodpecker.streaming.core.steps import at_once
from woodpecker.streaming.core.tables.archive import Archive, ArchiveTable, ObjectTable, PolicyTable

SLICES = A, B, C, D = slices_of([10, 20, 30, 40])
NEW = slices_of([1, 2, 3, 4], token=2)


def archives():
    table = ArchiveTable()
    table.extend(Extension(1, 0, 50, 400, 50, SLICES))
    return table


def objects():
    """Object 1 has 100 bytes and object 2 has 10, and all their slices are listed."""
    table, dropped = ObjectTable(), []
    table.on_drop = lambda one: dropped.append(one.token)
    table.add_slices(
        SLICES + NEW, {1: ArchiveObject(1, 0, 0, 100), 2: ArchiveObject(2, 0, 0, 10)}, 5
    )
    return table, dropped


def sums(table):
    return table.live_bytes, table.stored_bytes


def test_a_slice_is_found_by_its_last_message_but_not_by_its_end():
    archive = archives()[1]
    assert [archive.at_seq(seq) for seq in (0, 19, 20, 49, 50)] == [0, 0, 1, 3, 4]
    assert [archive.at_offset(offset) for offset in (0, 99, 100, 399, 400)] == [0, 0, 1, 3, 4]
    assert [archive.at_tick(2 * SECOND_US + more) for more in (0, 1, 9 * SECOND_US)] == [0, 1, 4]


@pytest.mark.parametrize("like", [(), (A,), (B, C), (D,), (replace(D, first_offset=900),)])
@pytest.mark.parametrize(
    ("wanted", "number"),
    [
        ((), 0),
        (SLICES, 0),
        ((B, C), 1),
        ((D,), 3),
        ((B, D), None),
        ((C, B), None),
        ((D, A), None),
        (NEW[:1], None),
        ((A, NEW[1]), None),
    ],
)
def test_slices_are_found_only_if_they_follow_each_other_whatever_the_hint(wanted, number, like):
    assert archives()[1].find(tuple(one.location for one in wanted), like) == number


@pytest.mark.parametrize(
    ("old", "new", "after"),
    [
        ((B, C), NEW[1:2], (A, NEW[1], D)),
        ((A,), NEW[:2], (*NEW[:2], B, C, D)),
        ((C, D), (), (A, B)),
        ((), (), SLICES),
    ],
)
def test_a_replacement_leaves_its_neighbours_in_place(old, new, after):
    table = archives()
    assert table.replace(Replacement(1, tuple(one.location for one in old), new)) == old
    assert table[1] == Archive(50, 400, 0, sum(one.content_bytes for one in after), after)


def test_what_compaction_has_noted_survives_later_rounds_and_merges():
    table = ArchiveTable()
    table.extend(Extension(1, 0, 30, 200, 30, (A, B), is_partial=True))
    assert not table.follow_log
    table.replace(Replacement(1, (), (), clean_offset=150, tombstones_end=(22, 1)))
    table.replace(Replacement(1, (A.location,), NEW[:1]))
    table.extend(Extension(1, 30, 45, 300, 45, (C,)))
    table.extend(Extension(2, 0, 45, 400, 45, (D,), is_partial=True))
    assert table[1] == Archive(45, 300, 150, 51, (NEW[0], B, C), (22, 1))
    assert (table.follow_log, table.count_slices()) == (True, 4)


@pytest.mark.parametrize(
    ("seq", "offset", "count"), [(19, 99, 0), (20, 0, 1), (0, 100, 1), (30, 300, 3), (99, 0, 4)]
)
def test_a_start_drops_the_slices_that_lie_wholly_below_it(seq, offset, count):
    table, rest = archives(), SLICES[count:]
    assert table.drop_below(1, seq, offset) == SLICES[:count]
    assert table.drop_below(2, seq, offset) == ()
    assert table == {1: Archive(50, 400, 0, sum(one.content_bytes for one in rest), rest)}


@given(st.permutations(SLICES + NEW))
def test_an_object_is_reported_exactly_when_its_last_slice_goes(order):
    table, dropped = objects()
    first_dead = {}
    for tick, one in enumerate(order, 1):
        table.drop_slices([one], tick)
        first_dead.setdefault(one.token, tick)
        live = {each.token: 0 for each in order[tick:]}
        for each in order[tick:]:
            live[each.token] += each.size_bytes
        assert {token: (row.live_bytes, row.dead_tick) for token, row in table.items()} == {
            token: (live_bytes, first_dead.get(token, 0)) for token, live_bytes in live.items()
        }
        assert sorted([*dropped, *live]) == [1, 2]
        assert sums(table) == (sum(live.values()), sum(row.size_bytes for row in table.values()))


def test_a_copy_of_the_table_has_its_sums_but_reports_nothing():
    table, dropped = objects()
    table.drop_slices([A], 7)
    copy = table.copy()
    assert (copy, sums(copy)) == (table, (100, 110))
    copy.drop_slices(NEW, 8)
    assert (list(copy), list(table), dropped) == ([1], [1, 2], [])


def test_after_a_split_the_other_side_keeps_its_slices_alive_and_pays_for_them():
    table, _ = objects()
    table.drop_slices([B], 7)
    at_once(table.retaining_slices([Archive(slices=(A,)), Archive(slices=(C,))]))
    assert table == {1: ArchiveObject(1, 0, 0, 100, live_bytes=40, dead_tick=7, others_bytes=40)}
    assert sums(table) == (40, 50)
    at_once(table.retaining_slices([Archive(slices=(A,))]))
    assert (table[1].live_bytes, table[1].others_bytes, sums(table)) == (10, 70, (10, 12))


def test_the_share_of_other_logs_only_falls_and_then_counts_as_dead():
    table, _ = objects()
    at_once(table.retaining_slices([Archive(slices=(A, B, *NEW))]))
    table.lower_others([(1, 70), (1, 99), (2, 0), (3, 0)], 7)
    assert [(one.others_bytes, one.dead_tick) for one in table.values()] == [(70, 0), (0, 0)]
    table.lower_others([(3, 0), (1, 30)], 8)
    assert table[1] == ArchiveObject(1, 0, 0, 100, live_bytes=30, dead_tick=8, others_bytes=30)
    assert sums(table) == (40, 60)
    table.lower_others([(1, 0)], 9)
    assert (table[1].dead_tick, sums(table)) == (8, (40, 110))


def test_a_grandchild_finds_each_object_in_the_log_that_wrote_it():
    table, _ = objects()
    at_once(table.inheriting_from("grandparent"))
    table.put(ArchiveObject(3, 0, 0, 5, 5))
    at_once(table.inheriting_from("parent"))
    assert [one.stored_in for one in table.values()] == ["grandparent", "grandparent", "parent"]


def test_a_policy_that_returns_to_the_default_leaves_no_row():
    table = PolicyTable()
    table.set(1, Policy(compact=True))
    assert (table.of(1), table.of(2)) == (Policy(compact=True), DEFAULT_POLICY)
    table.set(1, Policy())
    assert not table


def test_new_notes_on_a_slice_leave_no_dead_bytes_in_an_object_that_two_logs_share():
    table, _ = objects()
    at_once(table.retaining_slices([Archive(slices=(A,))]))
    table.add_slices([replace(A, tombstones_us=6)], {}, 7)
    table.drop_slices([A], 7)
    assert table == {1: ArchiveObject(1, 0, 0, 100, live_bytes=10, others_bytes=90)}
