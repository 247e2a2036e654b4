"""The release suite resumes where it stopped, and names a commit only once all its tests passed."""

import os
import re
import subprocess
import sys

import pytest
from tests.release import PAUSE, ROTATING, resting
from tests.release_record import (
    FAILURES,
    JOURNAL_FILE,
    MORE_RUNS,
    OUTPUT_CHARACTERS,
    RECORD,
    Journal,
    fit_to_commit,
    next_third,
)
from tests.seeds import ROOT

pytestmark = pytest.mark.integration

SUITE = """
import os, pathlib, pytest

@pytest.mark.parametrize("name", ["a", "b", pytest.param("c", marks=pytest.mark.alone)])
def test_it(name):
    with open(".cache/ran", "a") as ran:
        ran.write(name)
    print(f"{name} works in {os.getcwd()}/data")
    if os.environ["TROUBLE"] == f"{name} pauses":
        pathlib.Path(".cache/pause-release").touch()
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

    def explain(self, number, cause="not explained", fix="none", about_data="yes"):
        file = self.root / FAILURES / f"{number:02}.txt"
        lines = file.read_text().split("\n")
        lines[1:4] = f"Cause: {cause}", f"Fix: {fix}", f"About lost data: {about_data}"
        file.write_text("\n".join(lines))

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


def test_it_resumes_and_records_each_failure_with_its_cause(project):
    assert project.run(trouble="b dies") == (9, "ab")
    assert project.run(trouble="c fails") == (1, "bc")
    project.explain(1, about_data="no")
    project.explain(2, "The test was wrong.")
    assert project.run(trouble="c skips") == (1, "c")
    assert not project.record.exists()
    assert project.run() == (0, "c")
    commit, count, *remarks = project.record.read_text().splitlines()
    assert project.git("rev-parse", "HEAD") in commit
    assert "3 tests" in count
    assert remarks == [
        "Skipped at first, and passed later: test_it.py::test_it[c]",
        "",
        "Failed: test_it.py::test_it[b]",
        "  Cause: not explained",
        "  Fix: none",
        "  Later runs: 1 of 1 passed",
        f"  Output: {FAILURES}/01.txt",
        "",
        "Failed: test_it.py::test_it[c]",
        "  Cause: The test was wrong.",
        "  Fix: none",
        "  Later runs: 1 of 2 passed",
        f"  Output: {FAILURES}/02.txt",
    ]
    assert not (project.root / JOURNAL_FILE).exists()
    output = (project.root / FAILURES / "02.txt").read_text()
    assert "AssertionError" in output
    assert output.count("c works in ./data") == 1


def test_a_fix_discards_nothing_and_is_named_in_the_record(project):
    assert project.run(trouble="c fails") == (1, "abc")
    (project.root / "src/code.py").write_text("FIXED = True")
    assert project.run() == (pytest.ExitCode.USAGE_ERROR, "")
    project.commit()
    fix = project.git("rev-parse", "--short", "HEAD")
    for wrong in ({"fix": "soon"}, {"cause": " "}, {"about_data": "maybe"}):
        project.explain(1, **wrong)
        assert project.run() == (pytest.ExitCode.USAGE_ERROR, "")
    project.explain(1, "A flag was missing.", fix)
    assert project.run() == (0, "c")
    record = project.record.read_text()
    assert project.git("rev-parse", "HEAD~") in record
    assert f"Later change of the source: {fix} a change" in record
    assert f"  Cause: A flag was missing.\n  Fix: {fix} a change" in record


def test_an_unexplained_failure_about_data_needs_twenty_more_runs(project):
    assert project.run(trouble="c fails") == (1, "abc")
    assert project.run() == (1, "c")
    # Seventeen runs are noted without a process for each.
    for _ in range(MORE_RUNS - 3):
        for outcome in ("started", "passed"):
            Journal(project.root).note(test="test_it.py::test_it[c]", outcome=outcome, seconds=0)
    assert project.run() == (1, "c")
    assert not project.record.exists()
    assert project.run() == (0, "c")
    assert "not explained\n  Fix: none\n  Later runs: 20 of 20" in project.record.read_text()


def test_renaming_a_failed_test_does_not_hide_its_failure(project):
    assert project.run(trouble="c fails") == (1, "abc")
    (project.root / "test_it.py").write_text(SUITE.replace('"c"', '"d"'))
    project.commit()
    assert project.run() == (1, "d")
    project.explain(1, "The case was impossible.")
    assert project.run() == (0, "")
    assert "no longer has this name: test_it.py::test_it[c]" in project.record.read_text()


def test_parts_add_up_and_workers_leave_out_the_tests_that_run_alone(project):
    workers = "-p", "xdist.plugin", "-n", "1", "--max-worker-restart=0"
    assert project.run("test_it.py::test_it[a]") == (0, "a")
    assert project.run(*workers, trouble="b dies") == (1, "b")
    project.explain(1, "The worker was killed.")
    assert project.run(*workers) == (0, "b")
    assert not project.record.exists()
    assert project.run() == (0, "c")
    assert "Failed: test_it.py::test_it[b]" in project.record.read_text()


@pytest.mark.parametrize("workers", [(), ("-p", "xdist.plugin", "-n", "1")])
def test_a_pause_lets_the_running_test_end_and_is_no_failure(project, workers):
    assert project.run(*workers, trouble="a pauses") == (1, "a")
    assert not project.record.exists()
    (project.root / PAUSE).unlink()
    assert project.run() == (0, "bc")
    assert "Failed" not in project.record.read_text()


def test_a_long_output_keeps_its_beginning_and_its_end(tmp_path):
    kept = fit_to_commit(f"first{'x' * 2 * OUTPUT_CHARACTERS}last", tmp_path)
    assert re.fullmatch(r"firstx+\n\[\d+ characters are left out\]\nx+last", kept)
    assert len(kept) < OUTPUT_CHARACTERS + 100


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
