"""Where the removed messages of each channel end. ``core/read/start.py`` has the rules."""

from __future__ import annotations

from woodpecker.streaming.core.batch_meta import Cut, ExactCut
from woodpecker.streaming.core.tables.base import VcidTable


class StartTable(VcidTable[tuple[int, int]]):
    """Holds by vcid the seq and index after the last removed message, if a record has named them."""

    def apply(self, vcid: int, cut: Cut, seq: int, offset: int) -> None:
        """Apply a record to a channel that began at ``seq`` and ``offset`` before it."""
        if isinstance(cut, ExactCut):
            if vcid in self or (cut.before >= seq and cut.offset >= offset):
                self[vcid] = max(self.get(vcid, cut.removed_end), cut.removed_end)
        elif cut.before > seq or cut.offset > offset:
            self.pop(vcid, None)
