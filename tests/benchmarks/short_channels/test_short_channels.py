"""Small runs of ``benchmarks.short_channels`` and ``benchmarks.turnover``."""

from functools import partial

import pytest
from benchmarks import short_channels, turnover

from woodpecker.bench.distant.model import run_model

pytestmark = pytest.mark.deep


def test_concurrent_creations_share_their_writes():
    assert run_model(short_channels.first_send)["puts_concurrent"] <= 2.5


@pytest.mark.slow
def test_channels_that_have_ended_leave_no_metadata():
    work = partial(turnover.turnover, channels=200, rounds=1)
    (before, after), _ = run_model(work)
    assert (after["records"], after["notes"]) == (before["records"], before["notes"])
    # The head may still name the channels of the last change.
    assert after["snapshot"] < before["snapshot"] + 3_000
    # A log remembers a bounded number of producers for a day, and each channel had its own.
    assert after["checkpoints"] < before["checkpoints"] + 200 * 90
