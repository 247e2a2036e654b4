"""The users to whom subscriptions, queues and groups belong. ``core/access/ownership.py`` has the rule.

An owner's row goes when its object is deleted. An object without a row has no owner yet.

The fields of ``SetOwner`` are a stored format.
"""

from msgspec import Struct

from woodpecker.streaming.core.tables.base import CoordinatorTable, PerChannelTable


class SetOwner(Struct, frozen=True, kw_only=True):
    """Gives a subscription or queue its owner, or a Kafka group if ``channel`` is 0.

    The vcid is in the body and not in the column, so that the channel's readers skip the record.
    An empty ``owner`` removes the row.
    """

    channel: int
    name: str
    owner: str


class OwnerTable(PerChannelTable[str, str]):
    """The owners of subscriptions and queues, by the vcid of their partition and their name."""

    def set(self, key: tuple[int, str], owner: str) -> None:
        """Store an owner, or remove the row if it is ""."""
        if owner:
            self.put(key, owner)
        elif key in self:
            self.remove(key)


class GroupOwnerTable(CoordinatorTable[str]):
    """The owners of consumer groups and share groups, by name.

    A row may precede its group, whose first record is written only when a rebalance ends.
    """

    def set(self, name: str, owner: str) -> None:
        """Store an owner, or remove the row if it is ""."""
        if owner:
            self[name] = owner
        else:
            self.pop(name, None)
