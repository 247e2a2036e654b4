"""Conditional writes on real processes: the history of each shard is serializable."""

import pytest
from tests.faults.kit import play
from tests.seeds import first_seed
from tests.tiers import size

pytestmark = pytest.mark.timeout(1500)

MODES = ["quorum", "object"]
FAULTS = ["leader killed", "writers killed", "leader paused"]
FAULTS += ["log split", "partitions added", "backup restored"]
CALLS = ["transfer: written", "transfer: read only", "claim: written", "claim: read only"]
CALLS += [
    "rate: written",
    "audit: read only",
    "written after a conflict",
    "replica ahead of a restore",
]


def check(line, directory, seed):
    counts = play(line, directory, seed=seed).counts
    assert not [name for name in (*FAULTS, *CALLS) if not counts[name]]


@pytest.mark.parametrize("mode", MODES)
def test_no_update_is_lost_through_each_fault(mode, tmp_path):
    check(f"accounts --mode {mode} --strikes 3", tmp_path, seed=1)


@pytest.mark.slow
@pytest.mark.parametrize("mode", MODES)
def test_no_update_is_lost_through_many_faults(mode, tmp_path):
    check(f"accounts --mode {mode} --strikes {size(8, full=40)}", tmp_path, seed=first_seed())
