"""The release suite resumes where it stopped, and names a commit only once all its tests passed."""

import os
import re
import subprocess
import sys

import pytest
from tests.release import JOURNAL_FILE, RECORD, ROTATING, next_third, resting
from tests.seeds import ROOT

pytestmark = pytest.mark.integration

SUITE = """
import os, pathlib, pytest

@pytest.mark.parametrize("name", ["a", "b", pytest.param("c", marks=pytest.mark.alone)])
def test_it(name):
    with open(".cache/ran", "a") as ran:
        ran.write(name)
    if os.environ["TROUBLE"] == f"{name} dies":
        os._exit(9)
    if os.environ["TROUBLE"] == f"{name} skips":
        pytest.skip()
    assert os.environ["TROUBLE"] != f"{name} fails"
"""


class Project:
    def __init__(self, root):
        self.root, self.record = root, root / RECORD
        self.record.parent.mkdir()
        for name in ("src", ".cache"):
            (root / name).mkdir()
        (root / "src/code.py").touch()
        (root / "test_it.py").write_text(SUITE)
        (root / ".gitignore").write_text(".cache\n.pytest_cache\n__pycache__\n")
        self.git("init", "-q")
        self.commit()

    def git(self, *words):
        author = ["-c", "user.name=a", "-c", "user.email=a@example.com"]
        return subprocess.check_output(["git", *author, *words], cwd=self.root, text=True).strip()

    def commit(self):
        self.git("add", ".")
        self.git("commit", "--allow-empty", "-m", "a change")

    def run(self, *words, trouble=""):
        """Returns the exit code, and the names of the tests that ran."""
        ran = self.root / ".cache/ran"
        ran.unlink(missing_ok=True)
        env = {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "TROUBLE": trouble}
        argv = [sys.executable, "-m", "pytest", "-p", "tests.release", "--release", *words]
        done = subprocess.run(argv, cwd=self.root, env=os.environ | env, check=False)
        return done.returncode, ran.read_text() if ran.exists() else ""


@pytest.fixture
def project(tmp_path):
    return Project(tmp_path)


def test_it_resumes_and_names_the_tests_that_needed_another_try(project):
    assert project.run(trouble="b dies") == (9, "ab")
    assert project.run(trouble="c fails") == (1, "bc")
    assert project.run(trouble="c skips") == (1, "c")
    assert not project.record.exists()
    assert project.run() == (0, "c")
    commit, count, *remarks = project.record.read_text().splitlines()
    assert project.git("rev-parse", "HEAD") in commit
    assert "3 tests" in count
    assert remarks == [
        "Passed only on a later try: test_it.py::test_it[c]",
        "Skipped at first, and passed later: test_it.py::test_it[c]",
        "Crashed or was interrupted at first: test_it.py::test_it[b]",
    ]
    assert not (project.root / JOURNAL_FILE).exists()


def test_a_fix_discards_nothing_and_is_named_in_the_record(project):
    assert project.run(trouble="c fails") == (1, "abc")
    (project.root / "src/code.py").write_text("FIXED = True")
    assert project.run() == (pytest.ExitCode.USAGE_ERROR, "")
    project.commit()
    assert project.run() == (0, "c")
    record = project.record.read_text()
    assert project.git("rev-parse", "HEAD~") in record
    assert f"Later fix: {project.git('rev-parse', '--short', 'HEAD')} a change" in record


def test_renaming_a_failed_test_does_not_hide_its_failure(project):
    assert project.run(trouble="c fails") == (1, "abc")
    (project.root / "test_it.py").write_text(SUITE.replace('"c"', '"d"'))
    project.commit()
    assert project.run() == (0, "d")
    assert "no longer has this name: test_it.py::test_it[c]" in project.record.read_text()


def test_parts_add_up_and_workers_leave_out_the_tests_that_run_alone(project):
    workers = "-p", "xdist.plugin", "-n", "1", "--max-worker-restart=0"
    assert project.run("test_it.py::test_it[a]") == (0, "a")
    assert project.run(*workers, trouble="b dies") == (1, "b")
    assert project.run(*workers) == (0, "b")
    assert not project.record.exists()
    assert project.run() == (0, "c")
    assert "later try: test_it.py::test_it[b]" in project.record.read_text()


def test_three_passed_suites_run_every_rotating_case_and_no_benchmark(project):
    def add(folder, names):
        (project.root / folder).mkdir(parents=True)
        file = project.root / folder / f"test_{names}.py"
        file.write_text(re.sub(r'"name", \[.*\]', f'"name", "{names}"', SUITE))

    add("tests/faults/partial", "defghijkl")
    add("tests/unit/bench", "z")
    project.commit()
    code, failed = project.run(trouble="a fails")
    assert code == 1
    # Not even a new journal moves the rotation on after a failure.
    (project.root / JOURNAL_FILE).unlink()
    runs = [project.run() for _ in range(3)]
    assert runs[0] == (0, failed)
    assert sorted("".join(ran for _, ran in runs)) == sorted("abc" * 3 + "defghijkl")
    assert next_third(project.root) == 1
    assert project.run("tests/unit/bench") == (0, "z")


@pytest.mark.parametrize("count", [1, 2, 3, 40])
def test_each_rotating_function_keeps_a_case_in_every_run(count):
    cases = [f"{ROTATING[0]}test_it.py::test_it[{number}]" for number in range(count)]
    left_out = [resting([*cases, "tests/test_other.py::test_it"], third) for third in (1, 2, 3)]
    assert all(some < set(cases) for some in left_out)
    assert not set.intersection(*left_out)
