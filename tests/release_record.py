"""What the release suite remembers: a journal of its attempts, and a file for each failure.

A failure's file begins with four lines, of which whoever looks into it fills in the last three.
The record of a suite that has passed repeats them.
"""

import json
import re
import shutil
import subprocess
import sys
import tempfile
from collections import Counter
from pathlib import Path
from typing import NamedTuple

import pytest

RECORD, JOURNAL_FILE = "tests/last_release_run.txt", "tests/release_journal.jsonl"
FAILURES = "tests/release_failures"
PASSED = ("passed", "xfailed")
NOT_EXPLAINED, NO_FIX = "not explained", "none"
MORE_RUNS = 20
HEADER = re.compile(r"Test: .+\nCause: (.*\S.*)\nFix: (.*\S.*)\nAbout lost data: (yes|no)\n")
# The files are committed, so a longer output loses its middle.
OUTPUT_CHARACTERS = 200_000


def git(root: Path, *words: str) -> str:
    return subprocess.check_output(["git", "-C", root, *words], text=True).strip()


def next_third(root):
    """Only a suite that has passed moves the rotation on, so no new attempt avoids a failing case."""
    text = (root / RECORD).read_text() if (root / RECORD).exists() else ""
    last = re.search(r"ran part ([123]) of 3", text)
    return int(last[1]) % 3 + 1 if last else 1


def fit_to_commit(output, root):
    """Shortens an output, and removes the paths of the machine from it."""
    places = {root: ".", sys.base_prefix + "/lib": "$PYTHON_LIB", tempfile.gettempdir(): "$TMPDIR"}
    for place, name in (places | {Path.home(): "~"}).items():
        output = output.replace(f"{place}/", f"{name}/")
    if (excess := len(output) - OUTPUT_CHARACTERS) <= 0:
        return output
    half = OUTPUT_CHARACTERS // 2
    return f"{output[:half]}\n[{excess} characters are left out]\n{output[-half:]}"


class Failure(NamedTuple):
    test: str
    file: str
    cause: str
    fixes: list[str]
    is_about_data: bool
    later_outcomes: list[str]

    @property
    def runs_due(self):
        is_doubtful = self.is_about_data and self.cause.lower().startswith(NOT_EXPLAINED)
        return max(0, MORE_RUNS - len(self.later_outcomes)) if is_doubtful else 0

    def lines(self):
        passes = sum(outcome in PASSED for outcome in self.later_outcomes)
        yield f"\nFailed: {self.test}\n  Cause: {self.cause}"
        yield from (f"  Fix: {fix}" for fix in self.fixes or [NO_FIX])
        yield f"  Later runs: {passes} of {len(self.later_outcomes)} passed"
        yield f"  Output: {self.file}"


class Journal:
    """The commit at which the suite began, and a line for each start and end of a test."""

    def __init__(self, root):
        self.root = root
        self.path = root / JOURNAL_FILE

    def begin_or_resume(self):
        if not self.path.exists():
            # Those files belong to the last record, and stay in the history with it.
            shutil.rmtree(self.root / FAILURES, ignore_errors=True)
            self.path.write_text(json.dumps(git(self.root, "rev-parse", "HEAD")))
        for test in self._unfinished():
            self.note_failure(test, "Pytest crashed or was interrupted during this test.", 0)

    def note(self, **entry):
        # The line break comes first, so that a line which a crash has torn stays alone.
        with self.path.open("a") as file:
            file.write("\n" + json.dumps(entry))

    def note_failure(self, test, output, seconds):
        number = 1 + sum(one["outcome"] == "failed" for one in self._entries())
        file = f"{FAILURES}/{number:02}.txt"
        (self.root / FAILURES).mkdir(exist_ok=True)
        (self.root / file).write_text(
            f"Test: {test}\nCause: {NOT_EXPLAINED}\nFix: {NO_FIX}\nAbout lost data: yes\n\n"
            f"The test ran at commit {git(self.root, 'rev-parse', '--short', 'HEAD')}.\n\n"
            f"{fit_to_commit(output, self.root)}\n",
            errors="backslashreplace",
        )
        self.note(test=test, outcome="failed", seconds=seconds, file=file)

    def _entries(self):
        lines = self.path.read_text().splitlines()
        return [json.loads(line) for line in lines if line.endswith("}")]

    def _ends(self):
        return [one for one in self._entries() if one["outcome"] != "started"]

    def _tests(self, *outcomes):
        return {one["test"] for one in self._ends() if one["outcome"] in outcomes}

    def _unfinished(self):
        open_attempts = Counter()
        for one in self._entries():
            open_attempts[one["test"]] += 1 if one["outcome"] == "started" else -1
        return sorted(+open_attempts)

    def _explanation(self, file):
        path = self.root / file
        if not (header := path.exists() and HEADER.match(path.read_text())):
            raise pytest.UsageError(
                f"{file} must begin with the lines 'Test:', 'Cause:', 'Fix:', "
                "and 'About lost data:' with yes or no."
            )
        commits = [] if header[2] == NO_FIX else header[2].replace(",", " ").split()
        try:
            fixes = [git(self.root, "log", "-1", "--format=%h %s", one, "--") for one in commits]
        except subprocess.CalledProcessError:
            raise pytest.UsageError(f"'Fix:' in {file} takes commits, or '{NO_FIX}'.") from None
        return header[1], fixes, header[3] == "yes"

    def failures(self):
        ends = self._ends()
        for index, one in enumerate(ends):
            if one["outcome"] == "failed":
                later = [end["outcome"] for end in ends[index + 1 :] if end["test"] == one["test"]]
                yield Failure(one["test"], one["file"], *self._explanation(one["file"]), later)

    def passed(self):
        last = {one["test"]: one["outcome"] for one in self._ends()}
        return {test for test, outcome in last.items() if outcome in PASSED}

    def doubtful(self):
        """Returns the failures whose tests must run again, even if they have passed since."""
        return [failure for failure in self.failures() if failure.runs_due]

    def summary(self):
        minutes = sum(one["seconds"] for one in self._ends()) / 60
        passed, skipped = self.passed(), self._tests("skipped")
        remarks = {
            "Skipped at first, and passed later": skipped & passed,
            "Failed as expected": self._tests("xfailed"),
            "Did not pass, and no longer has this name": self._tests("failed", "skipped") - passed,
        }
        commit = json.loads(self.path.read_text().partition("\n")[0])
        fixes = git(self.root, "log", "--reverse", "--format=%h %s", f"{commit}..", "--", "src")
        lines = [
            f"The release suite last passed in a run that began at commit {commit}.",
            (
                f"It had {len(passed)} tests, and took {minutes:.0f} minutes. "
                f"It ran part {next_third(self.root)} of 3 of the rotating cases."
            ),
            *(f"Later change of the source: {fix}" for fix in fixes.splitlines()),
            *(f"{remark}: {test}" for remark, tests in remarks.items() for test in sorted(tests)),
            *(line for failure in self.failures() for line in failure.lines()),
        ]
        return "\n".join(lines) + "\n"
