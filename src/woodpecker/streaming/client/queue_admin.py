"""Describes and changes a shared subscription in all partitions of its channel."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from woodpecker.errors import InvalidRequest, NotFound
from woodpecker.streaming.client.queue_state import QueueState, state_of, total_of
from woodpecker.streaming.client.subscription_admin import SubscriptionAdmin
from woodpecker.streaming.queue_requests import QueueReport


async def describe_queue(parts: Sequence[SubscriptionAdmin], name: str) -> QueueState:
    """Return the sum over the partitions. Raises: NotFound, InvalidRequest, Unavailable."""
    return total_of([state_of(report) for _, report in await _reports(parts, name)])


async def _reports(
    parts: Sequence[SubscriptionAdmin], name: str
) -> list[tuple[SubscriptionAdmin, QueueReport]]:
    """Return the partitions that have the queue. New ones lack it until a worker connects."""
    if not isinstance(name, str) or not name:
        raise InvalidRequest(f"a subscription name must be a non-empty str, not {name!r}")
    lists = await asyncio.gather(*(part.queues(name) for part in parts))
    found = [(part, one) for part, reports in zip(parts, lists, strict=True) for one in reports]
    if found:
        return found
    if any(state.cursor == name for state in await parts[0].states()):
        raise InvalidRequest(
            f"subscription {name!r} is not shared, so it has no workers, settings or dead letters"
        )
    channel = parts[0].channel
    raise NotFound(
        f"channel {channel!r} has no subscription {name!r}: "
        f"see `woodpecker subscription list {channel}`"
    )
