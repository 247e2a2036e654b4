"""Runs this folder's scenarios without judging their pauses: one in CI, and all before a release."""

import pytest
from tests.faults.kit import play
from tests.faults.partial.scenarios import BEARABLE, LINKS, OUTAGES, TROUBLES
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
    "upgrade-on-slow-bucket",
    *("bad-disk", "clock-jump", "jitter", "flood", "busy-machine"),
]


@pytest.mark.parametrize("line", in_ci([SHORT], LINES))
def test_only_a_broken_member_steps_aside_and_nothing_is_lost(line, tmp_path):
    assert play(line, tmp_path).is_good
