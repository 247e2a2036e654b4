"""Runs inside pytest in the copy: follows the planned order, and reports each test's progress."""

import json
from pathlib import Path

import mutation_probe
import pytest
from mutation_areas import STREAM_MODELS

TREE = Path.cwd()


def _tell(*event):
    with (TREE / "events").open("a") as events:
        events.write(json.dumps(event) + "\n")


def pytest_addoption(parser):
    parser.addoption("--model", action="append", default=[], help="a part of the stream models")


def _is_other_model(item, models):
    if not item.nodeid.startswith(STREAM_MODELS):
        return False
    parts = [part for part in item.module.PARTS if part.name in models]
    (case,) = item.callspec.params.values()
    return not any(case is one for part in parts for one in (*part.worlds, *part.mutants))


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config, items):
    plan = json.loads((TREE / "plan").read_text())
    if plan is None:
        items[:] = [one for one in items if not _is_other_model(one, config.getoption("--model"))]
    else:
        by_id = {item.nodeid: item for item in items}
        items[:] = [by_id[test] for test in plan if test in by_id]


def pytest_runtest_logstart(nodeid):
    mutation_probe.tests = f"{nodeid}$"
    _tell("started", nodeid, 0)


@pytest.hookimpl(wrapper=True)
def pytest_fixture_setup(fixturedef):
    before = mutation_probe.tests
    if fixturedef.scope != "function":
        is_of_file = fixturedef.scope in ("class", "module")
        mutation_probe.tests = before.partition("::")[0] if is_of_file else ""
    try:
        return (yield)
    finally:
        mutation_probe.tests = before


def pytest_runtest_logreport(report):
    _tell(report.outcome, report.nodeid, report.duration)
