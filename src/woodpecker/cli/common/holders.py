"""Names those who still need the messages that a command is about to remove."""

from collections.abc import Iterable
from contextlib import suppress
from typing import TYPE_CHECKING

from woodpecker.base.text import first_few
from woodpecker.errors import WoodpeckerError

if TYPE_CHECKING:
    from woodpecker.streaming.client.client import StreamingClient


def needed_by(labels: Iterable[str]) -> str:
    """End a question with the holders in a preview."""
    from woodpecker.streaming.core.removal import holder_of

    holders = [str(holder_of(label)) for label in labels]
    return f", although some are still needed by {first_few(holders)}" if holders else ""


async def holders_of_deletion(client: StreamingClient, name: str) -> list[str]:
    """Return who needs messages of a channel. One that cannot be read must stay deletable."""
    from woodpecker.streaming.core.removal import Removal, labels_that_stop

    with suppress(WoodpeckerError):
        channel = await client.open_channel(name)
        preview = await channel.trim("latest", dry_run=True, force=True, count_for_s=0)
        return list(labels_that_stop(Removal.DELETION, preview.behind))
    return []
