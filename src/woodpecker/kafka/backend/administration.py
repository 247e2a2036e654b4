"""Serves Kafka's tools that administer the cluster."""

from collections.abc import Mapping

from woodpecker.kafka.backend.topics import ChannelTopics
from woodpecker.kafka.topics.replicas import FACTOR
from woodpecker.streaming.node.service import StreamingNode
from woodpecker.streaming.requests import ChangeChannel
from woodpecker.streaming.requests.modes import CheckMode
from woodpecker.streaming.requests.retention import (
    GetDefaultRetention,
    SetDefaultRetention,
)


class ClusterAdministration:
    """Passes changes to the coordinator, and measures the partitions of one node.

    Requests to the coordinator can raise KafkaRefusal.
    """

    def __init__(self, node: StreamingNode, topics: ChannelTopics) -> None:
        self._node = node
        self._ask = topics.ask

    async def default_retention_ms(self) -> int | None:
        """Return the cluster's default retention, or None if none is set."""
        found = await self._ask(GetDefaultRetention(), "read the default retention")
        return found.retention_ms

    async def set_default_retention_ms(self, retention_ms: int | None) -> None:
        """Set the default retention, or remove it with None."""
        request = SetDefaultRetention(retention_ms=retention_ms)
        await self._ask(request, "set the default retention", changes=True)

    async def mode_problem(self, mode: str) -> str:
        """Say why a new topic cannot have this mode, or return ""."""
        return (await self._ask(CheckMode(mode=mode), "check the mode")).problem

    async def set_replication_factor(self, topic: str, factor: int) -> None:
        """Change the replication factor that a topic reports."""
        request = ChangeChannel(name=topic, attributes=((FACTOR, str(factor)),))
        await self._ask(request, f"change topic {topic!r}", changes=True)

    async def stored_bytes(self) -> Mapping[int, int]:
        """Return by vcid the size of each partition that this member leads."""
        sizes: dict[int, int] = {}
        for owner in list(self._node.owners.values()):
            if (leader := owner.serving) is not None:
                sizes |= leader.sequenced.stored_bytes(leader.earliest)
                await self._node.runtime.sleep_ms(0)
        return sizes
