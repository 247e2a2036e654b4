"""Runs the command of this folder without judging its times and rates."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest
from tests.processes import clean_env, running_async

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1800)]


async def test_load_spreads_and_nothing_is_lost_while_members_come_and_go(tmp_path):
    argv, output = (
        [sys.executable, "-m", "tests.faults.elastic", "--untimed"],
        tmp_path / "timeline.log",
    )
    env = clean_env(TMPDIR=str(tmp_path))
    async with running_async(argv, cwd=Path(__file__).parents[3], env=env, stdout=output) as run:
        assert await run.wait() == 0, output.read_text()
    assert "are stored once and in order" in output.read_text()
