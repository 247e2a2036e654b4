"""Runs the release suite, which is the slow tier, in as many parts as it takes.

``pytest --release`` notes each outcome in ``release_journal.jsonl``, and leaves out the tests that
have passed. A later fix discards nothing: the record lists each commit that has changed ``src``
since the suite began. To resume on another machine, commit the journal.

Paths and ``-k`` choose a part. A run with several workers is a part too, because it leaves out the
tests that are marked ``alone``. Once a run without such a choice has passed, it replaces the journal
with ``last_release_run.txt``. A skipped test has not passed.

Unless it names paths, a run leaves the tests of benchmarks to the hunt, and takes one third of the
cases in ``ROTATING``. ``README.md`` says what that guarantees.
"""

from __future__ import annotations

import json
import re
import subprocess
import time
import zlib
from collections import Counter
from pathlib import Path

import pytest
from tests.cpu_times import CHOICES, split

RECORD, JOURNAL_FILE = "tests/last_release_run.txt", "tests/release_journal.jsonl"
# The clusters of ``partial`` need a core, so these tests with one process each run beside them.
FIRST = {"partial", "exhaustive", "growth", "property", "simulation", "stateful"}
ROTATING = ("tests/combinations/day/", "tests/faults/partial/")
BENCHMARKS = (
    "tests/costs/lasting/",
    "tests/integration/bench/",
    "tests/kafka/test_bench.py",
    "tests/unit/bench/",
)
# These use a benchmark's load to check the product's data.
NOT_BENCHMARKS = ("tests/integration/bench/test_bench_fleet.py",)


def next_third(root):
    """Only a suite that has passed moves the rotation on, so no new attempt avoids a failing case."""
    text = (root / RECORD).read_text() if (root / RECORD).exists() else ""
    last = re.search(r"ran part ([123]) of 3", text)
    return int(last[1]) % 3 + 1 if last else 1


def resting(tests, third):
    """Return the rotating cases that this third leaves out. Each function keeps at least one."""
    functions = {}
    for test in tests:
        if test.startswith(ROTATING):
            functions.setdefault(split(test), []).append(test)
    left_out = set()
    for cases in functions.values():
        # A case's third depends only on its name, so added cases make no other one wait longer.
        due = [case for case in cases if zlib.crc32(case.encode()) % 3 + 1 == third]
        left_out |= set(cases) - set(due or cases[:1])
    return left_out


def left_to_the_hunt(items, third):
    # The hunt runs no test that needs the machine to itself.
    tests = [item.nodeid for item in items if not item.get_closest_marker("alone")]
    benchmarks = {test for test in tests if test.startswith(BENCHMARKS)}
    return resting(tests, third) | {one for one in benchmarks if not one.startswith(NOT_BENCHMARKS)}


class Journal:
    """The commit at which the suite began, and a line for each start and end of a test."""

    def __init__(self, root):
        self.root = root
        self.path = root / JOURNAL_FILE

    def begin(self):
        if not self.path.exists():
            self.path.write_text(json.dumps(_git(self.root, "rev-parse", "HEAD")))

    def note(self, **entry):
        # The line break comes first, so that a line which a crash has torn stays alone.
        with self.path.open("a") as file:
            file.write("\n" + json.dumps(entry))

    def entries(self):
        lines = self.path.read_text().splitlines()
        return [json.loads(line) for line in lines if line.endswith("}")]

    def tests(self, *outcomes):
        return {one["test"] for one in self.entries() if one["outcome"] in outcomes}

    def passed(self):
        return self.tests("passed", "xfailed")

    def unfinished(self):
        """Return the tests with an attempt that has no outcome, because pytest ended during it."""
        open_attempts = Counter()
        for one in self.entries():
            open_attempts[one["test"]] += 1 if one["outcome"] == "started" else -1
        return set(+open_attempts)

    def summary(self):
        minutes = sum(one["seconds"] for one in self.entries()) / 60
        passed, failed, skipped = self.passed(), self.tests("failed"), self.tests("skipped")
        remarks = {
            "Passed only on a later try": failed & passed,
            "Skipped at first, and passed later": skipped & passed,
            "Crashed or was interrupted at first": self.unfinished(),
            "Failed as expected": self.tests("xfailed"),
            "Did not pass, and no longer has this name": (failed | skipped) - passed,
        }
        commit = json.loads(self.path.read_text().partition("\n")[0])
        fixes = _git(self.root, "log", "--reverse", "--format=%h %s", f"{commit}..", "--", "src")
        lines = [
            f"The release suite last passed in a run that began at commit {commit}.",
            (
                f"It had {len(passed)} tests, and took {minutes:.0f} minutes. "
                f"It ran part {next_third(self.root)} of 3 of the rotating cases."
            ),
            *(f"Later fix: {fix}" for fix in fixes.splitlines()),
            *(f"{remark}: {test}" for remark, tests in remarks.items() for test in sorted(tests)),
        ]
        return "\n".join(lines) + "\n"


class Recorder:
    """Notes the outcomes in the main process, which the workers report to."""

    def __init__(self, journal, *, is_part):
        self._journal, self._is_part = journal, is_part
        self._outcomes = {}
        self._has_failed = False
        self._noted_s = time.monotonic()

    def pytest_collectreport(self, report):
        self._has_failed |= not report.passed

    def pytest_runtest_logstart(self, nodeid):
        self._journal.note(test=nodeid, outcome="started", seconds=0)

    def pytest_runtest_logreport(self, report):
        if hasattr(report, "wasxfail"):
            self._outcomes[report.nodeid] = "xfailed"
        elif not report.passed:
            self._outcomes[report.nodeid] = report.outcome
            self._has_failed = True
        # A test whose worker has crashed gets one report, which belongs to no phase.
        if report.when not in ("setup", "call"):
            now_s, outcome = time.monotonic(), self._outcomes.pop(report.nodeid, "passed")
            seconds, self._noted_s = round(now_s - self._noted_s, 2), now_s
            self._journal.note(test=report.nodeid, outcome=outcome, seconds=seconds)

    def pytest_sessionfinish(self, session, exitstatus):
        # No test is left to run if earlier parts have covered them all.
        is_over = exitstatus in (pytest.ExitCode.OK, pytest.ExitCode.NO_TESTS_COLLECTED)
        if is_over and self._has_failed:
            session.exitstatus = pytest.ExitCode.TESTS_FAILED
        elif is_over and self._journal.passed():
            session.exitstatus = pytest.ExitCode.OK
            if not self._is_part:
                (session.config.rootpath / RECORD).write_text(self._journal.summary())
                self._journal.path.unlink()


JOURNAL = pytest.StashKey[Journal]()


def pytest_addoption(parser):
    parser.addoption("--release", action="store_true", help="run or resume the release suite")


def _git(root: Path, *words: str) -> str:
    return subprocess.check_output(["git", "-C", root, *words], text=True).strip()


def pytest_configure(config):
    config.addinivalue_line("markers", "alone: the release suite runs no other test beside it")
    options, root = config.option, config.rootpath
    if not options.release:
        return
    if options.collectonly or options.setuponly or options.setupplan:
        raise pytest.UsageError("--release runs tests: to list them, use --tier slow")
    if changed := _git(root, "status", "-s", "--", ".", f":!{RECORD}", f":!{JOURNAL_FILE}"):
        raise pytest.UsageError(f"--release tests a commit, so commit these first:\n{changed}")
    options.tier = ["slow"]
    config.stash[JOURNAL] = journal = Journal(root)
    if not hasattr(config, "workerinput"):
        journal.begin()
        is_part = any(getattr(options, name, None) for name in (*CHOICES, "numprocesses"))
        is_part |= config.invocation_params.dir != root
        config.pluginmanager.register(Recorder(journal, is_part=is_part))


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config, items):
    if journal := config.stash.get(JOURNAL, None):
        not_due, has_company = journal.passed(), hasattr(config, "workerinput")
        if not config.option.file_or_dir:
            not_due |= left_to_the_hunt(items, next_third(config.rootpath))

        def is_left_out(item):
            return item.nodeid in not_due or (has_company and item.get_closest_marker("alone"))

        config.hook.pytest_deselected(items=list(filter(is_left_out, items)))
        items[:] = [item for item in items if not is_left_out(item)]
        items.sort(key=lambda item: item.path.parent.name not in FIRST)
