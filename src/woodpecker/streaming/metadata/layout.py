"""Reads and changes the record of a service's splits. ``core/splits/layout.py`` has its rules."""

from collections.abc import Callable

from woodpecker.streaming.codec.records import LAYOUT
from woodpecker.streaming.core.splits.layout import LayoutRecord
from woodpecker.streaming.metadata.store import StreamRecords


async def load_layout(records: StreamRecords) -> LayoutRecord:
    """Return the current layout, which is empty if no split was ever attempted.

    Raises: as ``StreamRecords.load``.
    """
    return (await records.load(LAYOUT)).record or LayoutRecord()


async def change_layout(
    records: StreamRecords, rule: Callable[[LayoutRecord], LayoutRecord]
) -> LayoutRecord:
    """Apply a rule by compare-and-swap, and return the layout that shows its result.

    Raises: as ``StreamRecords.change``.
    """
    return (await records.change(LAYOUT, lambda found: rule(found or LayoutRecord()))).record
