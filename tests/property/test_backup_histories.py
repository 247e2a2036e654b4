"""Whatever happens to one object, good backups restore exactly, and the last one is never pruned."""

import pytest
from tests.property import backup_histories as histories
from tests.seeds import seeds


@pytest.mark.parametrize("seed", seeds(2, slow=28))
def test_a_history_breaks_no_rule(seed):
    histories.run(seed)
