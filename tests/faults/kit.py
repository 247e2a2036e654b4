"""Runs a scenario from a test, with the command that a person would use."""

import json
import shlex
import shutil
import subprocess
import sys
from collections import Counter

import pytest
from tests.kit.history.violation import Violation
from tests.kit.rig.command import SKIPPED
from tests.kit.rig.report import Report
from tests.kit.rig.run import TIED
from tests.processes import clean_env
from tests.seeds import ROOT


def play(line, directory, *, seed=1, code=0):
    """Run a line such as "crash --kills 2", check its exit code, and return its report."""
    argv = [sys.executable, "-m", "tests.faults", *shlex.split(line), "--seed", str(seed)]
    argv += ["--untimed", "--keep", "--directory", str(directory)]
    env, log = clean_env(XDG_STATE_HOME=str(directory)), directory / "timeline.log"
    before = set(directory.glob("woodpecker-*"))
    with log.open("w") as file:
        ended = subprocess.call(TIED.command(argv), cwd=ROOT, env=env, stdout=file, stderr=file)
    if ended == SKIPPED:
        pytest.skip(log.read_text())
    assert ended == code, log.read_text()[-20_000:]
    [kept] = set(directory.glob("woodpecker-*")) - before
    report = Report(**json.loads((kept / "report.json").read_text()))
    report.counts = Counter(report.counts)
    report.violations = [Violation(**one) for one in report.violations]
    if report.is_good:
        shutil.rmtree(kept)
    return report
