"""The seeds of randomized tests follow the commit, and a failure says how to repeat it."""

import os
import re
import shlex
import subprocess
import sys

import pytest
from tests.seeds import ROOT, VARIABLE, choose_first_seed

pytestmark = pytest.mark.integration


def test_seeds_follow_the_commit_or_else_the_code(tmp_path, monkeypatch):
    def git(*words):
        author = ["-c", "user.name=a", "-c", "user.email=a@example.com"]
        return subprocess.check_output(["git", *author, *words], cwd=tmp_path, text=True)

    monkeypatch.delenv(VARIABLE)
    monkeypatch.setenv("GIT_CEILING_DIRECTORIES", str(tmp_path.parent))
    (tmp_path / "src").mkdir()
    found = []
    for code in ("a", "a", "b"):
        (tmp_path / "src/code.py").write_text(code)
        found.append(choose_first_seed(tmp_path))
    assert found[0] == found[1] != found[2]
    git("init", "-q")
    for message in ("one", "two"):
        git("commit", "--allow-empty", "-m", message)
        assert choose_first_seed(tmp_path) == int(git("rev-parse", "HEAD")[:8], 16)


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
