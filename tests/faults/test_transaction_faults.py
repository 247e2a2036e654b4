"""Kafka transactions stay whole while members and workers are killed and paused."""

from __future__ import annotations

import pytest
from tests.faults.test_faults import AGAIN, assert_good
from tests.tiers import size

from woodpecker.bench.servers import started
from woodpecker.testing.internal.faults.transaction_load import PLACES, violations
from woodpecker.testing.internal.faults.transactions import STRIKES, transactions


@pytest.mark.timeout(1500)
async def test_kills_and_pauses(tmp_path):
    rounds = size(1, full=4)
    strikes = rounds * len(STRIKES)
    # Only a log in a bucket has spares. The next test has coordinators without them.
    async with started("localbucket") as place:
        bucket = place.storage
        report = await transactions(tmp_path, strikes=strikes, seed=1, command=AGAIN, bucket=bucket)
    assert_good(report)
    assert report.counts["claims of spares"] > 5 * rounds
    assert [report.counts[name] for name in STRIKES] == [rounds] * 5
    assert report.counts["transactions committed"] > 12 * rounds
    assert report.counts["transactions aborted"] > rounds


@pytest.mark.timeout(600)
async def test_a_transaction_over_two_modes_stays_whole(tmp_path):
    modes = ("quorum", "object")
    report = await transactions(tmp_path, strikes=5, seed=2, command=AGAIN, modes=modes)
    assert_good(report)
    assert [report.counts[name] for name in STRIKES] == [1] * 5
    assert report.counts["transactions committed"] > 10


@pytest.mark.parametrize(
    ("left", "outcomes", "rules"),
    [
        ([b"0 a 2"], {"a": "committed", "b": "aborted"}, set()),
        ([], {}, {"loss", "torn"}),
        ([b"0 a 2"], {"b": "committed"}, {"loss"}),
        ([b"0 a 2", b"0 b 1"], {}, {"duplicate"}),
        ([b"0 b 2"], {}, {"torn"}),
        ([b"0 a 2"], {"a": "aborted"}, {"aborted"}),
        ([b"0 a 2", b"4 doomed-b 1"], {}, {"aborted"}),
        ([b"4 b 1", b"0 a 2"], {}, {"order"}),
    ],
)
def test_the_judge_finds_each_kind_of_fault(left, outcomes, rules):
    output = {place: [] for place in PLACES} | {("left", 0): left, ("right", 0): [b"0 a 2"]}
    assert {found.rule for found in violations(output, 1, outcomes)} == rules
