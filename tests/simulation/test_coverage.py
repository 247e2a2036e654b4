"""A long campaign must have injected every fault that its kind can meet, and no other is asked for."""

from __future__ import annotations

from woodpecker.testing.sim.campaign import LONG_ENOUGH, Campaign
from woodpecker.testing.sim.weather import Fault


def test_faults_of_nodes_are_missed_only_where_there_are_nodes():
    without = Campaign(kind="object", seeds=LONG_ENOUGH).missing
    assert Fault.REPLY_LOST in without
    assert Fault.NODE_KILLED not in without
    assert Fault.NODE_KILLED in Campaign(kind="any", seeds=LONG_ENOUGH).missing
