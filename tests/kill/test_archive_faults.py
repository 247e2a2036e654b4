"""Members are killed while they archive and compact."""

from __future__ import annotations

import pytest
from tests.kill.test_faults import AGAIN, assert_good

from woodpecker.testing.internal.faults.archive_kills import archive_kills

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1200)]


async def test_twenty_kills(tmp_path):
    pytest.importorskip("confluent_kafka")
    report = await archive_kills(tmp_path, kills=20, mode="quorum", seed=1, command=AGAIN)
    assert_good(report)
    assert report.counts["kills"] == 20
    assert report.counts["messages left in state"] < report.counts["messages sent to state"] / 10
