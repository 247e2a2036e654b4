"""A sharded bank on real processes, and bugs in its clients that its checks must find."""

import pytest
from tests.faults.kit import play
from tests.seeds import first_seed
from tests.tiers import first_in_ci, size

pytestmark = pytest.mark.timeout(1500)


@pytest.mark.parametrize("mode", first_in_ci(1, ["quorum", "object"]))
def test_every_query_finds_the_whole_sum(mode, tmp_path):
    line = f"bank --mode {mode} --strikes {size(2, full=12)}"
    counts = play(line, tmp_path, seed=first_seed()).counts
    for name in ("member killed", "replica killed", "log split", "partitions added"):
        assert counts[name], name
    for name in ("backup restored", "barriers", "transactions aborted", "consistent reads"):
        assert counts[name], name


@pytest.mark.slow
@pytest.mark.parametrize(
    ("mutant", "rule"),
    [("apply_across_awaits", "sum"), ("plain_broadcasts", "sum"), ("no_waiting", "missed write")],
)
def test_a_planted_bug_is_found(mutant, rule, tmp_path):
    report = play(f"bank --mode object --mutant {mutant}", tmp_path, code=1)
    assert rule in {violation.rule for violation in report.violations}, str(report)
