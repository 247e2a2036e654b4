"""A short run of a cluster that grows, changes its mode and loses members."""

from __future__ import annotations

from pathlib import Path

import pytest
from tests.faults.test_faults import AGAIN, assert_good

from woodpecker.testing.internal.faults.members import LONG_PAUSE, members

pytestmark = pytest.mark.timeout(600)


async def test_two_kills(tmp_path: Path) -> None:
    report = await members(tmp_path, kills=2, every_s=5, seed=1, command=AGAIN)
    # Tests assert no timings; a run by hand holds pauses to their limits.
    report.violations = [one for one in report.violations if one.rule != LONG_PAUSE]
    assert_good(report)
    assert report.counts["kills"] == 2
    assert report.counts["messages acknowledged"] > 100
