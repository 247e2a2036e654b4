"""Bugs planted in rules and drivers: the simulator must find them.

``python -m tests.simulation --mutants`` shows which of them the seeds of CI catch.
"""

import pytest
from tests.kit.model.manifest.cases import MUTANTS as OF_MANIFESTS
from tests.kit.model.object.cases import MUTANTS as OF_OBJECTS
from tests.kit.model.quorum.cases import MUTANTS as OF_QUORUMS
from tests.kit.sim.mutants import all_mutants
from tests.simulation.mutant_kit import (
    BY_MODEL_ONLY,
    DRAWS,
    NEEDS,
    OUT_OF_REACH,
    THEMES,
    find_mutant,
    likeliest_first,
)

SEARCHED, TRIES = 1_000, 200


@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.parametrize("name", [name for name in all_mutants() if name not in OUT_OF_REACH])
def test_a_seed_fails_with_a_planted_bug_and_passes_without(name: str) -> None:
    """The search begins at the same seed in every commit, so only a change of code can fail it."""
    assert find_mutant(name, likeliest_first(name, range(SEARCHED))[:TRIES])


def test_the_tables_of_mutants_name_what_exists() -> None:
    assert {*OUT_OF_REACH, *NEEDS, *" ".join(THEMES.values()).split()} <= all_mutants().keys()
    plans = (draw(seed) for seed in range(60) for draw in DRAWS.values())
    assert THEMES.keys() <= {one.theme for one in plans}
    models = {mutant.name for mutant in (*OF_OBJECTS, *OF_QUORUMS, *OF_MANIFESTS)}
    assert set(BY_MODEL_ONLY.values()) <= models


@pytest.mark.parametrize("name", all_mutants())
def test_what_a_mutant_replaces_still_exists(name: str) -> None:
    """Not every mutant is run here, so a rename could disarm one unnoticed."""
    patches = all_mutants()[name].patches()
    assert patches
    for place, attribute, _ in patches:
        assert attribute in place if isinstance(place, dict) else hasattr(place, attribute)
