"""The coordinator's running totals of the use of quotas."""

import random

from woodpecker.streaming.core.access.quotas import QuotaUsage, together
from woodpecker.streaming.core.cluster.quota_totals import QuotaTotals


def test_each_node_is_told_the_sum_of_the_latest_reports_of_the_others():
    chance, totals, reports = random.Random(1), QuotaTotals(), {}
    for _ in range(200):
        node, patterns = chance.choice("abc"), chance.sample("wxyz", chance.randint(0, 3))
        reports[node] = [QuotaUsage(names=one, kept_bytes=chance.randint(1, 2)) for one in patterns]
        totals.report(node, reports[node])
        assert set(totals.nodes) == {name for name, uses in reports.items() if uses}
        for asker in "abcd":
            expected = together(uses for name, uses in reports.items() if name != asker)
            assert sorted(totals.others(asker), key=repr) == sorted(expected, key=repr)
