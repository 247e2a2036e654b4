"""Names of members, and who hears whom, every order of events: the rules hold, and each rule left out is caught.

``python -m tests.kit.model joining hearing`` shows the numbers, with ``--stories`` the counter-examples.
"""

import pytest
from tests.kit.model.cases import Mutant, World
from tests.kit.model.hearing import HEARING
from tests.kit.model.joining import JOINING

from woodpecker.streaming.core.cluster.joining import Manner, free_name, obstacle


def name(case: World | Mutant) -> str:
    return case.name


@pytest.mark.parametrize("world", JOINING.worlds + HEARING.worlds, ids=name)
def test_the_rules_hold_in_every_order_of_events(world: World) -> None:
    result = world.explore()
    assert result.is_complete, result.told()


@pytest.mark.parametrize("mutant", JOINING.mutants + HEARING.mutants, ids=name)
def test_a_rule_left_out_is_caught(mutant: Mutant) -> None:
    result = mutant.explore()
    assert result.fault is not None, f"not caught: {result.told()}"


def test_a_free_name_is_the_lowest() -> None:
    assert free_name(()) == "member-1"
    assert free_name(("member-1", "member-3", "node-2")) == "member-2"


def test_only_one_alone_and_members_do_not_mix() -> None:
    refused = {(a, b) for a in Manner for b in Manner if obstacle(a, b)}
    assert refused == {(Manner.ALONE, Manner.MEMBER), (Manner.MEMBER, Manner.ALONE)}
