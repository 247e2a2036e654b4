"""Random moves in waves, which ``moves.py`` describes."""

from collections import Counter

import pytest
from tests.seeds import seeds
from tests.unit.tools.mirror import moves


@pytest.mark.parametrize("seed", seeds(2))
def test_each_promotion_keeps_every_group_where_it_was_or_is_refused(seed):
    assert moves.run_seed(seed)["promoted"] >= 2


@pytest.mark.slow
@pytest.mark.timeout(1_800)
def test_many_moves_meet_the_findings_and_their_remedies():
    counts = sum(map(moves.run_seed, range(100, 180)), Counter())
    kinds = {"stopped", "behind", "retention", "old-messages", "compaction", "group-active"}
    assert counts.keys() >= kinds | {"group-diverged", "group-deleted", "group-beyond-end"}
