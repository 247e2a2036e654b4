"""How many bytes each channel keeps, for storage quotas. ``core/archive/kept.py`` has the arithmetic."""

from __future__ import annotations

from woodpecker.streaming.core.archive.kept import Marks, left
from woodpecker.streaming.core.tables.base import VcidTable


class SizeTable(VcidTable[Marks]):
    """Holds by vcid what was written since offsets are counted and may still be stored."""

    def trim(self, vcid: int, before: int) -> None:
        """Subtract the bytes below the seq ``before``."""
        if vcid in self:
            self[vcid] = left(self[vcid], before)
