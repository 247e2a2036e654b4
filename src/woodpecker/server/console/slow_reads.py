"""Limits how long a request waits for messages, and names the quotas that may have delayed it."""

import asyncio
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager

from woodpecker.errors import Unavailable, WoodpeckerError
from woodpecker.server.console.backend import Backend
from woodpecker.streaming.client.channel import Channel
from woodpecker.streaming.core.access.grants import possible_topic, quotas_of

# A request stops waiting for a slow or unreachable partition after this long.
WAIT_S = 8.0
RULES_S = 1.0


@asynccontextmanager
async def in_time(backend: Backend, channel: Channel, wait_s: float = 0) -> AsyncIterator[None]:
    """Give the reads of ``channel`` in the block ``wait_s`` or ``WAIT_S``. Raises: Unavailable."""
    wait_s = wait_s or WAIT_S
    try:
        async with asyncio.timeout(wait_s):
            yield
    except TimeoutError:
        raise await too_slow(backend, channel, wait_s) from None


async def too_slow(backend: Backend, channel: Channel, wait_s: float) -> Unavailable:
    """Return the error for a channel or a partition that could not be read in time."""
    advice = await quota_notice(backend, channel) or "try again, and check `woodpecker status`"
    return Unavailable(f"channel {channel.name!r} could not be read within {wait_s:g} s: {advice}")


async def quota_notice(backend: Backend, channel: Channel) -> str:
    """Name the quotas on reading a channel or a partition, or return "" if none is known."""
    try:
        async with asyncio.timeout(RULES_S):
            rules = await backend.rules()
    except TimeoutError, WoodpeckerError:
        return ""
    limits = {
        f"the quota {names!r} to {quota.read_bytes_s:,} bytes/s": None
        for name, topic in _names(channel)
        for names, quota in quotas_of(rules, name, topic)
        if quota.read_bytes_s
    }
    if not limits:
        return ""
    return (
        f"reading is limited by {' and by '.join(limits)}, which the console shares with all "
        "consumers. Try again when they read less, or raise --read-rate with `woodpecker quota set`"
    )


def _names(channel: Channel) -> Iterable[tuple[str, str]]:
    """Yield each partition's name, and its topic if that has another name."""
    for part in map(channel.partition, range(channel.partitions)):
        yield part.name, possible_topic(part.name) if part.partition_number else ""
