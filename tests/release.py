"""Runs the release suite, which is the slow tier, so that it can resume after an interruption.

``pytest --release`` notes each outcome in a journal of the commit, and leaves out the tests that
have passed there. Once all have passed, it names the commit in ``last_release_run.txt``. After a late
fix, ``--carry-over COMMIT`` keeps the outcomes of an earlier commit, and the record says so.

After such a fix, run CI again, and the slow tests that the fix can affect. The record also names
every test that needed a second try.
"""

from __future__ import annotations

import json
import subprocess
import time
from collections import Counter
from pathlib import Path

import pytest

RECORD = "tests/last_release_run.txt"
# The clusters of ``partial`` need a core, so these tests with one process each run beside them.
FIRST = {"partial", "exhaustive", "growth", "property", "simulation", "stateful"}


class Journal:
    """The outcomes of all attempts at one commit, one line for each."""

    def __init__(self, root, commit):
        self.commit = commit
        self.path = root / ".cache/release" / f"{commit}.jsonl"
        self.path.parent.mkdir(parents=True, exist_ok=True)
        self.path.touch()

    def note(self, **entry):
        # The line break comes first, so that a line which a crash has torn stays alone.
        with self.path.open("a") as file:
            file.write("\n" + json.dumps(entry))

    def entries(self):
        lines = self.path.read_text().splitlines()
        return [json.loads(line) for line in lines if line.endswith("}")]

    def carry_over(self, earlier):
        known = self.entries()
        for entry in earlier.entries():
            if (carried := {"commit": earlier.commit} | entry) not in known:
                self.note(**carried)

    def tests(self, outcome):
        return {one["test"] for one in self.entries() if one.get("outcome") == outcome}

    def summary(self):
        minutes = sum(one["seconds"] for one in self.entries()) / 60
        passed, failed = self.tests("passed"), self.tests("failed")
        commits = Counter(
            one.get("commit", self.commit) for one in self.entries() if one["outcome"] == "passed"
        )
        is_whole = commits.keys() == {self.commit}
        how = "last passed whole" if is_whole else "was last completed, after late fixes,"
        lines = [
            f"The release suite {how} at commit {self.commit}.",
            f"It had {len(passed)} tests, and took {minutes:.0f} minutes.",
            *(f"Passed at {commit}: {count}" for commit, count in commits.items() if not is_whole),
            *(f"Passed only on a later try: {test}" for test in sorted(failed & passed)),
            *(f"Failed, and no longer has this name: {test}" for test in sorted(failed - passed)),
        ]
        return "\n".join(lines) + "\n"


class Recorder:
    """Notes the outcomes in the main process, which the workers report to."""

    def __init__(self, journal):
        self._journal = journal
        self._outcomes = {}
        self._has_failed = False
        self._noted_s = time.monotonic()

    def pytest_runtest_logreport(self, report):
        if not report.passed and not hasattr(report, "wasxfail"):
            self._outcomes[report.nodeid] = "failed"
            self._has_failed = True
        if report.when == "teardown":
            now_s, outcome = time.monotonic(), self._outcomes.pop(report.nodeid, "passed")
            self._journal.note(test=report.nodeid, outcome=outcome, seconds=now_s - self._noted_s)
            self._noted_s = now_s

    def pytest_sessionfinish(self, session, exitstatus):
        passed = self._journal.tests("passed")
        # No test is left to run if the interruption came just after the last one.
        is_over = exitstatus in (pytest.ExitCode.OK, pytest.ExitCode.NO_TESTS_COLLECTED)
        if not is_over or not passed:
            return
        if self._has_failed:
            session.exitstatus = pytest.ExitCode.TESTS_FAILED
            return
        session.exitstatus = pytest.ExitCode.OK
        (session.config.rootpath / RECORD).write_text(self._journal.summary())


JOURNAL = pytest.StashKey[Journal]()


def pytest_addoption(parser):
    parser.addoption("--release", action="store_true", help="run or resume the release suite")
    parser.addoption("--carry-over", metavar="COMMIT", help="keep its outcomes, with --release")


def _git(root: Path, *words: str) -> str:
    return subprocess.check_output(["git", "-C", root, *words], text=True).strip()


def pytest_configure(config):
    options, root = config.option, config.rootpath
    if not options.release:
        if options.carry_over:
            raise pytest.UsageError("--carry-over needs --release")
        return
    choices = ("file_or_dir", "keyword", "markexpr", "deselect", "ignore", "ignore_glob")
    if any(getattr(options, name) for name in (*choices, "collectonly")):
        raise pytest.UsageError("--release runs the whole suite: for a part, use make test-slow")
    if changed := _git(root, "status", "--porcelain", "--", ".", f":!{RECORD}"):
        raise pytest.UsageError(f"--release tests a commit, so commit these first:\n{changed}")
    options.tier = ["slow"]
    config.stash[JOURNAL] = journal = Journal(root, _git(root, "rev-parse", "HEAD"))
    if not hasattr(config, "workerinput"):
        if options.carry_over:
            earlier = Journal(root, _git(root, "rev-parse", options.carry_over))
            if earlier.commit == journal.commit or not earlier.entries():
                raise pytest.UsageError(
                    "--carry-over needs an earlier commit at which the suite ran"
                )
            journal.carry_over(earlier)
        config.pluginmanager.register(Recorder(journal))


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config, items):
    if journal := config.stash.get(JOURNAL, None):
        passed = journal.tests("passed")
        config.hook.pytest_deselected(items=[item for item in items if item.nodeid in passed])
        items[:] = [item for item in items if item.nodeid not in passed]
        items.sort(key=lambda item: item.path.parent.name not in FIRST)
