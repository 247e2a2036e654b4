"""Sorts the tests into tiers by what they cost. ``pytest --tier NAME`` runs one tier.

CI runs every tier but the slow one, which is the release suite.

A test's folder sets its tier. A marker moves it to a later one, never to an earlier one, so a run
imports only the folders of its tier, and those files of earlier tiers that name its marker.

The fast tests that ``cpu_times.txt`` lists, and those of the architecture, are postponed to the deep
tier. A run of the fast tier still includes them if it names paths, or has ``--ignore-times``.
"""

import functools
import os
import subprocess
from collections.abc import Generator, Iterable
from contextlib import suppress
from importlib import import_module
from pathlib import Path

import pytest
from tests import cpu_times

ROOT = Path(__file__).parent

# The tiers in order, each with the command that runs it.
COMMANDS = {
    "fast": "make test",
    "integration": "make test-integration",
    "deep": "make test-deep",
    "kill": "make kill-short",
    "slow": "make test-slow",
}
TIERS = list(COMMANDS)

# Every other folder belongs to the fast tier.
FOLDERS = {
    "compatibility/portable": "integration",
    "compatibility/stores": "integration",
    "conformance/uvloop": "integration",
    "integration": "integration",
    "kafka": "integration",
    "models": "deep",
    "simulation": "deep",
    "faults": "kill",
}

# These tests read all the source, and ``make check`` runs them too.
POSTPONED_FOLDER = "tests/architecture/"
SMOKE_FILE = "tests/test_smoke.py"

# These folders run whole clusters under load, and come first, in this order. See ``scheduling.py``.
HEAVIEST = ["faults", "combinations", "kafka"]


def is_full_size() -> bool:
    return os.environ.get("FULL_SIZE") == "1"


def size[T](short: T, *, full: T) -> T:
    """Chooses between a test's short form, which both suites run, and the one that takes much longer."""
    return full if is_full_size() else short


def in_ci(chosen: list[object], cases: Iterable[object]) -> list[object]:
    """Parameters for a costly test, of which all but the chosen cases are slow."""
    return [
        pytest.param(
            *(case if isinstance(case, tuple) else [case]),
            marks=() if case in chosen else pytest.mark.slow,
        )
        for case in cases
    ]


def first_in_ci(count: int, cases: Iterable[object]) -> list[object]:
    """Parameters for a costly test, of which all but the first cases are slow."""
    cases = list(cases)
    return in_ci(cases[:count], cases)


@functools.cache
def tier_of_path(path: Path) -> str:
    found = (tier for folder, tier in FOLDERS.items() if path.is_relative_to(ROOT / folder))
    return next(found, "fast")


@functools.cache
def tiers_in(file: Path) -> set[str]:
    """Returns the tiers that a file's tests can belong to, without importing it."""
    text = file.read_text(encoding="utf-8").replace("seeds(", "mark.deep")
    for sign in ("in_ci(", ", slow="):
        text = text.replace(sign, "mark.slow")
    tiers = {tier_of_path(file), *(tier for tier in TIERS if f"mark.{tier}" in text)}
    name = file.relative_to(ROOT.parent).as_posix() if file.is_relative_to(ROOT) else ""
    if name.startswith(POSTPONED_FOLDER) or name in cpu_times.recorded():
        tiers.add("deep")
    return tiers


def tier_of(item: pytest.Item) -> str:
    marked = (marker.name for marker in item.iter_markers() if marker.name in TIERS)
    return max([tier_of_path(item.path), *marked], key=TIERS.index)


def is_postponed(item: pytest.Item) -> bool:
    if tier_of(item) != "fast" or item.get_closest_marker("smoke"):
        return False
    file, function = cpu_times.split(item.nodeid)
    return is_wholly_postponed(file) or function in cpu_times.recorded().get(file, ())


def is_wholly_postponed(file: str) -> bool:
    is_long = cpu_times.ALL in cpu_times.recorded().get(file, ())
    return file.startswith(POSTPONED_FOLDER) or (is_long and file != SMOKE_FILE)


def is_imported(path: Path, chosen: list[str]) -> bool:
    if TIERS.index(tier_of_path(path)) > max(map(TIERS.index, chosen)):
        return False
    return not (path.match("test_*.py") and tiers_in(path).isdisjoint(chosen))


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--tier",
        action="append",
        choices=TIERS,
        help="run only this tier; repeatable (default: every tier but slow)",
    )


def _chosen(config: pytest.Config) -> list[str]:
    return config.getoption("--tier") or TIERS[:-1]


def _wants_all(config: pytest.Config) -> bool:
    return bool(config.getoption("file_or_dir") or config.getoption("--ignore-times"))


def _is_needed(path: Path, config: pytest.Config) -> bool:
    """Compiling a file of tests takes longer than running the short ones in it."""
    chosen = _chosen(config)
    if chosen == ["fast"] and not _wants_all(config) and path.is_relative_to(ROOT):
        name = path.relative_to(ROOT.parent).as_posix()
        return is_imported(path, chosen) and not is_wholly_postponed(name)
    return is_imported(path, chosen)


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    return None if _is_needed(collection_path, config) else True


@pytest.hookimpl(tryfirst=True)
def pytest_collection(session: pytest.Session) -> None:
    """Lets each worker import another part of the fast tier first, and so compile only that part.

    In a fresh clone, all workers would otherwise compile every file, which takes half a minute.
    """
    config, worker = session.config, getattr(session.config, "workerinput", None)
    if worker is None or _chosen(config) != ["fast"] or config.getoption("file_or_dir"):
        return
    # The other folders are small, and some must load their ``conftest.py`` before their helpers.
    files = sorted(file for file in (ROOT / "unit").rglob("test_*.py") if _is_needed(file, config))
    for file in files[int(worker["workerid"].removeprefix("gw")) :: worker["workercount"]]:
        # The collection meets the same error, and reports it.
        with suppress(Exception, pytest.skip.Exception):
            import_module(".".join(file.relative_to(ROOT.parent).with_suffix("").parts))


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    chosen, selected, others = _chosen(config), [], []
    wants_all = _wants_all(config)
    for item in items:
        tier = tier_of(item)
        if is_postponed(item) and not (wants_all and "fast" in chosen):
            tier = "deep"
        # If a marker comes from another file, its own tier will not find the test, so it runs here.
        runs = tier in chosen or tier not in tiers_in(item.path)
        (selected if runs else others).append(item)
    config.hook.pytest_deselected(items=others)
    items[:] = selected
    ranks = {folder: rank for rank, folder in enumerate(HEAVIEST)}
    items.sort(key=lambda item: ranks.get(item.path.relative_to(ROOT).parts[0], len(ranks)))


def _refuse_process(*_: object, **__: object) -> None:
    pytest.fail("a test of the fast tier must not start a process: mark it as `integration`")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    """Keeps the fast tier fast, and independent of the programs that are installed."""
    with pytest.MonkeyPatch.context() as patch:
        if tier_of(item) == "fast" and not item.get_closest_marker("smoke"):
            patch.setattr(subprocess.Popen, "_execute_child", _refuse_process)
            patch.setattr(os, "fork", _refuse_process)
        return (yield)


def pytest_terminal_summary(
    terminalreporter: pytest.TerminalReporter, config: pytest.Config
) -> None:
    others = [COMMANDS[tier] for tier in TIERS if tier not in _chosen(config)]
    if others and config.getoption("--tier"):
        terminalreporter.line(f"Other tiers: {', '.join(others)}. All of them: make test-all.")
