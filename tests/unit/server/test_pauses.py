"""A server reports the pauses of its event loop, and collects garbage by the clock."""

from __future__ import annotations

import asyncio
import gc
import weakref

import pytest

from woodpecker.runtime.tasks import cancel_and_wait
from woodpecker.server import pauses
from woodpecker.server.tally import Tally
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time


class Cycle:
    def __init__(self):
        self.itself = self


@pytest.fixture
def _no_automatic_collections():
    gc.disable()
    yield
    gc.enable()


@on_virtual_time
async def test_a_blocked_loop_shows_as_lag():
    runtime, tally = VirtualRuntime(), Tally("test", 0)
    measuring = runtime.spawn(pauses.measure_loop_lag(runtime, tally), "lag")
    await asyncio.sleep(0.35)
    asyncio.get_running_loop()._clock.now_s += 2.05
    await asyncio.sleep(0.05)
    await cancel_and_wait(measuring)
    values = {one.name: one.value for family in tally.collect() for one in family.samples}
    assert values["woodpecker_event_loop_lag_ms_count"] == 4
    assert values["woodpecker_event_loop_lag_ms_sum"] == pytest.approx(2000)


@pytest.mark.usefixtures("_no_automatic_collections")
@on_virtual_time
async def test_young_cycles_are_freed_at_once_and_old_ones_within_minutes():
    runtime, kept = VirtualRuntime(), Cycle()
    collecting = runtime.spawn(pauses.collect_garbage(runtime), "collect")
    young, old = weakref.ref(Cycle()), weakref.ref(kept)
    await asyncio.sleep(1)
    assert young() is None
    del kept
    await asyncio.sleep(10)
    assert old() is not None
    await runtime.sleep_ms(pauses.FULL_LEAST_MS)
    assert old() is None
    await cancel_and_wait(collecting)
