"""Sends requests to the brokers of a cluster, and replaces the connections that break."""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack
from typing import Any, Self

from woodpecker.errors import Unavailable
from woodpecker.kafka.admin.client import KafkaClient
from woodpecker.kafka.admin.cluster import Address
from woodpecker.kafka.wire.topics_api import MetadataRequest, MetadataResponse, MetadataTopic

Connect = Callable[[AsyncExitStack, Address], Awaitable[KafkaClient]]
_Key = tuple[Address, bool]


class Router:
    """Holds the connections of a client that outlives its brokers. Use it in ``async with``.

    Each request is tried once, and raises the errors of ``KafkaClient.ask``. A Metadata response
    without brokers counts as no response.

    Args:
        connect: Opens a connection that closes with the given stack, and logs in.

    Attributes:
        brokers: The address of each broker by its id, from the latest ``metadata``.
    """

    def __init__(self, bootstrap: Sequence[Address], connect: Connect) -> None:
        self.brokers: dict[int, Address] = {}
        self._bootstrap = bootstrap
        self._last_reached = bootstrap[0]
        self._connect = connect
        self._clients: dict[_Key, KafkaClient] = {}
        self._stacks = defaultdict[_Key, AsyncExitStack](AsyncExitStack)
        self._connecting = defaultdict[_Key, asyncio.Lock](asyncio.Lock)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exc: object) -> None:
        for stack in list(self._stacks.values()):
            await stack.aclose()

    async def metadata(self, names: Sequence[str] | None = None) -> MetadataResponse:
        """Describe these topics, or all, and learn the addresses of the brokers."""
        answer: MetadataResponse = await self.ask_any(metadata_request(names))
        self.brokers = {broker.node_id: (broker.host, broker.port) for broker in answer.brokers}
        return answer

    async def ask_any(self, request: object) -> Any:  # noqa: ANN401  any message
        """Try the brokers in turn, beginning with the one that answered last."""
        errors = []
        for address in dict.fromkeys(
            [self._last_reached, *self.brokers.values(), *self._bootstrap]
        ):
            try:
                answer = await self._ask((address, False), request)
            except Unavailable as error:
                errors.append(error)
            else:
                self._last_reached = address
                return answer
        raise errors[0]

    async def ask(self, broker: int, request: object, *, may_wait: bool = False) -> Any:  # noqa: ANN401  any message
        """Ask one broker. A request that ``may_wait`` uses a second connection, to delay no other."""
        if broker not in self.brokers:
            raise Unavailable(f"broker {broker} has left its cluster")
        return await self._ask((self.brokers[broker], may_wait), request)

    async def _ask(self, key: _Key, request: object) -> object:
        async with self._connecting[key]:
            client = self._clients.get(key)
            if client is None or client.is_broken:
                await self._stacks[key].aclose()
                client = self._clients[key] = await self._connect(self._stacks[key], key[0])
        answer = await client.ask(request)
        # A broker that has not heard from its controller knows no topics either. Java's client
        # ignores such a response too.
        if isinstance(answer, MetadataResponse) and not answer.brokers:
            host, port = key[0]
            raise Unavailable(f"the Kafka server at {host}:{port} is starting or stopping")
        return answer


def metadata_request(names: Sequence[str] | None) -> MetadataRequest:
    """Build a Metadata request that creates no topic."""
    topics = None if names is None else [MetadataTopic(name=name) for name in names]
    return MetadataRequest(topics=topics, allow_auto_topic_creation=False)
