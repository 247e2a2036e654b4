"""A small Kafka client that sends one request at a time, using the server's message tables."""

from __future__ import annotations

import asyncio
import itertools
import ssl
from collections.abc import Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass, field
from typing import Any, Self

from woodpecker.core.passes import user_pass
from woodpecker.core.scram import ClientStart, ScramError
from woodpecker.errors import InvalidRequest, Unavailable
from woodpecker.kafka.wire.apis import APIS
from woodpecker.kafka.wire.frames import SIZE, read_response, write_request
from woodpecker.kafka.wire.session_api import (
    ApiVersionsRequest,
    SaslAuthenticateRequest,
    SaslHandshakeRequest,
)
from woodpecker.kafka.wire.tables import Malformed
from woodpecker.kafka.wire.topics_api import MetadataRequest
from woodpecker.runtime.runtime import Runtime
from woodpecker.streaming.core.access import CLUSTER_USER

TIMEOUT_S = 30.0
MECHANISM = "SCRAM-SHA-256"
_BY_REQUEST = {api.request: api for api in APIS.values()}


@dataclass(frozen=True, slots=True)
class Login:
    """A user name and password for SCRAM, which proves the password without sending it."""

    user: str
    password: bytes = field(repr=False)


def logins_of(key: str, secrets: Sequence[bytes], *, acting_as: str = "") -> list[Login]:
    """Return the logins to try: the user's ``USER:KEY`` if given, else one per cluster secret.

    With ``acting_as``, the secrets are used and give only that user's permissions.

    Raises:
        InvalidRequest: The key is malformed.
    """
    if key and not acting_as:
        return [Login(user_pass(key).user, key.strip().rpartition(":")[2].encode())]
    name = f"{CLUSTER_USER}:{acting_as}" if acting_as else CLUSTER_USER
    return [Login(name, secret) for secret in secrets]


class KafkaClient:
    """Holds one connection to one broker: ``async with KafkaClient(host, port) as broker``.

    Every method raises Unavailable if the broker is unreachable, does not respond, or disconnects.
    """

    def __init__(
        self, host: str, port: int, *, name: str = "woodpecker", tls: ssl.SSLContext | None = None
    ) -> None:
        self.address = f"{host}:{port}"
        self._host, self._port = host, port
        self._name = name
        self._tls = tls
        self._numbers = itertools.count(1)
        self._reader: asyncio.StreamReader | None = None
        self._writer: asyncio.StreamWriter | None = None

    async def __aenter__(self) -> Self:
        try:
            async with asyncio.timeout(TIMEOUT_S):
                self._reader, self._writer = await asyncio.open_connection(
                    self._host, self._port, ssl=self._tls
                )
        except (OSError, TimeoutError) as error:
            raise Unavailable(
                f"no Kafka server answers at {self.address}: {str(error) or 'time-out'}"
            ) from error
        return self

    async def __aexit__(self, *exc: object) -> None:
        if self._writer is not None:
            # No request is under way, and an orderly end of TLS would wait for the broker.
            self._writer.transport.abort()
            with suppress(OSError):
                await self._writer.wait_closed()

    async def log_in(self, login: Login, nonce: str) -> None:
        """Log in with SCRAM.

        Raises:
            InvalidRequest: The broker rejected the login, and the connection cannot be used any
                more.
        """
        if (await self.ask(SaslHandshakeRequest(mechanism=MECHANISM))).error_code:
            raise InvalidRequest(f"the Kafka server at {self.address} does not offer {MECHANISM}")
        start = ClientStart(user=login.user, nonce=nonce)
        try:
            final = start.answer(await self._exchange(start.text), login.password)
            final.check(await self._exchange(final.text))
        except ScramError as error:
            why = str(error)
            if f"no user {CLUSTER_USER!r}" in why:
                why = "that member has an older version: update it, or give a user's key with WOODPECKER_KEY"
            raise InvalidRequest(f"cannot log in to Kafka at {self.address}: {why}") from None

    async def _exchange(self, text: str) -> str:
        answer = await self.ask(SaslAuthenticateRequest(auth_bytes=text.encode()))
        if answer.error_code:
            raise ScramError(answer.error_message or f"error {answer.error_code}")
        return bytes(answer.auth_bytes).decode(errors="replace")

    async def ask(self, request: Any, version: int | None = None) -> Any:  # noqa: ANN401  any message
        """Send a request and return the response. The version defaults to ``Api.usual``."""
        assert self._reader is not None
        assert self._writer is not None
        api = _BY_REQUEST[type(request)]
        version = api.usual if version is None else version
        number = next(self._numbers)
        self._writer.write(write_request(api.key, version, number, self._name, request))
        try:
            async with asyncio.timeout(TIMEOUT_S):
                (size,) = SIZE.unpack(await self._reader.readexactly(SIZE.size))
                data = memoryview(await self._reader.readexactly(size))
        except (OSError, EOFError, TimeoutError) as error:
            raise Unavailable(
                f"the Kafka server at {self.address} did not answer {api.name}: {str(error) or 'time-out'}"
            ) from error
        try:
            return read_response(api, version, data)
        except Malformed as error:
            raise Unavailable(f"{self.address} does not speak Kafka's protocol: {error}") from error


async def connect(
    stack: AsyncExitStack,
    address: tuple[str, int],
    logins: Sequence[Login],
    runtime: Runtime,
    tls: ssl.SSLContext | None = None,
) -> KafkaClient:
    """Open a connection that the broker will serve, and close it with ``stack``.

    It uses the first login that is accepted, or else none, because a broker without users need not
    know any of them.

    Raises:
        Unavailable: The broker is unreachable or does not respond.
        InvalidRequest: The broker requires a login and accepts none of these.
    """
    refused = None
    for login in logins:
        client = await stack.enter_async_context(KafkaClient(*address, tls=tls))
        try:
            await client.log_in(login, runtime.token())
        except InvalidRequest as error:
            refused = refused or error
        else:
            return client
    client = await stack.enter_async_context(KafkaClient(*address, tls=tls))
    # Kafka's protocol has no error for a missing login. A broker answers ApiVersions and then
    # closes the connection at the next request.
    await client.ask(ApiVersionsRequest())
    try:
        await client.ask(MetadataRequest(topics=[]))
    except Unavailable as error:
        if not isinstance(error.__cause__, EOFError | ConnectionError):
            raise
        raise refused or InvalidRequest(
            f"the Kafka server at {client.address} requires a login: give a user's key with WOODPECKER_KEY, the "
            "cluster's secret with WOODPECKER_SECRET_FILE, or its store with --store"
        ) from None
    return client
