"""Background work keeps its share although a full event loop gives it few turns."""

from woodpecker.streaming.core.archive import pacing
from woodpecker.streaming.core.archive.pacing import Allowance, step_after


def test_a_step_grows_with_its_wait_and_its_share_up_to_a_bound():
    urgent, gentle = Allowance(0.6, 2.5), Allowance(pacing.GENTLE_SHARE, 0.0)
    steps_ms = [step_after(urgent, queued_ms) for queued_ms in (0, 30, 5_000)]
    assert steps_ms == [2.5, 15, pacing.LONGEST_QUEUED_STEP_MS]
    assert step_after(gentle, 30) == 0
