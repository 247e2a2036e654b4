"""The Kafka server of a simulated node."""

from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING

from woodpecker import Client
from woodpecker.kafka.assembly import start_backend
from woodpecker.kafka.backend.lookup import LedPartitions
from woodpecker.kafka.broker_settings import BrokerSettings
from woodpecker.kafka.context import RequestContext
from woodpecker.kafka.server import KafkaServer
from woodpecker.kafka.topics.values import BrokerAddress
from woodpecker.streaming.client.client import StreamingClient
from woodpecker.streaming.member import Member
from woodpecker.streaming.metadata.store import StreamRecords

if TYPE_CHECKING:
    from woodpecker.kafka.backend.groups import LedGroups


@dataclass(frozen=True, slots=True, kw_only=True)
class Side:
    """One node's broker. Clients either call its back end, or connect to its server."""

    member: Member
    server: KafkaServer
    partitions: LedPartitions
    groups: LedGroups


class SlotBrokers:
    """Lists the slot ``n1`` as broker 1, whether it is alive or not."""

    cluster_id = "simulated"

    def __init__(self, count: int) -> None:
        self._all = [BrokerAddress(number=n, node=f"n{n}", host="", port=0) for n in range(count)]

    async def all(self, listener: str) -> Sequence[BrokerAddress]:
        """Return every slot."""
        return self._all

    async def answers(self, node: str) -> bool:
        """Leave it to the client to find out."""
        return True


@asynccontextmanager
async def broker(
    store: Client, member: Member, client: StreamingClient, brokers: int
) -> AsyncIterator[Side]:
    """Serve Kafka's clients on a member. ``client`` must be on the same machine."""
    runtime = store.environment.runtime
    records = StreamRecords(store.environment.catalog.store, runtime)
    async with client, AsyncExitStack() as parts:
        env = client._env
        context: RequestContext = start_backend(
            parts, member, env, records, SlotBrokers(brokers), BrokerSettings(auto_create=False)
        )
        server = KafkaServer(runtime)
        parts.push_async_callback(server.close)
        await server.serve(context)
        yield Side(
            member=member, server=server, partitions=context.partitions, groups=context.groups
        )
