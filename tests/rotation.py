"""Lets pytest run the promises or a share, and record how long the long tests take."""

from __future__ import annotations

import os
from collections import Counter

import pytest
from tests import shares
from tests.promises import PROMISED
from tests.tiers import TIERS

PARTS = pytest.StashKey[list[shares.Part]]()


def pytest_addoption(parser):
    parser.addoption("--promises", action="store_true", help="run the tests in tests/promises.py")
    parser.addoption("--share", action="store_true", help="run this commit's share, or $SHARE")
    parser.addoption(
        "--record-durations",
        action="store_true",
        help="run the long tests of the given files, and update tests/durations.txt",
    )


def pytest_configure(config):
    options = config.option
    if options.promises or options.share or options.record_durations:
        options.tier = TIERS[1:]
    if options.promises:
        config.args = [str(shares.ROOT / test) for test in PROMISED]
    elif options.share:
        try:
            parts = shares.chosen_parts(os.environ.get("SHARE", ""))
        except ValueError as error:
            raise pytest.UsageError(str(error)) from None
        config.stash[PARTS] = parts
        files = dict.fromkeys(shares.ROOT / part.name for part in parts if part.is_file)
        config.args = list(map(str, files))
    elif options.record_durations and not hasattr(config, "workerinput"):
        config.pluginmanager.register(Recorder())


def _file_of(nodeid):
    return nodeid.partition("::")[0]


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config, items):
    if config.option.promises:
        items.sort(key=lambda item: PROMISED.index(item.nodeid))
    elif config.option.share or config.option.record_durations:
        # Every run of CI has the promises anyway.
        items[:] = [item for item in items if item.nodeid not in PROMISED]
    if parts := config.stash.get(PARTS, None):
        included = shares.select(parts, [_file_of(item.nodeid) for item in items])
        items[:] = [item for item, is_in in zip(items, included, strict=True) if is_in]
        # If a long file started last, one worker would be busy after the other has finished.
        seconds = {part.name: part.seconds for part in parts}
        items.sort(key=lambda item: -seconds[_file_of(item.nodeid)])


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config, log):
    """Keeps the tests of a file with one worker, unless the file is divided anyway."""
    if PARTS not in config.stash:
        return None
    from xdist.scheduler import LoadScopeScheduling

    divided = {part.name for part in config.stash[PARTS] if part.count > 1}

    class Scheduling(LoadScopeScheduling):
        def _split_scope(self, nodeid):
            return nodeid if _file_of(nodeid) in divided else _file_of(nodeid)

    return Scheduling(config, log)


class Recorder:
    def __init__(self):
        self._seconds = Counter()

    def pytest_runtest_logreport(self, report):
        self._seconds[_file_of(report.nodeid)] += report.duration

    def pytest_sessionfinish(self, session, exitstatus):
        if exitstatus in (pytest.ExitCode.OK, pytest.ExitCode.NO_TESTS_COLLECTED):
            # A file needs its line even if it has only promises, or only mentions a marker.
            paths = (os.path.relpath(path, shares.ROOT) for path in session.config.args)
            named = {path: 0 for path in paths if path.endswith(".py")}
            shares.write_durations(named | self._seconds)
