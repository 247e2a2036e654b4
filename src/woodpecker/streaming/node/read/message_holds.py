"""Gathers the holds on a partition that its own leader knows. ``core/removal.py`` judges them."""

from collections.abc import Iterable, Iterator

from woodpecker.streaming.core.removal import (
    NOT_HELD,
    HolderKind,
    Limit,
    MessageHold,
    Removal,
    limit_of,
)
from woodpecker.streaming.core.tables.queues import first_needed
from woodpecker.streaming.node.serving import Serving


async def load_holds(serving: Serving, vcid: int) -> None:
    """Prepare ``limit_for``. This rarely needs a request. Raises: the errors of the store."""
    await serving.letter_holds.release(vcid)
    await serving.subscriptions.load()


def limit_for(
    serving: Serving, vcid: int, removal: Removal, groups: Iterable[MessageHold] = ()
) -> Limit:
    """Return how far a removal may go until the caller next waits.

    Args:
        groups: the holds of Kafka's groups, which other logs store.
    """
    return limit_of(removal, [*_holds(serving, vcid), *groups])


def _holds(serving: Serving, vcid: int) -> Iterator[MessageHold]:
    fold = serving.sequencer.fold
    for name, position in serving.subscriptions.positions.held(vcid):
        yield MessageHold(HolderKind.SUBSCRIPTION, name, position)
    for key in fold.queues.keys_of(vcid):
        row = fold.queues[key]
        kind = HolderKind.QUEUE if row.settings.holds else HolderKind.SHARE_GROUP
        yield MessageHold(kind, key[1], offset=first_needed(row))
    if (offset := serving.letter_holds.lowest(vcid)) != NOT_HELD:
        yield MessageHold(HolderKind.BACKUP, "in progress", offset=offset)
    for (name, _), position in fold.holds.of(vcid).items():
        yield MessageHold(HolderKind.REPLICA, name, position)
