"""A hunt runs the tests that have waited longest, and stops when its time is up."""

import os
import subprocess
import sys

import pytest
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
