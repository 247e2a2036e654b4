"""Counts a channel's messages by their offsets, which takes no longer for a large channel."""

from __future__ import annotations

from datetime import datetime
from typing import TYPE_CHECKING, Literal

from woodpecker.base.runtime.waves import in_pool
from woodpecker.errors import WoodpeckerError

if TYPE_CHECKING:
    from woodpecker.streaming.client.channel import Channel
    from woodpecker.streaming.client.client import StreamingClient

PARTITIONS_AT_ONCE = 16
# Only the first message is needed, so the server should not read far ahead.
CREDIT_BYTES = 64 << 10


async def count_offsets(
    client: StreamingClient, channel: Channel, since: datetime
) -> tuple[int, int] | None:
    """Return how many offsets a channel keeps, and how many of them it got since a time.

    Returns None if the service does not tell this client, or some messages have no offsets.
    """
    parts = [channel.partition(number) for number in range(channel.partitions)]
    try:
        starts = await in_pool(lambda one: _first(one, "earliest"), parts, PARTITIONS_AT_ONCE)
        recent = await in_pool(lambda one: _first(one, since), parts, PARTITIONS_AT_ONCE)
        # The ends are read last, so that none lies before a start.
        ends = await _ends(client, parts)
    except (WoodpeckerError, LookupError):
        return None

    def up_to_ends(firsts: list[int | None]) -> int:
        return sum(end - one for one, end in zip(firsts, ends, strict=True) if one is not None)

    return up_to_ends(starts), up_to_ends(recent)


async def _first(part: Channel, start: datetime | Literal["earliest"]) -> int | None:
    """Return the offset of the first message from ``start`` on, or None if there is no message."""
    async with part.consume(start, end="tail", credit_bytes=CREDIT_BYTES) as messages:
        async for message in messages:
            if message.offset is None:
                raise LookupError(f"the messages of {part.name!r} have no offsets")
            return message.offset
    return None


async def _ends(client: StreamingClient, parts: list[Channel]) -> list[int]:
    """Return the offset of each partition's next message. Raises: KeyError: a log has none."""
    from woodpecker.streaming.client.connection.calls import ask_owner
    from woodpecker.streaming.requests.groups import ListEnds

    ends: dict[int, int] = {}
    for part in sorted(parts, key=lambda one: one.vcid):
        # One answer usually covers all partitions in that log.
        if part.vcid not in ends:
            request = ListEnds(pchannel=part.pchannel, after=part.vcid - 1)
            page = await ask_owner(client.environment, part.pchannel, request, "count messages")
            ends.update(zip(page.vcids, page.ends, strict=True))
    return [ends[part.vcid] for part in parts]
