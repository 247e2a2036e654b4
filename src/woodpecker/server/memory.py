"""How much memory buffers take: at most half of what there is, so that a small container does not kill a busy server.

What somebody has set stays as it is.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from woodpecker.logstore.settings import NodeSettings
from woodpecker.streaming.codec.records import PCHANNELS
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.settings import DEFAULTS, StreamSettings

LEAST_BYTES = 1 << 20
MOST_QUEUES = 16
_NODE = NodeSettings(node="any")
JOURNAL = {"queue_max_bytes": _NODE.queue_max_bytes, "cache_bytes": _NODE.cache_bytes}


async def pchannels_to_fit(records: StreamRecords, settings: StreamSettings) -> int:
    """Return the number of pchannels whose queues must fit into memory. Raises: Unavailable.

    A store can have more than the settings would create. Hundreds of dedicated logs are rarely all
    congested at once, so only the first few of a store's logs count.
    """
    stored = await records.store.list(PCHANNELS.prefix, limit=MOST_QUEUES)
    return max(settings.new_pchannels, len(stored))


def streaming_within(
    settings: StreamSettings, available: int, pchannels: int, *, has_journal: bool
) -> StreamSettings:
    """The settings of channels with as much as fits."""
    share = _share(pchannels, available, has_journal=has_journal)
    less: dict[str, Any] = {
        name: max(LEAST_BYTES, int(share * usual))
        for name in ("tail_bytes", "queue_bytes")
        if getattr(settings, name) == (usual := getattr(DEFAULTS, name))
    }
    return replace(settings, **less)


def journal_within(values: Mapping[str, Any], available: int, pchannels: int) -> dict[str, Any]:
    """The settings of a member's journal with as much as fits."""
    share = _share(pchannels, available, has_journal=True)
    less = {
        name: max(LEAST_BYTES, int(share * usual))
        for name, usual in JOURNAL.items()
        if values[name] == usual
    }
    return {**values, **less}


def _share(pchannels: int, available: int, *, has_journal: bool) -> float:
    """Of each buffer, if all together shall not take more than half."""
    wanted = DEFAULTS.tail_bytes + pchannels * DEFAULTS.queue_bytes
    wanted += sum(JOURNAL.values()) if has_journal else 0
    return min(1.0, available / 2 / wanted)
