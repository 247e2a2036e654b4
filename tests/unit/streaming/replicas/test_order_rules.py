"""The rules by which a replica orders its partitions, case by case [C853-C855]."""

import random

import pytest

from woodpecker.streaming.core.read import replica_order as rules
from woodpecker.streaming.core.read.replica_order import Barrier, Front
from woodpecker.streaming.core.values import Position

X, Y, Z = Barrier(1, (0, 1)), Barrier(2, (1, 2)), Barrier(3, (0, 2))
ALL, LATER = Barrier(4, (0, 1, 2)), Barrier(5, (0, 1))


@pytest.mark.parametrize(
    ("stopped", "lacking"),
    [
        ({0: X, 1: X}, []),
        ({0: X, 1: X, 2: Y}, []),
        ({0: X}, [1]),
        ({0: X, 1: Y}, [1]),
        ({1: X, 2: Y}, [0]),
        ({}, [0, 1]),
    ],
)
def test_a_barrier_is_complete_when_all_its_partitions_stand_at_it(stopped, lacking):
    assert ([*rules.lacking(X, stopped)], rules.is_complete(X, stopped)) == (lacking, not lacking)


@pytest.mark.parametrize(
    ("stopped", "awaited_by_0", "cycle"),
    [
        ({}, set(), []),
        ({0: X}, {1}, []),
        ({0: X, 1: Y}, {1, 2}, []),
        ({0: ALL, 1: ALL}, {2}, []),
        ({1: X, 0: LATER}, {0, 1}, [X, LATER]),
        ({0: X, 1: Y, 2: Z}, {0, 1, 2}, [X, Y, Z]),
        # Partition 2 waits for the cycle, but is no part of it.
        ({0: LATER, 1: X, 2: Y}, {0, 1}, [X, LATER]),
    ],
)
def test_only_barriers_that_wait_for_each_other_are_deadlocked(stopped, awaited_by_0, cycle):
    assert (rules.awaited(0, stopped), rules.deadlocked(stopped)) == (awaited_by_0, cycle)


@pytest.mark.parametrize(
    ("places", "points", "passed"),
    [
        ([9, 4, 4], [5, 5, 5], []),
        ([9, 5, 4], [5, 5, 5], [1]),
        ([0, 4, 6], [5, 5, 5], [2]),
        ([0, 6, 7], [5, 6, 7], [1, 2]),
        # The replica does not read partition 2 yet, so its copy may still come.
        ([9, 4], [5, 5, 0], []),
        ([9], [5, 0, 0], []),
        # The channel was restored without these partitions.
        ([9, 4], [5, 5], [2]),
        ([9], [5], [1, 2]),
    ],
)
def test_a_copy_is_lost_if_its_partition_is_gone_or_has_passed_its_read_point(
    places, points, passed
):
    places, points = ([*map(Position, one)] for one in (places, points))
    assert rules.passed_without(ALL, {0: ALL}, places, points) == passed


@pytest.mark.parametrize(
    ("created_ticks", "has_grown"),
    [([5], False), ([5, 3, 4], False), ([5, 5], False), ([5, 6], True), ([5, 3, 6, 4], True)],
)
def test_a_channel_has_grown_if_a_partition_is_younger_than_the_first(created_ticks, has_grown):
    assert rules.has_grown(0, created_ticks) is has_grown


def test_a_stored_number_of_partitions_counts_instead_of_their_ages():
    assert not rules.has_grown(2, [5, 6])
    assert rules.has_grown(2, [5, 3, 4])


A, B = {b"a"}, {b"b"}


@pytest.mark.parametrize(
    ("fronts", "turn"),
    [
        ([], None),
        ([Front(5), Front(9)], None),
        ([Front(5, 8)], (0, 9)),
        # A silent partition may still deliver something earlier. In a tie, the lower number wins.
        ([Front(5, 8, A), Front(7)], None),
        ([Front(5, 8, A), Front(8)], (0, 9)),
        ([Front(8), Front(5, 8, A)], None),
        ([Front(9), Front(5, 8, A)], (1, 9)),
        # Different keys may overtake each other, so the list that ends first goes whole.
        ([Front(1, 9, A), Front(2, 8, B)], (1, 9)),
        ([Front(1, 8, A), Front(2, 8, B)], (0, 9)),
        # Otherwise the earliest batch goes first, with all that precedes the next partition's.
        ([Front(1, 9, A), Front(4, 8, A | B)], (0, 5)),
        ([Front(4, 8, A), Front(1, 9, A)], (1, 4)),
        ([Front(1, 9), Front(4, 8, B)], (0, 5)),
        ([Front(1, 9, A), Front(4, 8)], (0, 5)),
        ([Front(4, 8, A), Front(4, 9, A)], (0, 5)),
        ([Front(6, 7, A), Front(1, 9, B), Front(3, 9, A)], (1, 4)),
        ([Front(1, 3, A), Front(4, 8, A)], (0, 4)),
    ],
)
def test_which_partition_goes_on_and_how_far(fronts, turn):
    assert rules.next_in_order(dict(enumerate(fronts))) == turn


def test_sorted_fronts_decide_as_a_look_at_all_fronts_does():
    chance, kept, fronts = random.Random(0), rules.Fronts(), {}
    for _ in range(3_000):
        number, first = chance.randrange(5), chance.randrange(6)
        keys = chance.choice([None, {b"a"}, {b"b"}, {b"%d" % number}])
        waiting = rules.Front(first, first + chance.randrange(4), keys)
        fronts[number] = chance.choice([None, rules.Front(first + 2), waiting, waiting])
        kept.put(number, fronts[number])
        running = {at: one for at, one in fronts.items() if one is not None}
        assert kept.next_in_order() == rules.next_in_order(running)
