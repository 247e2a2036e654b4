"""Kills, trims and a split strike members while they archive and compact."""

from __future__ import annotations

import pytest
from tests.faults.test_faults import AGAIN, assert_good
from tests.tiers import size

from woodpecker.streaming.settings import DEFAULTS
from woodpecker.testing.internal.faults.archive_kills import archive_kills

pytestmark = pytest.mark.timeout(1200)


@pytest.mark.parametrize(
    "mode", ["quorum", *(pytest.param(one, marks=pytest.mark.slow) for one in ("file", "object"))]
)
async def test_kills_during_archiving_and_compaction(tmp_path, mode):
    pytest.importorskip("confluent_kafka")
    kills = size(2, full=20)
    report = await archive_kills(tmp_path, kills=kills, mode=mode, seed=1, command=AGAIN)
    assert_good(report)
    assert report.counts["kills"] == report.counts["trims"] == kills
    assert report.counts["logs"] > DEFAULTS.first_pchannels
    assert report.counts["messages left in state"] < report.counts["messages sent to state"] / size(
        2, full=10
    )
