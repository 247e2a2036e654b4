"""Finds a planted bug, beginning with the seed that found it last time."""

from __future__ import annotations

import pytest

from woodpecker.testing.sim.mutants import all_mutants, planted
from woodpecker.testing.sim.run import run_seed


def find_mutant(name, recorded_seed, record_property, *, tries):
    """A change of the code shifts what a seed does. The run then prints the seed to record."""
    kind = all_mutants()[name].kind
    with planted(name):
        for seed in range(recorded_seed, recorded_seed + tries):
            if not run_seed(seed, kind=kind).is_good:
                if seed != recorded_seed:
                    record_property("notice", f'record in FOUND_BY_SEED: "{name}": {seed},')
                return
    pytest.fail(f"none of {tries} seeds from {recorded_seed} on finds {name}")
