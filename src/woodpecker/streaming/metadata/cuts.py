"""Waits for the other side's next step in the record of a backup's cut."""

from collections.abc import Callable

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.streaming.codec.records import CUT
from woodpecker.streaming.core.backup.cut import CutRecord
from woodpecker.streaming.metadata.store import Seen, StreamRecords

POLL_MS = 1_000


async def wait_for_cut(
    records: StreamRecords,
    runtime: Runtime,
    is_awaited: Callable[[CutRecord], bool],
    timeout_ms: int,
) -> Seen[CutRecord]:
    """Return the record when it is absent or as awaited, or at the timeout. Raises: Unavailable."""
    deadline_ms = runtime.monotonic_ms() + timeout_ms
    while True:
        seen = await records.load(CUT)
        if seen.record is None or is_awaited(seen.record) or runtime.monotonic_ms() >= deadline_ms:
            return seen
        await records.store.wait_change(CUT.path, seen.version, POLL_MS)
