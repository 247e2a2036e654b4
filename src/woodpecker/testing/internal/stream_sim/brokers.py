"""What a node offers to programs that speak Kafka; the wire is left out."""

from __future__ import annotations

import functools
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass

from woodpecker import Client
from woodpecker.kafka.backend.groups import LedGroups
from woodpecker.kafka.backend.lookup import LedPartitions
from woodpecker.kafka.backend.topics import ask_home
from woodpecker.streaming.client.client import StreamingClient
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.node.service import StreamingNode


@dataclass(frozen=True, slots=True, kw_only=True)
class Side:
    """What the broker of one node works with."""

    partitions: LedPartitions
    groups: LedGroups


@asynccontextmanager
async def broker(
    store: Client, node: StreamingNode, client: StreamingClient
) -> AsyncIterator[Side]:
    """The node answers programs that speak Kafka. ``client``: on its machine."""
    records = StreamRecords(store.environment.catalog.store, node.runtime)
    async with client:
        env = client._env  # noqa: SLF001  as the broker has it
        groups = LedGroups(node, records, env.routing.owner, functools.partial(ask_home, env))
        groups.start()
        try:
            yield Side(partitions=LedPartitions(node, records), groups=groups)
        finally:
            await groups.close()
