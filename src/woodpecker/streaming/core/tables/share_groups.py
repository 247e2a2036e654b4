"""The share groups that this log's leader coordinates."""

from __future__ import annotations

from woodpecker.streaming.core.groups.share import ShareGroup, ShareRecord, after_record
from woodpecker.streaming.core.tables.base import CoordinatorTable


class ShareGroupTable(CoordinatorTable[ShareGroup]):
    """Has a row for each share group, and for each name that has settings."""

    def apply(self, record: ShareRecord) -> None:
        """Change the group that the record names."""
        after = after_record(self.get(record.group, ShareGroup()), record)
        if after == ShareGroup():
            self.pop(record.group, None)
        else:
            self[record.group] = after
