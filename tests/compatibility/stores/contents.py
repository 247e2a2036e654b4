"""What a store holds, as plain values that two versions can compare. Public names of the first version only."""

import hashlib
from typing import Any

import woodpecker as wp
from woodpecker.streaming import Standalone


async def contents_of(client: wp.Client, *, channels: bool = False) -> dict[str, Any]:
    """Every entry of every log, where its cursors stand; with ``channels`` every message of every channel."""
    if channels:
        async with Standalone(client) as service, service.connect() as streaming:
            names = await streaming.list_channels()
            return {f"channel {name}": await _channel(streaming, name) for name in names}
    names = [name for name in await client.list_logs() if not name.startswith("stream.")]
    return {name: await _log(client, name) for name in names}


async def _log(client: wp.Client, name: str) -> dict[str, Any]:
    log = await client.open_log(name)
    digest, count = hashlib.sha256(), 0
    async for entry in log.read():
        digest.update(repr((entry.seq, bytes(entry.payload), entry.headers)).encode())
        count += 1
    described = await log.describe()
    return {
        "earliest": await log.earliest(),
        "tail": await log.tail(),
        "entries": count,
        "sha256": digest.hexdigest(),
        "cursors": {lag.name: lag.lag for lag in described.cursors},
    }


async def _channel(streaming: wp.streaming.StreamingClient, name: str) -> dict[str, Any]:
    channel = await streaming.open_channel(name)
    digest, count = hashlib.sha256(), 0
    async for message in channel.consume(end="tail"):
        assert isinstance(message, wp.streaming.Message)
        seen = (message.key, message.type, message.properties, bytes(message.payload), message.tick)
        digest.update(repr((message.position.seq, message.position.index, *seen)).encode())
        count += 1
    return {"messages": count, "sha256": digest.hexdigest()}
