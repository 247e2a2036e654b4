"""Records which tests take too much CPU time for ``make test``. ``tiers.py`` moves them to ``deep``.

``make test-times`` rewrites the record. It has CPU times, because a busy machine hardly changes them.
A test function is judged by the mean of its cases, so new parameters do not outdate the record.

An outdated record only costs time: a new test stays fast unless its whole file is
postponed, and a name that is gone matches nothing.
"""

import functools
import time
from collections import defaultdict
from collections.abc import Generator
from pathlib import Path
from statistics import fmean

import pytest

RECORD = Path(__file__).with_suffix(".txt")
LIMIT_MS = 15
# This stands for all functions of a file, which the fast tier then need not import.
ALL = "*"
HEADER = (
    "# Written by `make test-times`. These tests run in the deep tier. CPU time per case, in ms.\n"
)
# Each of these options runs only some tests, and the record would then forget the others.
CHOICES = ("file_or_dir", "keyword", "markexpr", "deselect", "ignore", "ignore_glob", "lf")


def split(test: str) -> tuple[str, str]:
    """Returns the file and the function of a test's id."""
    file, _, function = test.partition("[")[0].partition("::")
    return file, function


def is_partial(config: pytest.Config) -> bool:
    """Whether this run leaves out tests of its tiers."""
    is_elsewhere = config.invocation_params.dir != config.rootpath
    return is_elsewhere or any(getattr(config.option, name, None) for name in CHOICES)


def to_text(times_ms: dict[str, float]) -> str:
    files = defaultdict(lambda: defaultdict(list))
    for test, ms in times_ms.items():
        file, function = split(test)
        files[file][function].append(ms)
    text = HEADER
    for file, functions in sorted(files.items()):
        means_ms = {function: fmean(spent_ms) for function, spent_ms in sorted(functions.items())}
        long_ms = {function: ms for function, ms in means_ms.items() if ms > LIMIT_MS}
        if long_ms == means_ms:
            long_ms = {ALL: fmean(means_ms.values())}
        if long_ms:
            text += f"{file}\n" + "".join(f"{ms:6.0f} {name}\n" for name, ms in long_ms.items())
    return text


def from_text(text: str) -> dict[str, set[str]]:
    files, functions = {}, set()
    for line in text.splitlines():
        match line.split():
            case [file]:
                functions = files.setdefault(file, set())
            case [_, function]:
                functions.add(function)
    return files


@functools.cache
def recorded() -> dict[str, set[str]]:
    """Returns the recorded functions of each file."""
    return from_text(RECORD.read_text(encoding="utf-8")) if RECORD.exists() else {}


class Recorder:
    """Measures in the workers, and writes the record in the main process."""

    def __init__(self) -> None:
        self._began_s = 0.0
        self._times_ms: dict[str, float] = {}

    def pytest_runtest_logstart(self) -> None:
        self._began_s = time.process_time()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        cpu_ms = (time.process_time() - self._began_s) * 1000
        report = yield
        report.cpu_ms = cpu_ms
        return report

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        # The teardown is left out, because a file's last test collects the garbage of them all.
        if report.when == "call":
            self._times_ms[report.nodeid] = report.cpu_ms

    def pytest_sessionfinish(self, session: pytest.Session, exitstatus: int) -> None:
        is_worker = hasattr(session.config, "workerinput")
        if exitstatus == pytest.ExitCode.OK and self._times_ms and not is_worker:
            RECORD.write_text(to_text(self._times_ms), encoding="utf-8")


def pytest_addoption(parser: pytest.Parser) -> None:
    ignore = "leave tests in the fast tier whatever their recorded times"
    parser.addoption("--ignore-times", action="store_true", help=ignore)
    record = f"run the whole fast tier, and rewrite {RECORD.name} if it passes"
    parser.addoption("--record-times", action="store_true", help=record)


def pytest_configure(config: pytest.Config) -> None:
    options = config.option
    if not options.record_times:
        return
    if is_partial(config):
        raise pytest.UsageError("--record-times needs all fast tests: run `make test-times`")
    options.tier, options.ignore_times = ["fast"], True
    config.pluginmanager.register(Recorder())
