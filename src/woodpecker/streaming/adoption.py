"""Moves the snapshots that version 0.6.0 saved into the care of the coordinator.

That version kept a replica's list of snapshots in a log of the user, whereas the coordinator keeps
it now. The coordinator *adopts* an old list by copying its entries into the replica's record.

The old log may be in a store that only a client can reach. So whoever can reach it calls
``hand_over``, and the coordinator tells that caller what to do next. An adoption takes three requests:

1. The caller reports that the log has a list. Usually there is nothing to adopt, and that is all.
   Otherwise the coordinator asks for the *heads*, which say what each snapshot contains.
2. The caller sends the heads. If the coordinator wants the snapshots, it asks for a *fence*, which
   keeps a node of 0.6.0 from changing the list any more.
3. The caller fences the list and sends the heads again, because they may have changed until then.
   The coordinator stores them.

``core/replicas/adoption.py`` has the rules, and ``coordinator/replicas/adopting.py`` the answers.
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

MOST_REQUESTS = 8  # three are enough, unless others change the list meanwhile

Ask = Callable[[AdoptSnapshots], Awaitable[AdoptionStep]]
Run = Callable[[Coroutine[Any, Any, Any]], Awaitable[Any]]


async def hand_over(
    log: SnapshotLog,
    owner: Owner,
    template: AdoptSnapshots,
    ask: Ask,
    run: Run = lambda work: work,
) -> None:
    """Have the coordinator adopt a replica's old snapshots, if it has any. It is safe to repeat.

    Args:
        log: the user's log that may have them.
        owner: identifies the replica, as 0.6.0 did.
        template: a request in which only the replica and the log are filled in.
        ask: sends a request to the coordinator.
        run: runs a call of the log on the event loop of its client.
    Raises: the errors of ``ask`` and of the store.
    """
    sends_heads = False
    for _ in range(MOST_REQUESTS):
        is_fenced = await run(log.all_listings())
        listings = adoption.lists_for(owner, log.name, is_fenced.keys())
        if not listings:
            return
        # A channel that was restored under a new name may have only the list of its original,
        # which is not its own to fence.
        first = listings[0]
        is_own = first.owner.channel == owner.channel
        request = replace(
            template,
            old_name=first.owner.replica,
            is_open=is_own and not is_fenced[first],
            has_heads=sends_heads,
            heads=await run(_heads_of(log, listings)) if sends_heads else (),
        )
        answer = await ask(request)
        if not (answer.needs_heads or answer.needs_fence):
            return
        if answer.needs_fence:
            await run(log.fence(first))
        sends_heads = True
    raise Unavailable(f"the snapshots of {owner} in log {log.name!r} keep changing: try again")


async def _heads_of(log: SnapshotLog, listings: Sequence[Listing]) -> list[SnapshotHead]:
    """Read the heads of the listed snapshots, and leave out those that are damaged or incomplete."""
    heads = []
    for listing in listings:
        sizes = await log.sizes(listing.owner)
        for snapshot in listing.kept:
            old = await log.head_if_intact(listing.owner, snapshot)
            if old is not None and (head := adoption.head_of(old, sizes)) is not None:
                heads.append(head)
    return heads
