"""The members of the groups that use Kafka's consumer protocol."""

from __future__ import annotations

from woodpecker.streaming.core.batch_meta import Commit, Forget, Rebalance
from woodpecker.streaming.core.groups.members import ConsumerGroup, MemberRecord, after_record
from woodpecker.streaming.core.groups.records import WITHOUT_MEMBERS
from woodpecker.streaming.core.tables.base import CoordinatorTable
from woodpecker.streaming.core.tables.groups import GroupTable


class ConsumerGroupTable(CoordinatorTable[ConsumerGroup]):
    """Has a row for each group whose latest members used that protocol, even if all have left."""

    def apply(self, record: MemberRecord, groups: GroupTable, tick: int) -> None:
        """Change a member. The group's row in ``groups`` notes the time, for its expiry."""
        self[record.group] = after_record(self.get(record.group, ConsumerGroup()), record)
        groups.apply(Rebalance(group=record.group, generation=WITHOUT_MEMBERS), tick)

    def follow(self, record: Commit | Rebalance | Forget, groups: GroupTable) -> None:
        """Drop the row of a group that this record has deleted or made a classic one."""
        if isinstance(record, Rebalance) or record.group not in groups:
            self.pop(record.group, None)
