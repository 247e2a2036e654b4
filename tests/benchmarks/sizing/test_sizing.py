import pytest
from benchmarks.sizing.rates import PAGE, predicted_cores

from woodpecker.bench.fleet.plan import FLEETS


def test_the_example_of_small_clients_follows_from_the_table():
    fleet = FLEETS["ordinary"].changed(["idle=988", "life=2"])
    assert predicted_cores(fleet) == pytest.approx(1.4, abs=0.05)
    assert "which makes 1.4" in PAGE.read_text(encoding="utf-8")
