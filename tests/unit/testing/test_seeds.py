"""The seeds of randomized tests are constant, and a failure says how to repeat it."""

import os
import re
import shlex
import subprocess
import sys

import pytest
from tests.seeds import ROOT, VARIABLE, seeds

pytestmark = pytest.mark.integration


def test_only_the_variable_changes_the_seeds(monkeypatch):
    monkeypatch.setenv(VARIABLE, "7")
    assert [case.values for case in seeds(2)] == [(7,), (8,)]
    monkeypatch.delenv(VARIABLE)
    assert [case.values for case in seeds(2)] == [(1000,), (1001,)]


def test_a_failure_prints_the_command_that_repeats_it(tmp_path):
    def run(*words, **variables):
        env = os.environ | {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
        command = [sys.executable, "-m", "pytest", "-p", "tests.seeds", *words]
        return subprocess.run(
            command, cwd=tmp_path, env=env | variables, capture_output=True, text=True, check=False
        ).stdout

    (tmp_path / "test_it.py").write_text(
        "import pytest\nfrom tests.seeds import seeds\n"
        "@pytest.mark.parametrize('seed', seeds(3, fast=1))\n"
        "def test_it(seed): assert seed != 501\n"
    )
    output = run(**{VARIABLE: "500"})
    assert "1 failed, 3 passed" in output
    seed, words = re.search(rf"^{VARIABLE}=(\d+) \S+/pytest (.*)", output, re.MULTILINE).groups()
    assert "assert 501 != 501" in run(*shlex.split(words), **{VARIABLE: seed})
