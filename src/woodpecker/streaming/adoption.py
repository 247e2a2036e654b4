"""Hands the snapshots that 0.6.0 listed in a user's log over to the service.

The coordinator runs this for a log of its own store, and a client for any other.
``core/replicas/adoption.py`` has the rules, and ``coordinator/replicas/adopting.py`` the other side.
"""

from collections.abc import Awaitable, Callable, Coroutine, Sequence
from dataclasses import replace
from typing import Any

from woodpecker.errors import Unavailable
from woodpecker.log.replicas.channel_snapshots import SnapshotLog
from woodpecker.log.rules.channel_snapshots import Listing, Owner
from woodpecker.streaming.core.replicas import adoption
from woodpecker.streaming.core.replicas.records import SnapshotHead
from woodpecker.streaming.requests.adoption import AdoptionStep, AdoptSnapshots

TRIES = 8

Ask = Callable[[AdoptSnapshots], Awaitable[AdoptionStep]]
Run = Callable[[Coroutine[Any, Any, Any]], Awaitable[Any]]


async def hand_over(
    log: SnapshotLog, owner: Owner, blank: AdoptSnapshots, ask: Ask, run: Run = lambda work: work
) -> None:
    """Have the service adopt what a log has for a replica, if anything. It is safe to repeat.

    Args:
        blank: the request with the fields that name the replica and the log.
        run: runs a call of the log on the event loop of its client.
    Raises: the errors of ``ask`` and of the store.
    """
    has_heads = False
    for _ in range(TRIES):
        is_fenced = await run(log.all_listings())
        if not (lists := adoption.lists_for(owner, log.name, is_fenced)):
            return
        first = lists[0]
        step = await ask(
            replace(
                blank,
                old_name=first.owner.replica,
                is_open=first.owner.channel == owner.channel and not is_fenced[first],
                has_heads=has_heads,
                heads=await run(_heads_of(log, lists)) if has_heads else (),
            )
        )
        if step.needs_fence:
            await run(log.fence(first))
        elif not step.needs_heads:
            return
        has_heads = True
    raise Unavailable(f"the snapshots of {owner} in log {log.name!r} keep changing: try again")


async def _heads_of(log: SnapshotLog, lists: Sequence[Listing]) -> list[SnapshotHead]:
    heads = []
    for listing in lists:
        sizes = await log.sizes(listing.owner)
        for snapshot in listing.kept:
            old = await log.head_if_intact(listing.owner, snapshot)
            if old is not None and (head := adoption.head_of(old, sizes)) is not None:
                heads.append(head)
    return heads
