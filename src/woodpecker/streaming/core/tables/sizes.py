"""How many bytes each channel keeps, for storage quotas. ``core/archive/kept.py`` has the arithmetic."""

from __future__ import annotations

from woodpecker.streaming.core.archive.kept import Marks, left, written
from woodpecker.streaming.core.batch_meta import BatchMeta
from woodpecker.streaming.core.tables.base import VcidTable


class SizeTable(VcidTable[Marks]):
    """Holds by vcid what was written since offsets are counted and may still be stored."""

    def add_batch(self, meta: BatchMeta, retention_age_s: int | None) -> None:
        """Add the bytes of a batch, and subtract those that have expired by its tick."""
        marks = self.get(meta.column.vcid, ())
        if marks and retention_age_s is not None:
            marks = left(marks, 0, meta.tick - retention_age_s * 1_000_000)
        self[meta.column.vcid] = written(marks, meta.seq, meta.end, meta.tick, meta.size_bytes)

    def trim(self, vcid: int, before: int) -> None:
        """Subtract the bytes below the seq ``before``."""
        if vcid in self:
            self[vcid] = left(self[vcid], before)
