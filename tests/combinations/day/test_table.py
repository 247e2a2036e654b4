"""The cases cover what the table asks for, and every step has a client that does it."""

import itertools

import pytest
from tests.combinations.day.clients.base import STEPS
from tests.combinations.day.covering import covering_set
from tests.combinations.day.scenario import KEYS
from tests.combinations.day.table import CASES, CHOICES, IMPOSSIBLE, STAND_INS

from woodpecker.streaming.core.channels.partitioning import partition_of


def pairs(cases):
    return {pair for case in cases for pair in itertools.combinations(sorted(case.items()), 2)}


def possible_cases(choices, impossible):
    every = (
        dict(zip(choices, names, strict=True)) for names in itertools.product(*choices.values())
    )
    return [case for case in every if not any(one.items() <= case.items() for one in impossible)]


def test_the_cases_have_every_possible_pair_and_no_other():
    assert pairs(CASES) == pairs(possible_cases(CHOICES, IMPOSSIBLE))


def test_a_pair_is_left_out_if_no_third_value_fits_it():
    choices = {"a": ["x", "y"], "b": ["x", "y"], "c": ["x", "y"]}
    impossible = [{"a": "x", "c": "x"}, {"b": "x", "c": "y"}]
    covered = pairs(covering_set(choices, impossible))
    assert covered == pairs(possible_cases(choices, impossible))
    assert (("a", "x"), ("b", "x")) not in covered


def test_impossible_pairs_name_values_of_the_table():
    for pair in IMPOSSIBLE:
        assert len(pair) == 2
        assert all(name in CHOICES[choice] for choice, name in pair.items())


@pytest.mark.parametrize("name", CHOICES["client"])
def test_a_client_has_stand_ins_for_exactly_the_steps_that_it_lacks(name):
    clients = CHOICES["client"]
    handed_over = [(other, step) for other, steps in STAND_INS[name].items() for step in steps]
    lacking = [step for step in STEPS if not hasattr(clients[name], step)]
    assert sorted(step for _, step in handed_over) == sorted(lacking)
    assert all(hasattr(clients[other], step) for other, step in handed_over)


def test_the_keys_reach_every_partition():
    for make in CHOICES["topic"].values():
        count = make().partitions
        assert {partition_of(key.encode(), count) for key in KEYS} == set(range(count))
