"""Where added partitions have cut each channel. ``core/channels/growth.py`` has the rules."""

from __future__ import annotations

from woodpecker.streaming.core.tables.base import VcidTable
from woodpecker.streaming.core.values import GrowthCut


class GrowthTable(VcidTable[tuple[GrowthCut, ...]]):
    """Holds the cuts by vcid. Each has a higher number, so a row has fewer than a topic's partitions."""

    def of(self, vcid: int) -> tuple[GrowthCut, ...]:
        """Return the cuts of a channel, oldest first."""
        return self.get(vcid, ())

    def add(self, vcid: int, cut: GrowthCut) -> None:
        """Add a cut at the end of a channel."""
        self[vcid] = (*self.of(vcid), cut)
