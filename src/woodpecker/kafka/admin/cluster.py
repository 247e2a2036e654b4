"""The connections of an administrative client to all brokers of a cluster."""

import asyncio
import ssl
from collections.abc import Sequence
from contextlib import AsyncExitStack
from typing import Any, Self

from woodpecker.base.runtime.runtime import Runtime, SystemRuntime
from woodpecker.base.security.tokens import TokenLogin
from woodpecker.errors import Unavailable
from woodpecker.kafka.admin.client import KafkaClient, Login, connect
from woodpecker.kafka.groups.values import ADMIN_CLIENT
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.topics_api import MetadataRequest

Address = tuple[str, int]


class Admin:
    """Discovers the brokers, and connects to each when it is first needed. Use it in ``async with``.

    Args:
        brokers: Bootstrap addresses, of which one must be reachable.
        logins: The logins to try, in order, at each broker.
    """

    def __init__(
        self,
        brokers: Sequence[Address],
        *,
        tls: ssl.SSLContext | None = None,
        runtime: Runtime | None = None,
        logins: Sequence[Login | TokenLogin] = (),
    ) -> None:
        self._logins = logins
        self._brokers = list(brokers)
        self._tls = tls
        self._runtime = runtime or SystemRuntime()
        self._stack = AsyncExitStack()
        self._clients: dict[Address, KafkaClient] = {}

    async def __aenter__(self) -> Self:
        """Discover all brokers. Raise InvalidRequest if no login is accepted."""
        try:
            await self._find_brokers()
        except BaseException:
            await self._stack.aclose()
            raise
        return self

    async def _find_brokers(self) -> None:
        for broker in self._brokers:
            try:
                answer = await self._ask(broker, MetadataRequest(topics=[]))
            except Unavailable:
                if broker == self._brokers[-1]:
                    raise
                continue
            self._brokers = [(node.host, node.port) for node in answer.brokers]
            break

    async def __aexit__(self, *exc: object) -> None:
        await self._stack.aclose()

    async def _list(
        self, brokers: Sequence[Address], request: object, version: int | None = None
    ) -> dict[Address, Any]:
        """Ask the brokers at once, so that a log cannot move from a later one to an earlier one."""
        asking = (self._ask(broker, request, version) for broker in brokers)
        answers = await asyncio.gather(*asking, return_exceptions=True)
        for answer in answers:
            if isinstance(answer, BaseException):
                raise answer
        return dict(zip(brokers, answers, strict=True))

    async def _ask(self, broker: Address, request: Any, version: int | None = None) -> Any:  # noqa: ANN401  any message
        if broker not in self._clients:
            self._clients[broker] = await connect(
                self._stack, broker, self._logins, self._runtime, self._tls, ADMIN_CLIENT
            )
        return await self._clients[broker].ask(request, version)


def error_name(code: int) -> str:
    """Return Kafka's name for an error code."""
    try:
        return Error(code).name
    except ValueError:
        return f"error {code}"
