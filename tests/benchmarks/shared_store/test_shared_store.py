"""The benchmark of a shared store runs. It checks the results of its loads itself."""

import pytest
from benchmarks.shared_store import BULK, LONE, SHARED, TAIL, UP, main, misses


@pytest.mark.integration
@pytest.mark.slow
def test_it_measures_both_systems(capsys, tmp_path):
    code = main(f"--rounds 1 --sends 20 --batches 2 --no-redis --dir {tmp_path}".split())
    printed = capsys.readouterr().out
    assert code == ("slower than" in printed)
    assert all(
        f"{name:14} {load}" in printed for name in (SHARED, UP) for load in (LONE, TAIL, BULK)
    )


def test_longer_times_and_lower_rates_are_misses():
    low, high = ({load: [value] for load in (LONE, TAIL, BULK)} for value in (1, 2))
    assert misses({SHARED: low, UP: high}) == [BULK]
    assert misses({SHARED: high, UP: low}) == [LONE, TAIL]
