"""Names those who still need the messages that a command is about to remove."""

import asyncio
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from woodpecker.base.runtime.waves import in_pool
from woodpecker.base.text import counted, first_few
from woodpecker.errors import WoodpeckerError

if TYPE_CHECKING:
    from woodpecker.streaming.client.client import StreamingClient

LOOK_S, AT_ONCE = 10.0, 32


def needed_by(labels: Iterable[str]) -> str:
    """End a question with the holders in a preview."""
    from woodpecker.streaming.core.removal import holder_of

    return _although([str(holder_of(label)) for label in labels])


def _although(holders: Sequence[str]) -> str:
    return f", although some are still needed by {first_few(holders)}" if holders else ""


async def needed_in(client: StreamingClient, names: Sequence[str]) -> str:
    """End a question about deleting these channels with their holders, as far as time allows."""
    from woodpecker.streaming.core.removal import holder_of

    found: dict[str, list[str]] = {}

    async def look(name: str) -> None:
        found[name] = await holders_of_deletion(client, name)

    with suppress(TimeoutError):
        async with asyncio.timeout(LOOK_S):
            await in_pool(look, names, AT_ONCE)
    text = _although(
        [f"{holder_of(one)} of {name}" for name in names for one in found.get(name, ())]
    )
    if unseen := len(names) - len(found):
        text += f" (the holders of {counted(unseen, 'channel')} could not be looked up in time)"
    return text


async def holders_of_deletion(client: StreamingClient, name: str) -> list[str]:
    """Return who needs messages of a channel. One that cannot be read must stay deletable."""
    from woodpecker.streaming.core.removal import HolderKind, MessageHold, Removal, labels_that_stop

    labels: list[str] = []
    with suppress(WoodpeckerError):
        channel = await client.open_channel(name)
        preview = await channel.trim("latest", dry_run=True, force=True, count_for_s=0)
        labels += preview.behind
        # A trim leaves the copies of redriven jobs, so its preview does not name their queues.
        for state in await channel.subscriptions():
            if (queue := state.queue) and (
                queue.waiting or queue.running or queue.delayed or queue.rejected
            ):
                kind = HolderKind.QUEUE if queue.holds_retention else HolderKind.SHARE_GROUP
                labels.append(MessageHold(kind, state.name).label)
    return list(labels_that_stop(Removal.DELETION, dict.fromkeys(labels)))
