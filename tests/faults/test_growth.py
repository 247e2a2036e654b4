"""Keys stay in order on real processes, while partitions are added and members are killed."""

import pytest
from tests.faults.kit import play
from tests.seeds import first_seed
from tests.tiers import first_in_ci, size

pytestmark = pytest.mark.timeout(900)


@pytest.mark.parametrize("mode", first_in_ci(1, ["quorum", "object"]))
def test_every_reader_finds_the_order_that_each_interface_wrote(mode, tmp_path):
    line = f"growth --mode {mode} --growths {size(2, full=8)}"
    counts = play(line, tmp_path, seed=first_seed()).counts
    assert all(counts[one] for one in ("asyncio", "blocking", "cli", "http", "kafka"))
