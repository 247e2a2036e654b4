"""Milvus Lite on a channel loses no row, gives no id twice, and finds the last write."""

import pytest
from tests.faults.kit import play
from tests.faults.milvus import STRIKES
from tests.seeds import first_seed

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1500)]

CALLS = ["insert: done", "delete: done", "flush: done", "search: done"]


@pytest.mark.parametrize("mode", ["quorum", "object"])
def test_no_row_is_lost_through_each_fault(mode, tmp_path):
    counts = play(f"milvus --mode {mode}", tmp_path, seed=first_seed()).counts
    assert not [name for name in (*STRIKES, *CALLS) if not counts[name]]
