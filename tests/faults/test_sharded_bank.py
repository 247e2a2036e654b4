"""A sharded bank on real processes, and bugs in its clients that its checks must find."""

import pytest
from tests.faults.kit import play
from tests.seeds import first_seed
from tests.tiers import in_ci

pytestmark = pytest.mark.timeout(1500)

SHORT = [(mode, 2, 1) for mode in ("quorum", "object")]
LONG = [(mode, 12, 2) for mode in ("quorum", "object")]


@pytest.mark.parametrize(("mode", "strikes", "nodes"), in_ci(SHORT, SHORT + LONG))
def test_every_query_finds_the_whole_sum(mode, strikes, nodes, tmp_path):
    line = f"bank --mode {mode} --strikes {strikes} --nodes {nodes}"
    counts = play(line, tmp_path, seed=first_seed()).counts
    for name in ("member killed", "replica killed", "log split", "partitions added"):
        assert counts[name], name
    for name in ("backup restored", "barriers", "transactions aborted", "consistent reads"):
        assert counts[name], name
    for name in ("compaction held", "channel restored", "metadata repaired"):
        assert counts[name], name
    for name in (
        "node killed while saving",
        "node killed while loading",
        "listings without orphans",
    ):
        assert counts[name] >= 2, name
    for name in ("snapshots loaded into memory", "snapshots loaded into files"):
        assert counts[name], name
    assert counts["nodes resumed from their files"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("mutant", "rule"),
    [("apply_across_awaits", "sum"), ("plain_broadcasts", "sum"), ("no_waiting", "missed write")],
)
def test_a_planted_bug_is_found(mutant, rule, tmp_path):
    report = play(f"bank --mode object --nodes 1 --mutant {mutant}", tmp_path, code=1)
    assert rule in {violation.rule for violation in report.violations}, str(report)
