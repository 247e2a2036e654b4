"""Reads and records the owners of subscriptions, queues and groups, without awaiting anything.

``core/access/ownership.py`` has the rule. Below feature level 12, nothing has an owner.
"""

from typing import Protocol

from woodpecker.streaming.core.batch_meta import BatchMeta, Body
from woodpecker.streaming.core.features import OWNERS
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.tables.owners import SetOwner
from woodpecker.streaming.node.sequencer import Sequencer


class Recording(Protocol):
    """The part of ``PchannelLeader`` that is needed to record an owner."""

    sequencer: Sequencer

    def write_record(self, body: Body) -> BatchMeta:
        """Apply a record to the fold and queue it for the log. Raises: Refused."""


def owner_in(fold: Fold, vcid: int, name: str) -> str | None:
    """Return the owner of a subscription or queue, as ``may_change`` takes it."""
    key = vcid, name
    # Until the subscriptions are migrated, any name may be that of a cursor.
    if key in fold.subscriptions or key in fold.queues or not fold.subscriptions.is_valid:
        return fold.owners.get(key, "")
    return None


def claim(leader: Recording, vcid: int, name: str, owner: str) -> BatchMeta | None:
    """Give a subscription or queue an owner, unless it has one [C1500]. Raises: Refused."""
    fold = leader.sequencer.fold
    if not owner or fold.features < OWNERS or owner_in(fold, vcid, name) != "":
        return None
    return leader.write_record(SetOwner(channel=vcid, name=name, owner=owner))


def set_group_owner(leader: Recording, name: str, owner: str) -> None:
    """Replace the owner of a group that the leader coordinates. Raises: Refused."""
    fold = leader.sequencer.fold
    if fold.features >= OWNERS and fold.group_owners.get(name, "") != owner:
        leader.write_record(SetOwner(channel=0, name=name, owner=owner))
