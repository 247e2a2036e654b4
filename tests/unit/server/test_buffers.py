"""A server's pool of buffers shares the room of the caches."""

import asyncio

from woodpecker.base.host.buffer_pool import IDLE_ROUNDS, BufferPool
from woodpecker.base.runtime.tasks import cancel_and_wait
from woodpecker.server.buffers import keep_buffers
from woodpecker.server.roles.streaming_pages import _memory_metrics
from woodpecker.streaming.core.memory import Purpose
from woodpecker.streaming.node.memory import MemoryBudget
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time

MIB = 1 << 20


def metrics_of(memory):
    samples = (one for family in _memory_metrics(memory) for one in family.samples)
    return {
        one.labels.get("purpose", one.name.removeprefix("woodpecker_stream_")): one.value // MIB
        for one in samples
        if "waiting" not in one.name
    }


@on_virtual_time
async def test_spare_buffers_count_as_caches_and_give_way_to_work_and_to_idleness():
    runtime, memory, pool = VirtualRuntime(), MemoryBudget(64 * MIB), BufferPool()
    keeping = runtime.spawn(keep_buffers(memory, runtime, pool), "buffers")
    await asyncio.sleep(0.5)
    views = [pool.take(MIB) for _ in range(20)]
    # Their owners have reserved the buffers that are in use.
    assert (pool.size_bytes, memory.cache_bytes) == (16 * MIB, 64 * MIB)
    views.clear()
    await asyncio.sleep(1)
    assert memory.cache_bytes == 48 * MIB
    found = metrics_of(memory)
    assert (found["caches"], found["buffer_pool_bytes"]) == (16, 16)
    assert found["buffer_pool_allocated_bytes_total"] == 20

    async with memory.reserve(Purpose.ARCHIVING, 48 * MIB):
        await asyncio.sleep(1)
        assert (pool.size_bytes, memory.cache_bytes) == (4 * MIB, 12 * MIB)

    await asyncio.sleep(IDLE_ROUNDS)
    assert (pool.size_bytes, memory.cache_bytes) == (0, 64 * MIB)
    await cancel_and_wait(keeping)
