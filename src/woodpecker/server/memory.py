"""Derives the budget of each process from a server's memory, and sizes buffers to fit their parts.

``streaming/core/memory.py`` divides the budget.
"""

from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Any

from woodpecker.base.host.memory import READ_AHEAD, WINDOWS, WINDOWS_MOST_BYTES, available_bytes
from woodpecker.log.journal.settings import NodeSettings
from woodpecker.streaming.codec.records import PCHANNELS
from woodpecker.streaming.core.archive.key_map import keys_within
from woodpecker.streaming.core.archive.pacing import FEWEST_UPLOADS
from woodpecker.streaming.core.memory import Purpose, part_bytes
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.node.memory import MemoryBudget
from woodpecker.streaming.node.owner import SLICE_MEMORY_BYTES
from woodpecker.streaming.settings import DEFAULTS, StreamSettings

PROCESS_BYTES = 128 << 20  # an interpreter with its libraries, and the buffers of fixed size
# The rest is for what no budget counts: tables, sockets, short-lived copies and fragmentation.
COUNTED_SHARE = 0.6
# Slices lie outside the budget. Those that joins could remove may take as much as this part of it.
UNJOINED_SHARE = 1 / 6
JOURNAL_SHARE = 1 / 16
OBJECT_COPIES = 2  # an object of the archive is read back while it is still in memory
LEAST_BYTES, LEAST_BUDGET_BYTES = 1 << 20, 64 << 20
MOST_QUEUES = 16
# A narrow window slows distant producers that have no direct connection.
NARROW_WINDOW_BYTES, WIDE_WINDOWS_FROM_BYTES = 128 << 10, 2 << 30
_NODE = NodeSettings(node="any")
JOURNAL = {"queue_max_bytes": _NODE.queue_max_bytes, "cache_bytes": _NODE.cache_bytes}


async def pchannels_to_fit(records: StreamRecords, settings: StreamSettings) -> int:
    """Return the number of pchannels whose queues must fit into memory. Raises: Unavailable.

    A store can have more than the settings would create. Hundreds of dedicated logs are rarely all
    congested at once, so only the first few of a store's logs count.
    """
    stored = await records.store.list(PCHANNELS.prefix, limit=MOST_QUEUES)
    return max(settings.new_pchannels, len(stored))


def memory_of(settings: StreamSettings) -> int:
    """Return how much memory a server may use with all its processes."""
    available = available_bytes()
    return min(settings.memory_bytes or available, available)


def streaming_within(
    settings: StreamSettings, available: int, pchannels: int, *, has_journal: bool
) -> StreamSettings:
    """Return the settings for each worker, with its budget. No buffer gets more than was set."""
    left = available - (settings.workers + has_journal) * PROCESS_BYTES
    left -= sum(journal_within(JOURNAL, available).values()) if has_journal else 0
    budget = max(LEAST_BUDGET_BYTES, int(left * COUNTED_SHARE) // settings.workers)
    object_bytes = part_bytes(budget, Purpose.ARCHIVING) // FEWEST_UPLOADS // OBJECT_COPIES
    most = {
        "budget_bytes": budget,
        "tail_bytes": budget,
        "queue_bytes": part_bytes(budget, Purpose.REQUESTS) * settings.workers // pchannels,
        "archive_object_bytes": object_bytes,
        "archive_built_bytes": object_bytes // 2,
        "assembly_bytes": part_bytes(budget, Purpose.RESPONSES) // 4,
    }
    settings = replace(settings, tail_bytes=settings.tail_bytes // settings.workers)
    if settings.budget_bytes == DEFAULTS.budget_bytes:
        settings = replace(settings, budget_bytes=budget)
    less: dict[str, Any] = {
        name: min(getattr(settings, name), max(LEAST_BYTES, size_bytes))
        for name, size_bytes in most.items()
    }
    map_bytes = part_bytes(budget, Purpose.TIDYING) - OBJECT_COPIES * less["archive_object_bytes"]
    less["compaction_max_keys"] = min(settings.compaction_max_keys, keys_within(map_bytes))
    fitting = int(budget * UNJOINED_SHARE) // SLICE_MEMORY_BYTES * settings.workers // pchannels
    less["archive_unjoined_slices"] = min(settings.archive_unjoined_slices, fitting)
    return replace(settings, **less)


def lowered_settings(
    asked: StreamSettings, fitted: StreamSettings, available: int
) -> Iterator[str]:
    """Yield a warning for each size that somebody has set, and that does not fit."""
    if asked.memory_bytes is not None and asked.memory_bytes > available:
        yield (
            f"streaming.memory_bytes is lowered from {asked.memory_bytes} to {available}, which is "
            "all that this machine or container has; lower the setting, or add memory"
        )
    is_lowered = asked.tail_bytes // asked.workers > fitted.tail_bytes
    if is_lowered and asked.tail_bytes != DEFAULTS.tail_bytes:
        yield (
            f"streaming.tail_bytes is lowered from {asked.tail_bytes} to "
            f"{fitted.tail_bytes * asked.workers}, which is the whole budget of memory; lower the "
            "setting, or give the server more memory"
        )


def window_within(available: int) -> int | None:
    """Return ``GrpcSettings.window_bytes`` for a worker. No budget counts those windows."""
    return NARROW_WINDOW_BYTES if available < WIDE_WINDOWS_FROM_BYTES else None


def journal_within(values: Mapping[str, Any], available: int) -> dict[str, Any]:
    """Return the settings of a member's journal. A size that somebody has set stays as it is."""
    most_bytes = max(LEAST_BYTES, int(available * JOURNAL_SHARE) // len(JOURNAL))
    less = {
        name: min(usual, most_bytes) for name, usual in JOURNAL.items() if values[name] == usual
    }
    return {**values, **less}


def share_with_transfers(memory: MemoryBudget) -> None:
    """Let the windows of this process's logs borrow their part of a node's budget."""
    WINDOWS.limit_bytes = min(WINDOWS_MOST_BYTES, part_bytes(memory.limit_bytes, Purpose.TRANSFERS))
    READ_AHEAD.limit_bytes = part_bytes(memory.limit_bytes, Purpose.READ_AHEAD)
    memory.meters[Purpose.TRANSFERS].append(lambda: WINDOWS.lent_bytes)
    memory.meters[Purpose.READ_AHEAD].append(lambda: READ_AHEAD.lent_bytes)
