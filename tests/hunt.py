"""Looks for new bugs for a given time, which is what ``make hunt`` does.

One process counts bytecodes, runs all tests of the areas that CI may leave out (``areas.py``), and
then the slow tests that have waited longest. Beside it, the randomized tests and then the simulators
run in rounds, each with fresh seeds. Whatever has begun when the time is up may finish.

This module is also the plugin behind ``pytest --hunt SECONDS``. It remembers in ``.cache/hunt``
when each test last passed, so a failed test is among the first in the next hunt.
"""

# ruff: noqa: T201  it is a command

import argparse
import hashlib
import itertools
import os
import random
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from tests.seeds import ROOT, VARIABLE, first_seed

STATE = ".cache/hunt"
KINDS = ("any", "stream", "kafka", "queue", "accounts")
ROUND_S = 1_200  # a longer hunt has several rounds
SHORTEST_ROUND_S = 30  # in less time, the programs of a round would hardly get to start
SEEDS_PER_ROUND = 1_000_000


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


def failures_of(seed, commands):
    """Run the named commands in turn, and return the names of those that failed."""
    failed, env = [], os.environ | {VARIABLE: str(seed)}
    for name, words in commands.items():
        with (log := ROOT / STATE / f"{name}.log").open("w") as file:
            code = subprocess.call(
                [sys.executable, "-um", *words], stdout=file, stderr=file, env=env
            )
        lines = log.read_text().splitlines()
        print("\n".join([f"== {name}", *(lines if code else lines[-2:])]), flush=True)
        failed += [name] * bool(code)
    return failed


def hunting_command(seed, seconds):
    return ["pytest", "-q", "--timeout=600", f"--hypothesis-seed={seed}", f"--hunt={seconds}"]


def seeded_rounds(seed, seconds, clock=time.monotonic):
    """Yield the first seed and the commands of each round, until the time is up."""
    end_s = clock() + seconds
    for number in itertools.count(1):
        round_s = int(min(end_s - clock(), ROUND_S))
        if round_s < SHORTEST_ROUND_S:
            return
        tests = [*hunting_command(seed, round_s // 3), "-m", "new_seeds or hypothesis"]
        commands = {f"seeded-{number}": tests}
        each_s = round_s * 2 // 3 // len(KINDS)
        limits = [f"--first={seed}", f"--seeds={SEEDS_PER_ROUND}", f"--seconds={each_s}"]
        for kind in KINDS:
            commands[f"sim-{kind}-{number}"] = ["tests.kit.sim", "run", f"--kind={kind}", *limits]
        yield seed, commands
        seed += SEEDS_PER_ROUND


def long_tests(seed, seconds, clock=time.monotonic):
    """Yield the commands that do not depend on a round's seeds. The slow tests get what time is left."""
    end_s = clock() + seconds
    yield {"counts": ["benchmarks.counts"]}
    areas = ["--tier=integration", "--tier=kill", "--only-areas", "-n2", "--dist=loadfile"]
    yield {"areas": ["pytest", "-q", "--timeout=600", *areas]}
    left_s = max(0, int(end_s - clock()))
    yield {"slow": [*hunting_command(seed, left_s), "--tier=slow", "-m", "not alone"]}


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.hunt", description=__doc__)
    parser.add_argument("minutes", type=int)
    if (seconds := 60 * parser.parse_args().minutes) <= 0:
        parser.error("hunt for at least one minute")
    seed = first_seed() if os.environ.get(VARIABLE) else random.randrange(1 << 32)
    (ROOT / STATE).mkdir(parents=True, exist_ok=True)
    print(f"Hunting with {VARIABLE}={seed}. The whole output is in {STATE}.", flush=True)

    def long_failures():
        return [name for part in long_tests(seed, seconds) for name in failures_of(seed, part)]

    failed = []
    with ThreadPoolExecutor() as pool:
        slow_failures = pool.submit(long_failures)
        for round_seed, commands in seeded_rounds(seed, seconds):
            failed += failures_of(round_seed, commands)
        failed += slow_failures.result()
    print(f"These parts failed: {', '.join(failed)}." if failed else "The hunt found nothing.")
    return bool(failed)


if __name__ == "__main__":
    sys.exit(main())
