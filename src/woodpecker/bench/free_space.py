"""Stops a benchmark before it fills the disk."""

import asyncio
import shutil
from collections.abc import Awaitable
from pathlib import Path

from woodpecker.base.runtime.tasks import cancel_and_wait
from woodpecker.errors import Unavailable

RESERVE_BYTES, CHECK_S = 4_000_000_000, 0.25


async def within_free_space[T](directory: Path, work: Awaitable[T]) -> T:
    """Return the result of ``work``. Raises: Unavailable: it was cancelled to keep a reserve."""
    reserve_bytes = min(RESERVE_BYTES, shutil.disk_usage(directory).free // 4)
    task = asyncio.ensure_future(work)
    try:
        while not task.done():
            if (free_bytes := shutil.disk_usage(directory).free) < reserve_bytes:
                raise Unavailable(
                    f"the disk of {directory} has only {free_bytes / 1e9:.1f} GB left: "
                    "free some space, or give fewer --seconds"
                )
            await asyncio.wait([task], timeout=CHECK_S)
        return task.result()
    finally:
        await cancel_and_wait(task)
