"""``bench console``: every row is there, in a run too short to say anything about cost."""

from __future__ import annotations

import pytest

from woodpecker.bench import console
from woodpecker.bench.target import open_target

pytestmark = pytest.mark.slow


async def test_each_row_is_measured_and_everything_is_ended(tmp_path) -> None:
    wanted = console.ConsolePlan(people=2, seconds=0.2)
    async with open_target(str(tmp_path)) as target:
        rows = await console.run(target, wanted, lambda _: None)
    names = ["no console", "console, 0 people look", "console, 2 people look"]
    assert [row.name for row in rows] == names
    assert all(row.figures["service_rss_mb"] > 0 for row in rows)
    assert list(tmp_path.iterdir()) == []
