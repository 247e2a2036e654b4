"""Opens a log by name, and says what to type instead if the name is a channel's or a pchannel's."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING

from woodpecker.errors import NotFound, WoodpeckerError

if TYPE_CHECKING:
    from woodpecker.log.client import Client
    from woodpecker.log.handle import Log
    from woodpecker.log.rules.manifest import Manifest


async def open_log(client: Client, name: str, for_channels: str = "channel describe") -> Log:
    """Open a log.

    Args:
        for_channels: the command that does with a channel what this one does with a log.
    Raises: NotFound: there is none. It names that command if there is a channel of this name, or
        the full name of one of the service's logs.
    """
    async with _explaining_names(client, name, for_channels):
        return await client.open_log(name)


async def read_manifest(client: Client, name: str) -> Manifest:
    """Read a log's manifest. Raises: NotFound, as ``open_log`` does."""
    async with _explaining_names(client, name):
        return await client.environment.catalog.read(name)


@asynccontextmanager
async def _explaining_names(
    client: Client, name: str, for_channels: str = "channel describe"
) -> AsyncIterator[None]:
    """Replace the error for a missing log if its name means something else."""
    try:
        yield
    except NotFound:
        if await _is_channel(client, name):
            text = f"{name!r} is a channel, not a log: use `woodpecker {for_channels} {name}`"
        elif log := await _log_of_pchannel(client, name):
            text = f"{name!r} is the service's short name for the log {log!r}: use that name here"
        else:
            raise
        raise NotFound(text) from None


async def _log_of_pchannel(client: Client, name: str) -> str:
    from woodpecker.streaming.codec.records import PCHANNELS
    from woodpecker.streaming.metadata.store import StreamRecords

    env = client.environment
    try:
        found = await StreamRecords(env.catalog.store, env.runtime).load(PCHANNELS.key(name))
    except WoodpeckerError:
        return ""
    return "" if found.record is None else found.record.log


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
