"""Every load runs on both versions. Only the command checks the targets, because they are times."""

import pytest
from tests.costs.coordination.__main__ import RELEASE
from tests.costs.coordination.loads import LOADS, Size, compare
from tests.costs.lasting.bucket import GO, KEYS, NEEDS_GO


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.skipif(GO is None, reason=NEEDS_GO)
async def test_each_load_is_measured_for_the_release_and_for_today(monkeypatch):
    for name, value in KEYS.items():
        monkeypatch.setenv(name, value)
    size = Size(clients=50, slices=1, frozen_s=2)
    figures = [one async for one in compare(RELEASE, LOADS, size)]
    assert len(figures) == len(LOADS)
    assert all(one.old > 0 and one.new > 0 and one.what in one.line() for one in figures)
