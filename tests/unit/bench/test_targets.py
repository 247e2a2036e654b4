"""The table of targets says what was missed, and each of its parts can be measured."""

import inspect
import os
import pkgutil
from importlib import import_module

import pytest

from woodpecker.bench import goals, targets
from woodpecker.bench.goals.table import HEAD, Found, Goal
from woodpecker.bench.pairs import Plan
from woodpecker.bench.target import open_target
from woodpecker.errors import InvalidRequest

SHARE = Goal("bulk", 0.9)
TIMES = Goal("alone", 1.3, "x")
RATE = Goal("read", 900, " MB/s")
PLAN = Plan(pairs=1, seconds=0.05)
# On a busy machine, a Kafka that has just started does not deliver the messages of its warm-up in time.
MARKS = {"small_requests": pytest.mark.alone}
PARTS = [pytest.param(part, marks=MARKS.get(part, ())) for part in targets.PARTS]


@pytest.mark.parametrize(
    ("found", "line"),
    [
        (Found(goal=SHARE, value=0.92, ours="9 MB/s"), "| bulk | 9 MB/s, 0.92 | | 0.90 |"),
        (Found(goal=SHARE, value=0.5), "| bulk | 0.50 | | 0.90, missed |"),
        (Found(goal=TIMES, value=1.2, limit="1 ms"), "| alone | 1.20x | 1 ms | 1.30x |"),
        (Found(goal=TIMES, value=1.4), "| alone | 1.40x | | 1.30x, missed |"),
        (Found(goal=RATE, value=1200), "| read | 1,200 MB/s | | 900 MB/s |"),
        (Found(goal=RATE, value=240), "| read | 240 MB/s | | 900 MB/s, missed |"),
        (
            Found(goal=Goal("bill", 650, "$ a month"), value=700),
            "| bill | $700 a month | | $650 a month, missed |",
        ),
        (Found(goal=Goal("p99", None, " ms"), value=4.25), "| p99 | 4.2 ms | | |"),
    ],
)
def test_a_line_fits_the_table_and_says_what_was_missed(found, line):
    assert found.line() == line


def test_every_module_of_goals_is_a_part():
    modules = {one.name for one in pkgutil.iter_modules(goals.__path__)}
    assert modules == {*targets.PARTS, "table"}


@pytest.mark.deep
@pytest.mark.parametrize("part", targets.PARTS)
def test_a_part_can_be_imported(part):
    assert inspect.iscoroutinefunction(import_module(f"{goals.__name__}.{part}").measure)


async def test_an_unknown_part_is_refused(tmp_path):
    async with open_target(str(tmp_path)) as target:
        with pytest.raises(InvalidRequest, match=r"--only 'fast': choose from .*queues"):
            await targets.run(target, PLAN, print, only=("fast",))


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.parametrize("part", PARTS)
async def test_a_part_makes_rows_of_the_table(part, tmp_path, monkeypatch):
    if part in ("jobs", "queues"):
        # These compare with Redis, whose client is in the extra `peers`.
        from tests.kafka.conftest import pip_installed

        packages = pip_installed("redis==8.2.1")["PYTHONPATH"]
        monkeypatch.syspath_prepend(packages)
        monkeypatch.setenv("PYTHONPATH", packages, prepend=os.pathsep)
    async with open_target(str(tmp_path)) as target:
        rows = await targets.run(target, PLAN, lambda _: None, only=(part,))
    measured = [row for row in rows if row.figures]
    table = [row.name for row in rows if not row.figures]
    assert measured
    # Only a backlog's growth, a count of leaks and a backup's added delay may be zero.
    may_be_zero = ("adds to the backlog", "leave behind", "added to the longest")
    zeros = [row.name for row in measured if not row.figures["value"] > 0]
    assert all(any(words in name for words in may_be_zero) for name in zeros), zeros
    assert table[:2] == list(HEAD)
    assert len(table) == 2 + len(measured)
