"""Runs this folder's scenarios without judging their pauses: one in CI, and all before a release."""

from __future__ import annotations

import pytest
from tests.faults.kit import play
from tests.faults.partial.scenarios import BEARABLE, LINKS, LONG_ENOUGH_S, OUTAGES, TROUBLES
from tests.tiers import in_ci

pytestmark = pytest.mark.timeout(1200)

SHORT = "sick-member --short"
ONE_MEMBER = ["flapping", *(f"sick-member --trouble {one}" for one in TROUBLES)]
LINES = [
    SHORT,
    *ONE_MEMBER,
    *(f"{line} --coordinator" for line in ONE_MEMBER),
    *(f"broken-links --links {one}" for one in LINKS),
    *(f"lost-bucket --trouble {one}" for one in OUTAGES),
    *(f"poor-bucket --trouble {one}" for one in BEARABLE),
    *("upgrade-on-slow-bucket", "upgrade-on-slow-bucket --release e1953cc0"),
    *("bad-disk", "clock-jump", "jitter", "flood", "busy-machine"),
]


@pytest.mark.parametrize("line", in_ci([SHORT], LINES))
def test_only_a_broken_member_steps_aside_and_nothing_is_lost(line, tmp_path):
    assert play(line, tmp_path).is_good


@pytest.mark.slow
def test_a_release_whose_broken_member_keeps_its_log_fails(tmp_path):
    report = play(f"{SHORT} --patience {LONG_ENOUGH_S} --release e1953cc0", tmp_path, code=1)
    assert any("the others serve all logs" in one.text for one in report.violations), report
