"""Checks the limits on partitions for requests with ``validate_only``, which change nothing."""

from __future__ import annotations

import asyncio

from woodpecker.kafka.context import RequestContext
from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.streaming.core.access.quotas import channels_problem, limited
from woodpecker.streaming.core.records import MOST_PARTITIONS


class DryRun:
    """Counts the topics of one request as if those that passed had been created or grown."""

    def __init__(self, context: RequestContext) -> None:
        self._context = context
        self._turn = asyncio.Lock()
        self._counts: dict[str, dict[str, int]] = {}  # partitions by quota and channel

    async def admit(self, name: str, partitions: int) -> None:
        """Check that the topic may have this many partitions in all. Raises: KafkaRefusal."""
        rules = self._context.authorizer.rules
        limits = [] if rules is None else list(limited(rules, name))
        async with self._turn:
            for names, most in limits:
                counts = await self._counts_under(names)
                if sum(counts.values()) - counts.get(name, 0) + partitions > most:
                    raise KafkaRefusal(
                        Error.POLICY_VIOLATION, channels_problem(names, most).message
                    )
            if partitions > MOST_PARTITIONS:
                text = f"{partitions} partitions: give 1 to {MOST_PARTITIONS}"
                raise KafkaRefusal(Error.INVALID_REQUEST, text)
            for names, _ in limits:
                self._counts[names][name] = partitions

    async def _counts_under(self, names: str) -> dict[str, int]:
        # An exact name covers only the topic itself, so it needs no listing.
        if names.endswith("*") and names not in self._counts:
            self._counts[names] = dict(await self._context.topics.partition_counts(names[:-1]))
        return self._counts.setdefault(names, {})
