"""The seeds of randomized tests. CI always uses the same ones, and ``make hunt`` tries others.

Seeds are consecutive. ``FIRST_SEED`` sets the first one, and ``python -m tests.seeds`` prints it.

A randomized test takes its parameters from ``seeds``. It must pass for every seed, so use literal
seeds to assert that some run reached a case.
"""

import os
import shlex
import sys
from collections.abc import Generator
from pathlib import Path

import pytest

ROOT = Path(__file__).parent.parent
# Servers inherit it, and they refuse unknown variables that begin with WOODPECKER_.
VARIABLE = "FIRST_SEED"
# The fast tier uses the seeds from 0 on.
FIRST_IN_CI = 1000


def first_seed() -> int:
    chosen = os.environ.get(VARIABLE) or str(FIRST_IN_CI)
    if not chosen.isdecimal():
        sys.exit(f"{VARIABLE} must be a whole number, not {chosen!r}")
    return int(chosen)


def seeds(deep: int, *, fast: int = 0, slow: int = 0) -> list[object]:
    """Parameters for a randomized test, with so many seeds in each of these tiers.

    ``FIRST_SEED`` changes all but the fast ones. A case is named after its position.
    """
    marks = [pytest.mark.deep, pytest.mark.new_seeds]
    marked = enumerate([marks] * deep + [[*marks, pytest.mark.slow]] * slow)
    chosen = (pytest.param(first_seed() + n, id=str(fast + n), marks=own) for n, own in marked)
    return [*range(fast), *chosen]


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "new_seeds: gets other seeds in each hunt")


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
