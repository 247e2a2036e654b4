"""Opens a log by name, and suggests the right command if the name belongs to a channel."""

from __future__ import annotations

from typing import TYPE_CHECKING

from woodpecker.errors import NotFound, WoodpeckerError

if TYPE_CHECKING:
    from woodpecker.client.client import Client
    from woodpecker.client.log import Log


async def open_log(client: Client, name: str, for_channels: str = "channel describe") -> Log:
    """Open a log.

    Args:
        for_channels: the command that does with a channel what this one does with a log.
    Raises: NotFound: there is none; it names that command if there is a channel of this name.
    """
    try:
        return await client.open_log(name)
    except NotFound:
        if not await _is_channel(client, name):
            raise
    raise NotFound(f"{name!r} is a channel, not a log: use `woodpecker {for_channels} {name}`")


async def _is_channel(client: Client, name: str) -> bool:
    from woodpecker.streaming.codec.records import VCHANNELS
    from woodpecker.streaming.core.records import Life
    from woodpecker.streaming.metadata.store import StreamRecords

    env = client.environment
    try:
        found = await StreamRecords(env.catalog.store, env.runtime).load(VCHANNELS.key(name))
    except WoodpeckerError:
        return False  # that there is no log is known, and enough
    return found.record is not None and found.record.state is Life.ACTIVE
