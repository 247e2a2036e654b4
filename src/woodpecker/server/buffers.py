"""Keeps the process's pool of buffers inside the budget of memory, and empties it when idle."""

from woodpecker.base.host.buffer_pool import BUFFERS, LIBRARY_LIMIT_BYTES, BufferPool
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.streaming.node.memory import MemoryBudget

ROUND_MS = 1_000.0


async def keep_buffers(memory: MemoryBudget, runtime: Runtime, pool: BufferPool = BUFFERS) -> None:
    """Let the pool share the room of the caches, until cancelled."""
    memory.buffers = pool
    try:
        while True:
            pool.tidy()
            pool.resize(memory.pool_bytes)
            memory.fit_caches()
            await runtime.sleep_ms(ROUND_MS)
    finally:
        pool.resize(LIBRARY_LIMIT_BYTES)
