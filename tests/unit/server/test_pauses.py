"""A server reports the pauses of its event loop, and collects garbage by the clock."""

import asyncio
import gc
import sys
import weakref

import pytest

from woodpecker.base.runtime.tasks import cancel_and_wait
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


@pytest.mark.usefixtures("_no_automatic_collections")
@on_virtual_time
async def test_a_large_heap_is_collected_only_once_it_has_grown_further(monkeypatch):
    monkeypatch.setattr(pauses, "LARGE_HEAP_BLOCKS", 10_000)
    runtime, kept = VirtualRuntime(), Cycle()
    collecting, old = runtime.spawn(pauses.collect_garbage(runtime), "collect"), weakref.ref(kept)
    await asyncio.sleep(1)
    del kept
    heap = [object() for _ in range(50_000)]
    await runtime.sleep_ms(3 * pauses.FULL_LEAST_MS)
    assert old() is not None
    heap += [object() for _ in range(sys.getallocatedblocks())]
    await runtime.sleep_ms(pauses.FULL_LEAST_MS + 1000)
    assert old() is None
    await cancel_and_wait(collecting)


def test_the_growth_of_a_large_heap_counts_from_its_smallest_size():
    heap, large = pauses.LargeHeap(0), pauses.LARGE_HEAP_BLOCKS
    sizes = [0.9, 4, 5, 2, 2.9, 3, 3, 4.4, 4.5, 0.5]
    collected = [size for size in sizes if heap.is_worth_collecting(int(size * large))]
    assert collected == [0.9, 3, 4.5, 0.5]


@pytest.mark.parametrize(
    ("took_ms", "intervals_ms"),
    [
        (lambda _: 1, [250] * 5),
        (lambda _: 30, [500, 1000, 2000, 2000, 2000]),
        (lambda interval_ms: interval_ms / 10, [500, 250, 500, 250, 500]),
    ],
    ids=["cheap", "requests in flight", "objects that stay"],
)
def test_young_collections_are_put_off_only_while_they_do_not_get_longer(took_ms, intervals_ms):
    pace, found = pauses.YoungPace(), [pauses.YOUNG_MS]
    for _ in intervals_ms:
        found.append(pace.interval_after(took_ms(found[-1])))
    assert found[1:] == intervals_ms
