"""The sources of a client's OAuth tokens, and their renewal. No error quotes a token."""

import asyncio
import re
from base64 import urlsafe_b64decode
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import field
from pathlib import Path
from typing import Protocol

import msgspec

from woodpecker.base.host.sockets import is_loopback
from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.thread_starts import in_thread
from woodpecker.base.security.credentials import Access
from woodpecker.base.text import decode_loosely
from woodpecker.errors import InvalidRequest, Unavailable

FILE_MAX_BYTES = 1 << 20
UNKNOWN_LIFETIME_S = 60.0
# A token is renewed after this part of its lifetime, as by Kafka's own clients.
RENEW_AFTER = 0.8
_TOKEN = re.compile(r"[A-Za-z0-9._~+/-]+=*")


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
        trouble: Why the last token is still in use although it is due for renewal, if it is.
    """

    def __init__(
        self, issuer: Issuer, extensions: Mapping[str, str] | None = None, user: str = ""
    ) -> None:
        self.issuer = issuer
        self.extensions = extensions or {}
        self.user = user
        self.trouble: Unavailable | None = None
        self._token: Token | None = None
        self._asked_ms = 0.0
        self._renewing = asyncio.Lock()

    async def token(self, host: str, runtime: Runtime) -> str:
        """Return a valid token. Raises: InvalidRequest, Unavailable."""
        async with self._renewing:
            if self._token is None or not self._lasts(RENEW_AFTER, runtime):
                asked_ms, now_s = runtime.monotonic_ms(), runtime.now_us() / 1e6
                try:
                    self._token = await in_thread(self.issuer.issue, host, now_s)
                    self._asked_ms, self.trouble = asked_ms, None
                except Unavailable as error:
                    # The rest of its lifetime bridges a short outage of the issuer.
                    if self._token is None or not self._lasts(1, runtime):
                        raise
                    self.trouble = error
            return self._token.text

    def discard(self, text: str) -> None:
        """Stop using a token that a broker has refused."""
        if self._token is not None and self._token.text == text:
            self._token = None

    def _lasts(self, part: float, runtime: Runtime) -> bool:
        whole_s = 0 if self._token is None else self._token.lifetime_s
        return runtime.monotonic_ms() - self._asked_ms < part * whole_s * 1000


class _Claims(msgspec.Struct):
    """The part of a JSON Web Token that a client needs."""

    exp: float


@dataclass(frozen=True, slots=True)
class TokenFile:
    """Reads a token that another program keeps fresh, such as Kubernetes."""

    path: Path

    def issue(self, host: str, now_s: float) -> Token:
        """Read the file again."""
        try:
            with self.path.open("rb") as file:
                text = decode_loosely(file.read(FILE_MAX_BYTES)).strip()
        except OSError as error:
            raise InvalidRequest(
                f"cannot read the token in {self.path}: {error.strerror}"
            ) from None
        return Token(checked_token(text, str(self.path)), 0)


@dataclass(frozen=True, slots=True)
class FixedToken:
    """Gives the one token that a program has, for as long as it is valid."""

    text: str = field(repr=False)

    def issue(self, host: str, now_s: float) -> Token:
        """Return that token."""
        return Token(self.text, UNKNOWN_LIFETIME_S)


@dataclass(frozen=True, slots=True)
class TokenFunction:
    """Gets tokens from a function of the user's program."""

    function: Callable[[], str]

    def issue(self, host: str, now_s: float) -> Token:
        """Call the function. If it raises, it may succeed later."""
        origin = "the function given as token="
        try:
            text = self.function()
        except Exception as error:
            raise Unavailable(f"{origin} raised {type(error).__name__}: {error}") from error
        text = checked_token(text.strip() if isinstance(text, str) else "", origin)
        return Token(text, lifetime_s(text, now_s))


def issuer_of(access: Access) -> Issuer | None:
    """Return the source of the tokens that ``access`` names, if any. Raises: InvalidRequest."""
    if access.token_file is not None:
        return TokenFile(access.token_file)
    if access.token:
        return FixedToken(checked_token(access.token, "token= or WOODPECKER_OAUTH_TOKEN"))
    return None


def check_private(host: str, *, has_tls: bool) -> None:
    """Refuse to send a token where others could read and use it. Raises: InvalidRequest."""
    if not has_tls and not is_loopback(host):
        raise InvalidRequest(
            f"a token is sent to {host} only over TLS: give tls_ca= in Python, or "
            "WOODPECKER_TLS_CA to a command"
        )


def checked_token(text: str, origin: str) -> str:
    """Return ``text`` if it can be sent as a bearer token. Raises: InvalidRequest."""
    if not _TOKEN.fullmatch(text):
        raise InvalidRequest(f"the token from {origin} is empty, or is not a bearer token")
    return text


def expiry_s(text: str) -> float | None:
    """Return when a token says that it expires, without verifying it, or None if it does not."""
    with suppress(IndexError, ValueError, msgspec.DecodeError):
        claims = urlsafe_b64decode(text.split(".")[1] + "==")
        return msgspec.json.decode(claims, type=_Claims).exp
    return None


def lifetime_s(text: str, now_s: float) -> float:
    """Return for how long a token can be used."""
    until_s = expiry_s(text)
    return UNKNOWN_LIFETIME_S if until_s is None else until_s - now_s
