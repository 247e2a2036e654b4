"""A hunt runs the tests that have waited longest, and stops when its time is up."""

import os
import subprocess
import sys

import pytest
from tests.hunt import ROUND_S, SEEDS_PER_ROUND, seeded_rounds
from tests.seeds import ROOT

pytestmark = pytest.mark.integration

SUITE = """
import os, pytest

@pytest.mark.parametrize("name", "abc")
def test_it(name):
    with open("ran", "a") as ran:
        ran.write(name)
    assert os.environ["FAILING"] != name
"""


def test_every_test_gets_its_turn_and_a_failed_one_comes_first(tmp_path):
    def hunt(seconds, failing=""):
        (tmp_path / "ran").unlink(missing_ok=True)
        env = {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "FAILING": failing}
        argv = [sys.executable, "-m", "pytest", "-p", "tests.hunt", f"--hunt={seconds}"]
        assert subprocess.call(argv, cwd=tmp_path, env=os.environ | env) == bool(failing)
        return (tmp_path / "ran").read_text()

    (tmp_path / "test_it.py").write_text(SUITE)
    order = [hunt(0) for _ in range(3)]
    assert sorted(order) == ["a", "b", "c"]
    assert list(hunt(600, failing=order[-1])) == order
    assert hunt(0) == order[-1]


@pytest.mark.parametrize(("takes_s", "rounds"), [(ROUND_S, 3), (ROUND_S // 4, 12)])
def test_rounds_with_new_seeds_fill_the_whole_time(takes_s, rounds):
    firsts = []
    for seed, commands in seeded_rounds(7, 3 * ROUND_S, clock=lambda: len(firsts) * takes_s):
        firsts.append(seed)
        for words in commands.values():
            assert {f"--first={seed}", f"--hypothesis-seed={seed}"} & set(words)
    assert firsts == [7 + number * SEEDS_PER_ROUND for number in range(rounds)]
