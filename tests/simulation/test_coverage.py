"""A long campaign must have injected every fault that its kind can meet, and no other is asked for."""

from collections import Counter

import pytest
from tests.kit.sim import campaign
from tests.kit.sim.campaign import LONG_ENOUGH, Campaign, run_many
from tests.kit.sim.result import Result

from woodpecker.testing.sim.weather import Fault


def test_faults_of_nodes_are_missed_only_where_there_are_nodes():
    without = Campaign(kind="object", seeds=LONG_ENOUGH).missing
    assert Fault.REPLY_LOST in without
    assert Fault.NODE_KILLED not in without
    assert Fault.NODE_KILLED in Campaign(kind="any", seeds=LONG_ENOUGH).missing


@pytest.mark.slow
@pytest.mark.parametrize(("lucky_seed", "seeds"), [(3, 10), (24, 25), (-1, LONG_ENOUGH)])
def test_a_campaign_continues_until_everything_has_happened(monkeypatch, lucky_seed, seeds):
    def run_seed(seed, kind):
        everything = Counter(Campaign(kind=kind).not_yet if seed == lucky_seed else ())
        return Result(seed=seed, injected=everything, coverage=everything)

    monkeypatch.setattr(campaign, "run_seed", run_seed)
    done = run_many(0, LONG_ENOUGH, enough=10)
    assert (done.seeds, done.is_good) == (seeds, lucky_seed >= 0)
