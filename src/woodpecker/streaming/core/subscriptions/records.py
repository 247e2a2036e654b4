"""The log records and stored rows of ordinary subscriptions.

A subscription is named by its channel's vcid and its own name. As with queues, the records carry
the vcid in their body and not in their column, so that the channel's readers skip them.
The fields of every ``Struct`` below are a stored format.
"""

from msgspec import Struct

from woodpecker.streaming.core.subscriptions.cursors import CursorRecord
from woodpecker.streaming.core.values import Position, Where

Key = tuple[int, str]  # the vcid and the name of a subscription


class Acknowledged(Struct, frozen=True, array_like=True, gc=False):
    """The messages that a subscription has acknowledged.

    Attributes:
        done: the seq, index, tick, low and term of the position below which all are acknowledged.
        ranges: the seq and index of the first and of the last message of each range above it.
    """

    done: tuple[int, int, int, int, int]
    ranges: tuple[tuple[int, int, int, int], ...]


class SubscriptionRow(Struct, frozen=True, kw_only=True, array_like=True):
    """The stored form of a ``CursorRecord``."""

    generation: int
    holder: str
    nonce: str
    where: Where
    acknowledged: Acknowledged


class SetSubscription(Struct, frozen=True, kw_only=True):
    """Creates a subscription or replaces its row, for an attach, a reset or the migration."""

    channel: int
    name: str
    row: SubscriptionRow


class SubscriptionProgress(Struct, frozen=True, kw_only=True):
    """Stores a commit. Unlike ``SetSubscription``, it does not repeat the holder and the filter."""

    channel: int
    name: str
    acknowledged: Acknowledged


class DeleteSubscription(Struct, frozen=True, kw_only=True):
    """Deletes a subscription."""

    channel: int
    name: str


class SubscriptionsMigrated(Struct, frozen=True):
    """Says that all subscriptions were copied from the log's cursors into the fold [C111]."""


SubscriptionRecord = (
    SetSubscription | SubscriptionProgress | DeleteSubscription | SubscriptionsMigrated
)


def record_of(
    key: Key, before: CursorRecord | None, after: CursorRecord
) -> SetSubscription | SubscriptionProgress:
    """Return the log record that changes a subscription from ``before`` to ``after``."""
    vcid, name = key
    done = after.done
    acknowledged = Acknowledged(
        (done.seq, done.index, done.tick, done.low, done.term),
        tuple((first.seq, first.index, last.seq, last.index) for first, last in after.ranges),
    )
    if before is not None and before.generation == after.generation:
        return SubscriptionProgress(channel=vcid, name=name, acknowledged=acknowledged)
    row = SubscriptionRow(
        generation=after.generation,
        holder=after.holder,
        nonce=after.nonce,
        where=after.where,
        acknowledged=acknowledged,
    )
    return SetSubscription(channel=vcid, name=name, row=row)


def state_of(row: SubscriptionRow) -> CursorRecord:
    """Return the subscription that a row stores."""
    return CursorRecord(
        done=Position(*row.acknowledged.done),
        generation=row.generation,
        holder=row.holder,
        nonce=row.nonce,
        ranges=tuple(
            (Position(*span[:2]), Position(*span[2:])) for span in row.acknowledged.ranges
        ),
        where=row.where,
    )
