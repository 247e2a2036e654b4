"""A client's connection to one broker, Kafka's or our own, using the server's message tables."""

import asyncio
import itertools
import math
import ssl
from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import field
from typing import Any, Self

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.security.passes import user_pass
from woodpecker.base.security.scram import HASHES, ClientStart, ScramError
from woodpecker.base.security.tokens import TokenLogin, check_private
from woodpecker.errors import InvalidRequest, Unavailable
from woodpecker.kafka.wire.apis import APIS, Api
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.frames import SIZE, read_response, write_request
from woodpecker.kafka.wire.oauthbearer import ACKNOWLEDGEMENT, OAUTHBEARER, write_first
from woodpecker.kafka.wire.session_api import (
    ApiVersionsRequest,
    SaslAuthenticateRequest,
    SaslHandshakeRequest,
)
from woodpecker.kafka.wire.tables import Malformed
from woodpecker.kafka.wire.topics_api import MetadataRequest
from woodpecker.streaming.core.access.names import CLUSTER_USER

TIMEOUT_S = 30.0
MECHANISM = "SCRAM-SHA-256"
PLAIN = "PLAIN"
MECHANISMS = (PLAIN, *HASHES)
# A connection is replaced after this part of the session lifetime that the broker has given it.
REPLACE_AFTER = 0.7
# The first bytes of a TLS alert or an HTTP response would be read as a larger size than this.
RESPONSE_MAX_BYTES = 256 << 20
_BY_REQUEST = {api.request: api for api in APIS.values()}


class NotOffered(InvalidRequest):
    """Reports that a broker is too old for a request."""


@dataclass(frozen=True, slots=True)
class Login:
    """A user name and password for SASL. SCRAM proves the password, while PLAIN sends it."""

    user: str
    password: bytes = field(repr=False)
    mechanism: str = MECHANISM


def logins_of(key: str, secrets: Sequence[bytes], *, acting_as: str = "") -> list[Login]:
    """Return the logins to try: the user's ``USER:KEY`` if given, else one per cluster secret.

    With ``acting_as``, the secrets are used and give only the permissions of that ``caller_text``.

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
        self,
        host: str,
        port: int,
        *,
        name: str = "woodpecker",
        tls: ssl.SSLContext | None = None,
        timeout_s: float = TIMEOUT_S,
    ) -> None:
        self.address = f"{host}:{port}"
        self._host, self._port = host, port
        self._name = name
        self._tls = tls
        self._timeout_s = timeout_s
        self._has_failed = False
        self._replace_at_s = math.inf
        self._offered: dict[int, range] | None = None
        self._reading = asyncio.Lock()
        self._numbers = itertools.count(1)
        self._reader: asyncio.StreamReader | None = None
        self._writer: asyncio.StreamWriter | None = None

    async def __aenter__(self) -> Self:
        try:
            async with asyncio.timeout(self._timeout_s):
                self._reader, self._writer = await asyncio.open_connection(
                    self._host, self._port, ssl=self._tls
                )
        except (OSError, TimeoutError) as error:
            raise Unavailable(
                f"no Kafka server answers at {self.address}: {str(error) or 'time-out'}"
            ) from error
        return self

    @property
    def is_broken(self) -> bool:
        """Whether a request has failed or was cancelled, or the broker will soon end the session."""
        return self._has_failed or asyncio.get_running_loop().time() >= self._replace_at_s

    async def __aexit__(self, *exc: object) -> None:
        if self._writer is None:
            return
        try:
            if self.is_broken and not self._has_failed:
                # The session still lasts for the requests that are under way.
                async with self._reading:
                    pass
        finally:
            # An orderly end of TLS would wait for the broker.
            self._writer.transport.abort()
        with suppress(OSError):
            await self._writer.wait_closed()

    async def log_in_with_token(self, token: str, extensions: Mapping[str, str]) -> None:
        """Log in with OAUTHBEARER. Raises: as ``log_in``."""
        await self._choose(OAUTHBEARER)
        try:
            # By RFC 7628, the broker sends its objection as a challenge, which must be answered.
            if objection := await self._exchange(write_first(token, dict(extensions))):
                await self._exchange(ACKNOWLEDGEMENT)
                raise ScramError(objection)
        except ScramError as error:
            why = str(error).replace(token, "(the token)")
            raise InvalidRequest(f"cannot log in to Kafka at {self.address}: {why}") from None

    async def _choose(self, mechanism: str) -> None:
        handshake = await self.ask(SaslHandshakeRequest(mechanism=mechanism))
        if handshake.error_code:
            offered = ", ".join(handshake.mechanisms) or "no SASL login on this port"
            raise InvalidRequest(
                f"the Kafka server at {self.address} does not offer {mechanism}: it has {offered}"
            )

    async def log_in(self, login: Login, nonce: str) -> None:
        """Log in with SASL.

        Raises:
            InvalidRequest: The broker rejected the login, and the connection cannot be used any
                more.
        """
        await self._choose(login.mechanism)
        try:
            if login.mechanism == PLAIN:
                await self._exchange(f"\0{login.user}\0{login.password.decode()}")
                return
            start = ClientStart(user=login.user, nonce=nonce)
            challenge = await self._exchange(start.text)
            final = start.answer(challenge, login.password, HASHES[login.mechanism])
            final.check(await self._exchange(final.text))
        except ScramError as error:
            raise InvalidRequest(f"cannot log in to Kafka at {self.address}: {error}") from None

    async def _exchange(self, text: str) -> str:
        answer = await self.ask(SaslAuthenticateRequest(auth_bytes=text.encode()))
        if answer.error_code == Error.REQUEST_TIMED_OUT:
            raise Unavailable(f"cannot log in to Kafka at {self.address}: {answer.error_message}")
        if answer.error_code:
            raise ScramError(answer.error_message or f"error {answer.error_code}")
        if answer.session_lifetime_ms > 0:
            lasts_s = REPLACE_AFTER * answer.session_lifetime_ms / 1000
            self._replace_at_s = asyncio.get_running_loop().time() + lasts_s
        return bytes(answer.auth_bytes).decode(errors="replace")

    async def negotiate(self) -> None:
        """From now on, send each request in the newest version that both sides have."""
        answer = await self.ask(ApiVersionsRequest(), 0)
        self._offered = {
            offer.api_key: range(offer.min_version, offer.max_version + 1)
            for offer in answer.api_keys
        }

    def _version_of(self, api: Api) -> int:
        if self._offered is None:
            return api.usual
        shared = [
            version
            for version in self._offered.get(api.key, ())
            if api.first <= version <= api.last
        ]
        if not shared:
            raise NotOffered(
                f"the Kafka server at {self.address} does not offer {api.name} in a version from "
                f"{api.first} to {api.last}"
            )
        return shared[-1]

    async def ask(self, request: Any, version: int | None = None) -> Any:  # noqa: ANN401  any message
        """Send a request at once, even while others await their responses, and return its response.

        The version defaults to the negotiated one, or else to ``Api.usual``.

        Raises:
            NotOffered: The broker has no version of this request that we have.
        """
        assert self._writer is not None
        api = _BY_REQUEST[type(request)]
        version = self._version_of(api) if version is None else version
        if self._writer.is_closing():
            self._has_failed = True
        if not self._has_failed:
            number = next(self._numbers)
            self._writer.write(write_request(api.key, version, number, self._name, request))
        try:
            # Responses come in the order of the requests, which is also the order of the lock.
            async with self._reading:
                return await self._receive(api, version, getattr(request, "max_wait_ms", 0))
        except BaseException:
            self._has_failed = True
            raise

    async def _receive(self, api: Api, version: int, wait_ms: int) -> Any:  # noqa: ANN401  any message
        assert self._reader is not None
        try:
            if self._has_failed:
                raise ConnectionError("the connection was lost")
            async with asyncio.timeout(self._timeout_s + wait_ms / 1000):
                (size,) = SIZE.unpack(await self._reader.readexactly(SIZE.size))
                if not 0 <= size <= RESPONSE_MAX_BYTES:
                    raise Unavailable(
                        f"{self.address} does not speak Kafka's protocol, or needs TLS"
                    )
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
    logins: Sequence[Login | TokenLogin],
    runtime: Runtime,
    tls: ssl.SSLContext | None = None,
    name: str = "woodpecker",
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
        client = await stack.enter_async_context(KafkaClient(*address, tls=tls, name=name))
        try:
            if isinstance(login, TokenLogin):
                check_private(address[0], has_tls=tls is not None)
                await client.log_in_with_token(await login.token(address[0], runtime), {})
            else:
                await client.log_in(login, runtime.token())
        except InvalidRequest as error:
            refused = refused or error
        else:
            return client
    client = await stack.enter_async_context(KafkaClient(*address, tls=tls, name=name))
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
