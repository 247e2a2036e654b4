"""The Kafka offsets of the channels. ``core/offsets.py`` explains how they are counted."""

from __future__ import annotations

from msgspec import structs

from woodpecker.streaming.core.batch_meta import BatchMeta
from woodpecker.streaming.core.offsets import Offsets, counted, delivered
from woodpecker.streaming.core.tables.base import VcidTable


class OffsetTable(VcidTable[Offsets]):
    """Holds the next offset of each channel by vcid. It is empty until counting begins."""

    def advance(self, meta: BatchMeta) -> None:
        """Count the messages that the batch delivers."""
        vcid = meta.column.vcid
        self[vcid] = counted(self[vcid], meta, delivered(meta.column.body, meta.count))

    def cut(self, vcid: int, start: int) -> None:
        """Remove the offsets below ``start``."""
        if vcid in self and start > self[vcid].start:
            self[vcid] = structs.replace(self[vcid], start=start)
