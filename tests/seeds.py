"""Gives every commit its own seeds, so that randomized tests keep trying new cases.

The seeds of a commit are consecutive, and begin at a number that is taken from its hash.
``FIRST_SEED`` overrides that number, and ``python -m tests.seeds`` prints it.
"""

from __future__ import annotations

import functools
import os
import shlex
import subprocess
import sys
import zlib
from collections.abc import Generator
from pathlib import Path

import pytest

ROOT = Path(__file__).parent.parent
# Servers inherit it, and they refuse unknown variables that begin with WOODPECKER_.
VARIABLE = "FIRST_SEED"


def first_seed_of(revision: str, root: Path = ROOT) -> int:
    command = ["git", "-C", str(root), "rev-parse", "--verify", f"{revision}^{{commit}}"]
    return int(subprocess.run(command, capture_output=True, check=True).stdout[:8], 16)


def choose_first_seed(root: Path) -> int:
    if chosen := os.environ.get(VARIABLE):
        if not chosen.isdecimal():
            sys.exit(f"{VARIABLE} must be a whole number, not {chosen!r}")
        return int(chosen)
    try:
        return first_seed_of("HEAD", root)
    except (OSError, subprocess.CalledProcessError):
        # Without a commit, the seeds still change with the code, and only with it.
        return zlib.crc32(b"".join(map(Path.read_bytes, sorted(root.glob("src/**/*.py")))))


@functools.cache
def first_seed() -> int:
    return choose_first_seed(ROOT)


def seeds(new: int, *, fast: int = 0) -> list[object]:
    """Parameters for a randomized test: ``fast`` fixed seeds, and ``new`` seeds of this commit.

    The new ones belong to the deep tier, so a commit does not change what ``make test`` runs.
    A case is named after its position, which is the same in every commit.
    """
    marks = [pytest.mark.deep, pytest.mark.new_seeds]
    chosen = (pytest.param(first_seed() + n, id=str(fast + n), marks=marks) for n in range(new))
    return [*range(fast), *chosen]


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "new_seeds: depends on the seeds of this commit")
    # Workers inherit the variable, so they agree even if somebody commits during the run.
    os.environ[VARIABLE] = str(first_seed())


def pytest_report_header() -> str:
    return f"seeds: {VARIABLE}={first_seed()}"


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item,
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if report.failed and item.get_closest_marker("new_seeds"):
        tier = "--tier slow " if item.get_closest_marker("slow") else ""
        command = f"{VARIABLE}={first_seed()} .venv/bin/pytest {tier}{shlex.quote(item.nodeid)}"
        report.sections.append(("To repeat this failure", command))
    return report


if __name__ == "__main__":
    sys.stdout.write(f"{first_seed()}\n")
