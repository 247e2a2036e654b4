"""The rule for short disks adds no work on a large disk."""

import pytest
from benchmarks.store_work.counting import count_work

from woodpecker.log.rules.ids import Kind

pytestmark = pytest.mark.deep

# Long enough for rounds, expiry, compaction and deletion.
LOAD = {"seconds": 180, "bytes_s": 300_000}


def test_a_large_disk_gets_the_requests_of_a_store_without_a_disk():
    unmeasured = count_work(Kind.FILE, None, **LOAD)
    large, short = (count_work(Kind.FILE, size, **LOAD) for size in (5 * 10**9, 2 * 10**8))
    assert large.pop("looks at the free space") > 0
    assert large == unmeasured
    assert short["writes"] > large["writes"]
    assert large["deletes"] > 0
