"""Gives each state of the source its own seeds, so that randomized tests keep trying new cases.

The seeds are consecutive, and begin at a number that is computed from the files in ``src``.
Rewording a commit, or changing a test, therefore changes nothing. ``FIRST_SEED`` overrides that
number, and ``python -m tests.seeds`` prints it.

A randomized test takes its parameters from ``seeds(new, fast=0)``. The ``fast`` seeds are fixed, so
``make test`` is repeatable. The ``new`` ones run in the deep tier. Such a test must pass for every
seed, so use fixed seeds to assert that some run reached a case.

Where the cases of a costly test differ only in a variant, such as the older release or the client,
CI draws some with ``drawn``, and leaves the others to the release suite.
"""

from __future__ import annotations

import functools
import os
import random
import shlex
import sys
import zlib
from collections.abc import Generator, Iterable
from pathlib import Path

import pytest

ROOT = Path(__file__).parent.parent
# Servers inherit it, and they refuse unknown variables that begin with WOODPECKER_.
VARIABLE = "FIRST_SEED"
SOURCES = {".py", ".proto", ".json", ".js", ".css", ".html"}


def choose_first_seed(root: Path) -> int:
    if chosen := os.environ.get(VARIABLE):
        if not chosen.isdecimal():
            sys.exit(f"{VARIABLE} must be a whole number, not {chosen!r}")
        return int(chosen)
    # Other files, such as bytecode and an editor's backups, differ between clones.
    files = {
        path.relative_to(root).as_posix(): path
        for path in (root / "src").rglob("*")
        if path.suffix in SOURCES
    }
    checksum = 0
    for name, path in sorted(files.items()):
        checksum = zlib.crc32(name.encode() + path.read_bytes(), checksum)
    return checksum


@functools.cache
def first_seed() -> int:
    return choose_first_seed(ROOT)


def seeds(new: int, *, fast: int = 0, slow: int = 0) -> list[object]:
    """Parameters for a randomized test: ``fast`` fixed seeds, and ``new`` seeds of this source.

    The new ones belong to the deep tier, so a change of the source does not change what ``make test`` runs.
    The release suite runs ``slow`` further ones. A case is named after its position, which is
    the same in every commit.
    """
    marks = [pytest.mark.deep, pytest.mark.new_seeds]
    marked = enumerate([marks] * new + [[*marks, pytest.mark.slow]] * slow)
    chosen = (pytest.param(first_seed() + n, id=str(fast + n), marks=own) for n, own in marked)
    return [*range(fast), *chosen]


def chance() -> random.Random:
    """Returns the same random numbers to every worker, and others after a change of the source."""
    return random.Random(first_seed())


def drawn(count: int, cases: Iterable[object]) -> list[object]:
    """Parameters for a costly test. CI runs ``count`` of them, and the release suite the others."""
    cases = list(cases)
    return in_ci(chance().sample(cases, count), cases)


def in_ci(chosen: list[object], cases: Iterable[object]) -> list[object]:
    """Parameters that leave all cases but the chosen ones to the release suite."""
    return [
        pytest.param(
            *(case if isinstance(case, tuple) else [case]),
            marks=() if case in chosen else pytest.mark.slow,
        )
        for case in cases
    ]


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "new_seeds: depends on the seeds of this source")
    # Workers inherit the variable, so they agree even if somebody edits the source during the run.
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
