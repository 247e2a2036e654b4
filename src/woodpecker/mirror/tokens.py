"""Gets the tokens for a login with OAUTHBEARER, and renews them before they expire.

No error quotes a token, a secret, or free text from the endpoint, which may repeat either.
"""

from __future__ import annotations

import asyncio
import re
import ssl
from base64 import b64encode, urlsafe_b64decode
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from http import HTTPStatus
from http.client import HTTPException
from pathlib import Path
from typing import Protocol
from urllib.error import HTTPError, URLError
from urllib.parse import urlencode
from urllib.request import Request

import msgspec

from woodpecker.errors import InvalidRequest, Unavailable, WoodpeckerError
from woodpecker.host.direct_http import open_directly
from woodpecker.runtime.runtime import Runtime

RESPONSE_MAX_BYTES = 1 << 20
UNKNOWN_LIFETIME_S = 60.0
# A token is renewed after this part of its lifetime, as by Kafka's own clients.
RENEW_AFTER = 0.8
_TOKEN = re.compile(r"[A-Za-z0-9._~+/-]+=*")
# These are the codes of RFC 6749, section 5.2.
_REASONS = re.compile(
    rb"invalid_(request|client|grant|scope)|unauthorized_client|unsupported_grant_type"
)


@dataclass(frozen=True, slots=True)
class Token:
    """A bearer token, which can be used for ``lifetime_s`` from when it was asked for."""

    text: str = field(repr=False)
    lifetime_s: float


class Issuer(Protocol):
    """Hands out tokens."""

    def issue(self, host: str, now_s: float) -> Token:
        """Return a token for this broker. It may block. Raises: InvalidRequest, Unavailable."""


class TokenLogin:
    """Shares one token among all connections to a cluster.

    Attributes:
        extensions: The names and values that are sent to the broker along with the token.
        user: The name that the source is likely to know this login by.
    """

    def __init__(
        self, issuer: Issuer, extensions: Mapping[str, str] | None = None, user: str = ""
    ) -> None:
        self.issuer = issuer
        self.extensions = extensions or {}
        self.user = user
        self._token: Token | None = None
        self._asked_ms = 0.0
        self._renewing = asyncio.Lock()

    async def token(self, host: str, runtime: Runtime) -> str:
        """Return a valid token. Raises: InvalidRequest, Unavailable."""
        async with self._renewing:
            if self._token is None or not self._lasts(RENEW_AFTER, runtime):
                asked_ms, now_s = runtime.monotonic_ms(), runtime.now_us() / 1e6
                try:
                    self._token = await asyncio.to_thread(self.issuer.issue, host, now_s)
                    self._asked_ms = asked_ms
                except Unavailable:
                    # The rest of its lifetime bridges a short outage of the issuer.
                    if self._token is None or not self._lasts(1, runtime):
                        raise
            return self._token.text

    def discard(self, text: str) -> None:
        """Stop using a token that a broker has refused."""
        if self._token is not None and self._token.text == text:
            self._token = None

    def _lasts(self, part: float, runtime: Runtime) -> bool:
        lifetime_s = 0 if self._token is None else self._token.lifetime_s
        return runtime.monotonic_ms() - self._asked_ms < part * lifetime_s * 1000


class _Issued(msgspec.Struct):
    """The response of a token endpoint."""

    access_token: str
    expires_in: float | None = None


class _Claims(msgspec.Struct):
    """The part of a JSON Web Token that a client needs."""

    exp: float


@dataclass(frozen=True, slots=True, kw_only=True)
class TokenEndpoint:
    """Gets tokens with OAuth's client credentials. It follows no redirects, which could leak them."""

    url: str
    client_id: str
    secret: str = field(repr=False)
    scope: str = ""
    timeout_s: float
    tls: ssl.SSLContext | None = None

    def __str__(self) -> str:
        return f"the token endpoint {self.url.partition('?')[0]}"

    def issue(self, host: str, now_s: float) -> Token:
        """Ask the endpoint for a token."""
        try:
            # Some endpoints send the lifetime as a string.
            issued = msgspec.json.decode(self._post(), type=_Issued, strict=False)
        except (msgspec.DecodeError, UnicodeError):
            raise InvalidRequest(f"{self} did not respond with a token: check its URL") from None
        text = _checked(issued.access_token, str(self))
        return Token(text, issued.expires_in or _lifetime_s(text, now_s))

    def _post(self) -> bytes:
        form = {"grant_type": "client_credentials"} | ({"scope": self.scope} if self.scope else {})
        login = b64encode(f"{self.client_id}:{self.secret}".encode()).decode()
        headers = {"Authorization": f"Basic {login}", "Accept": "application/json"}
        request = Request(self.url, urlencode(form).encode(), headers)  # noqa: S310  only HTTP(S)
        try:
            try:
                with open_directly(request, timeout_s=self.timeout_s, tls=self.tls) as response:
                    return response.read(RESPONSE_MAX_BYTES)
            except HTTPError as error:
                with error:
                    raise self._refusal(error.code, error.read(RESPONSE_MAX_BYTES)) from None
        except HTTPException:
            raise Unavailable(f"{self} did not respond in HTTP: check its URL") from None
        except OSError as error:
            reason = error.reason if isinstance(error, URLError) else error
            if isinstance(reason, ssl.SSLCertVerificationError):
                raise InvalidRequest(
                    f"the certificate of {self} is not trusted ({reason.verify_message}): give its "
                    "CA as https.ca.location"
                ) from None
            raise Unavailable(f"{self} is unreachable: {reason}") from None

    def _refusal(self, status: int, body: bytes) -> WoodpeckerError:
        reason = _REASONS.search(body)
        text = f"{self} answered with status {status}"
        text += f" ({reason[0].decode()})" if reason else ""
        if status >= HTTPStatus.INTERNAL_SERVER_ERROR or status in (
            HTTPStatus.REQUEST_TIMEOUT,
            HTTPStatus.TOO_MANY_REQUESTS,
        ):
            return Unavailable(text)
        return InvalidRequest(f"{text}: check the URL, the client's id and secret, and the scope")


@dataclass(frozen=True, slots=True)
class TokenFile:
    """Reads a token that another program keeps fresh, such as Kubernetes."""

    path: Path

    def issue(self, host: str, now_s: float) -> Token:
        """Read the file again."""
        try:
            with self.path.open("rb") as file:
                text = file.read(RESPONSE_MAX_BYTES).decode("utf-8-sig", "replace").strip()
        except OSError as error:
            raise InvalidRequest(
                f"cannot read the token in {self.path}: {error.strerror}"
            ) from None
        return Token(_checked(text, str(self.path)), 0)


def _checked(text: str, origin: str) -> str:
    if not _TOKEN.fullmatch(text):
        raise InvalidRequest(f"the token from {origin} is empty, or is not a bearer token")
    return text


def _lifetime_s(text: str, now_s: float) -> float:
    with suppress(IndexError, ValueError, msgspec.DecodeError):
        claims = urlsafe_b64decode(text.split(".")[1] + "==")
        return msgspec.json.decode(claims, type=_Claims).exp - now_s
    return UNKNOWN_LIFETIME_S
