"""The ordinary subscriptions of the channels. ``core/subscriptions/cursors.py`` decides how they may change.

Below feature level 5 each subscription was a cursor of the log, which is a record in the metadata
store. The first leader after the upgrade copies them into this table.

- [C110] A client is told the state of a subscription only once that state is durable, and only by
  a leader that owned the log after the request arrived.
- [C111] The table is valid only after a record has said that the copy is complete. Until then each
  leader copies all cursors again, and afterwards none reads them.
- [C113] The cursors are deleted only when the copy would survive the loss of a buffer disk.
"""

from collections.abc import Container, Mapping

from msgspec.structs import replace

from woodpecker.streaming.core.subscriptions.records import (
    DeleteSubscription,
    Key,
    SetSubscription,
    SubscriptionRecord,
    SubscriptionRow,
    SubscriptionsMigrated,
)
from woodpecker.streaming.core.tables.base import PerChannelTable


class SubscriptionTable(PerChannelTable[str, SubscriptionRow]):
    """Holds each subscription by the vcid of its channel and its name.

    Attributes:
        subscriptions_from: the seq from which this table is valid, or -1 while the cursors are.
            It is 0 in a log that began at level 5.
        deleted_generation: the highest generation of any subscription that was deleted [C21].
    """

    def __init__(
        self,
        rows: Mapping[Key, SubscriptionRow] | None = None,
        *,
        subscriptions_from: int = -1,
        deleted_generation: int = 0,
    ) -> None:
        super().__init__(rows or {})
        self.subscriptions_from = subscriptions_from
        self.deleted_generation = deleted_generation

    @property
    def is_valid(self) -> bool:
        """Whether the subscriptions are in this table, and no longer in cursors [C111]."""
        return self.subscriptions_from >= 0

    def may_delete_cursors(self, safe: int) -> bool:
        """Return whether the cursors may go, if the log is safe below the seq ``safe`` [C113]."""
        return 0 <= self.subscriptions_from <= safe

    def apply(self, record: SubscriptionRecord, end: int, channels: Container[int]) -> None:
        """Apply the record that ends at the seq ``end``."""
        if isinstance(record, SubscriptionsMigrated):
            self.subscriptions_from = end
            return
        key = (record.channel, record.name)
        if isinstance(record, SetSubscription):
            if record.channel in channels:
                self.put(key, record.row)
        elif key not in self:
            return
        elif isinstance(record, DeleteSubscription):
            self.deleted_generation = max(self.deleted_generation, self.remove(key).generation)
        else:
            self[key] = replace(self[key], acknowledged=record.acknowledged)
