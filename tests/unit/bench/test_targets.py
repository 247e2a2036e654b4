"""The targets: what is said of each, and that all of them can be measured."""

from __future__ import annotations

import pytest

from woodpecker.bench import targets
from woodpecker.bench.pairs import Plan
from woodpecker.bench.target import open_target
from woodpecker.bench.targets import Found, Goal

SHARE = Goal("`append`", "`file`", 0.9)
TIMES = Goal("", "alone", 1.3, "x")


@pytest.mark.parametrize(
    ("found", "line"),
    [
        (
            Found(goal=SHARE, value=0.92, ours="9 MB/s"),
            "| `append` | `file` | 9 MB/s, 0.92 | | 0.90 |",
        ),
        (Found(goal=SHARE, value=0.5), "| `append` | `file` | 0.50 | | 0.90, missed |"),
        (Found(goal=TIMES, value=1.2, limit="1 ms"), "| | alone | 1.2x | 1 ms | 1.3x |"),
        (Found(goal=TIMES, value=1.4), "| | alone | 1.4x | | 1.3x, missed |"),
    ],
)
def test_a_line_fits_the_table_and_says_what_was_missed(found, line):
    assert found.line() == line


@pytest.mark.integration
@pytest.mark.parametrize(
    ("parts", "count"),
    [((targets._file,), 4), pytest.param(targets.PARTS, 10, marks=pytest.mark.slow)],
)
async def test_what_is_measured_makes_the_rows_of_the_manual(parts, count, tmp_path, monkeypatch):
    monkeypatch.setattr("woodpecker.bench.lone_entries.LOGS", 3)
    monkeypatch.setattr(targets, "PARTS", parts)
    async with open_target(str(tmp_path)) as target:
        rows = await targets.run(target, Plan(pairs=1, seconds=0.05), lambda _: None)
    table = [row.name for row in rows if row.name.startswith("|")]
    assert table[:2] == list(targets.HEAD)
    assert len(table) == 2 + count
    assert all(row.figures["value"] > 0 for row in rows[:count])
