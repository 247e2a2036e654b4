"""Looks for new bugs for a given time, which is what ``make hunt`` does.

One process runs the slow tests that have waited longest. Beside it, the randomized tests and then
the simulators run with fresh seeds. Whatever has begun when the time is up may finish.

This module is also the plugin behind ``pytest --hunt SECONDS``. It remembers in ``.cache/hunt``
when each test last passed, so a failed test is among the first in the next hunt.
"""

# ruff: noqa: T201  it is a command

from __future__ import annotations

import argparse
import hashlib
import os
import random
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from tests.seeds import ROOT, VARIABLE, first_seed

STATE = ".cache/hunt"
KINDS = ("any", "stream", "kafka", "queue")


class Hunt:
    """Orders the tests by when they last passed, and starts none after the given time."""

    def __init__(self, root, seconds):
        self._directory = root / STATE / "passed"
        self._directory.mkdir(parents=True, exist_ok=True)
        self._end_s = time.monotonic() + seconds
        self._has_begun = False

    def _file(self, test):
        return self._directory / hashlib.sha256(test.encode()).hexdigest()

    def _passed_ns(self, item):
        file = self._file(item.nodeid)
        return file.stat().st_mtime_ns if file.exists() else 0

    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, items):
        # Without this, every new clone would begin with the same tests.
        random.Random(first_seed()).shuffle(items)
        items.sort(key=self._passed_ns)

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_protocol(self):
        is_over = self._has_begun and time.monotonic() >= self._end_s
        self._has_begun = True
        return is_over or None

    def pytest_runtest_logreport(self, report):
        if report.failed:
            self._file(report.nodeid).unlink(missing_ok=True)
        elif report.when == "call" and (report.passed or hasattr(report, "wasxfail")):
            self._file(report.nodeid).touch()


def pytest_addoption(parser):
    about = "run the tests that have waited longest, for this long"
    parser.addoption("--hunt", type=float, metavar="SECONDS", help=about)


def pytest_configure(config):
    if config.option.hunt is not None:
        config.pluginmanager.register(Hunt(config.rootpath, config.option.hunt))


def failures_of(commands):
    """Run the named commands in turn, and return the names of those that failed."""
    failed = []
    for name, words in commands.items():
        with (log := ROOT / STATE / f"{name}.log").open("w") as file:
            code = subprocess.call([sys.executable, "-um", *words], stdout=file, stderr=file)
        lines = log.read_text().splitlines()
        print("\n".join([f"== {name}", *(lines if code else lines[-2:])]), flush=True)
        failed += [name] * bool(code)
    return failed


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.hunt", description=__doc__)
    parser.add_argument("minutes", type=int)
    if (seconds := 60 * parser.parse_args().minutes) <= 0:
        parser.error("hunt for at least one minute")
    seed = os.environ.setdefault(VARIABLE, str(random.randrange(1 << 32)))
    (ROOT / STATE).mkdir(parents=True, exist_ok=True)
    print(f"Hunting with {VARIABLE}={seed}. The whole output is in {STATE}.", flush=True)

    tests = ["pytest", "-q", "--timeout=600", f"--hypothesis-seed={seed}"]
    slow = {"slow": [*tests, f"--hunt={seconds}", "--tier=slow", "-m", "not alone"]}
    seeded = {"seeded": [*tests, f"--hunt={seconds // 3}", "-m", "new_seeds or hypothesis"]}
    limits = [f"--first={seed}", "--seeds=1000000", f"--seconds={seconds * 2 // 3 // len(KINDS)}"]
    for kind in KINDS:
        seeded[f"sim-{kind}"] = ["tests.kit.sim", "run", f"--kind={kind}", *limits]
    with ThreadPoolExecutor() as pool:
        failed = [name for names in pool.map(failures_of, [slow, seeded]) for name in names]
    print(f"These parts failed: {', '.join(failed)}." if failed else "The hunt found nothing.")
    return bool(failed)


if __name__ == "__main__":
    sys.exit(main())
