"""A member of a large cluster costs no more than one of a small cluster."""

import pytest

from woodpecker.bench.company.costs import company_costs
from woodpecker.bench.goals.company import FEW, GROWTH, SAME


@pytest.mark.slow
def test_three_times_the_members_cost_each_of_them_no_more():
    few, many = (company_costs(n, 24, settle_s=70, idle_s=20) for n in (FEW, 3 * FEW))
    for cost in ("bucket_requests_s", "messages_s", "memory_bytes", "most_memory_bytes"):
        assert 0 < getattr(many, cost) <= GROWTH * getattr(few, cost), cost
    assert many.memory_bytes < many.most_memory_bytes
    # These times are virtual, and the same in every run.
    for outage in ("crash_s", "power_cut_s", "coordinator_s"):
        assert 0 < getattr(many, outage) <= SAME * getattr(few, outage) + 1, outage
