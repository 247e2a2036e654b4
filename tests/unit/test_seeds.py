"""The seeds of randomized tests follow the source, and a failure says how to repeat it."""

import os
import re
import shlex
import subprocess
import sys

import pytest
from tests.seeds import ROOT, VARIABLE, choose_first_seed, drawn

pytestmark = pytest.mark.integration


def test_seeds_follow_the_source_and_nothing_else(tmp_path, monkeypatch):
    def seed_after_writing(name, text):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
        return choose_first_seed(tmp_path)

    monkeypatch.delenv(VARIABLE)
    first = seed_after_writing("src/code.py", "a")
    for name in (".git/HEAD", "tests/test_it.py", "src/__pycache__/code.pyc", "src/code.py~"):
        assert seed_after_writing(name, "b") == first
    assert seed_after_writing("src/code.py", "b") != first
    assert seed_after_writing("src/code.py", "a") == first


def test_the_release_suite_gets_the_cases_that_were_not_drawn(monkeypatch):
    def cases_of_ci(first):
        monkeypatch.setattr("tests.seeds.first_seed", lambda: first)
        cases = drawn(2, "abcde")
        assert [case.values for case in cases] == [(one,) for one in "abcde"]
        assert sorted(mark.name for case in cases for mark in case.marks) == ["slow"] * 3
        return [case.values[0] for case in cases if not case.marks]

    assert cases_of_ci(1) == cases_of_ci(1)
    assert {case for first in range(20) for case in cases_of_ci(first)} == set("abcde")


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
