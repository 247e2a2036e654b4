"""Random moves in waves, which ``moves.py`` describes."""

from __future__ import annotations

import inspect
import subprocess
import sys
from collections import Counter

import pytest
from tests.integration.released_kit import released_env, unpack
from tests.seeds import seeds
from tests.unit.tools.mirror import moves

FORMER_NAMES = {
    "integration.access.access_kit": "integration.access_kit",
    "streaming.core.access.acls": "streaming.core.acls",
}


@pytest.mark.parametrize("seed", seeds(2))
def test_each_promotion_keeps_every_group_where_it_was_or_is_refused(seed):
    assert moves.run_seed(seed)["promoted"] >= 2


@pytest.mark.slow
@pytest.mark.timeout(1_800)
def test_many_moves_meet_the_findings_and_their_remedies():
    counts = sum(map(moves.run_seed, range(100, 180)), Counter())
    kinds = {"stopped", "behind", "retention", "old-messages", "compaction", "group-active"}
    assert counts.keys() >= kinds | {"group-diverged", "group-deleted", "group-beyond-end"}


@pytest.mark.slow
@pytest.mark.timeout(1_800)
def test_the_moves_find_three_known_faults_of_release_6b252928(tmp_path):
    unpack("6b252928", tmp_path, "tests")
    env = released_env("6b252928")
    source = inspect.getsource(moves)
    for name, former in FORMER_NAMES.items():
        source = source.replace(name, former)
    (tmp_path / "moves.py").write_text(source)
    subprocess.run(
        [sys.executable, "moves.py", "--known-faults"], cwd=tmp_path, env=env, check=True
    )
