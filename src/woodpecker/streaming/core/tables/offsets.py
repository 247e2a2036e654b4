"""The Kafka offsets of the channels. ``core/offsets.py`` explains how they are counted."""

from __future__ import annotations

from msgspec import structs

from woodpecker.streaming.core.offsets import Offsets
from woodpecker.streaming.core.tables.base import VcidTable


class OffsetTable(VcidTable[Offsets]):
    """Holds the next offset of each channel by vcid. It is empty until counting begins."""

    def cut(self, vcid: int, start: int) -> None:
        """Remove the offsets below ``start``."""
        if vcid in self and start > self[vcid].start:
            self[vcid] = structs.replace(self[vcid], start=start)
