"""The settings for an OAuth issuer, and the requests that fetch its public keys."""

from __future__ import annotations

import ssl
from collections.abc import Callable
from http.client import HTTPException
from typing import Any, TypeVar
from urllib.error import HTTPError, URLError
from urllib.parse import urlsplit
from urllib.request import Request

import msgspec

from woodpecker.errors import InvalidRequest, Unavailable
from woodpecker.host.direct_http import open_directly
from woodpecker.host.home import expanded
from woodpecker.host.pem import CERTIFICATE, openssl_file
from woodpecker.host.sockets import is_loopback
from woodpecker.lazy_dataclasses import dataclass

DISCOVERY = "/.well-known/openid-configuration"
TIMEOUT_S = 5.0
RESPONSE_MAX_BYTES = 1 << 20
USER_CLAIM = "sub"

T = TypeVar("T")


class _Discovery(msgspec.Struct):
    """The part of a discovery document that leads to the keys."""

    issuer: str
    jwks_uri: str


class _KeySet(msgspec.Struct):
    """A JSON Web Key Set."""

    keys: list[dict[str, Any]]


@dataclass(frozen=True, slots=True, kw_only=True)
class IssuerSettings:
    """Says which tokens a process accepts.

    Attributes:
        name: what a token must have in its claim ``iss``.
        audiences: a token must have one of these in its claim ``aud``.
        jwks_url: where the keys are. With "", the issuer's discovery document tells.
        ca: a PEM file with the CA to trust instead of the system's, or "".
    """

    name: str
    audiences: tuple[str, ...]
    jwks_url: str = ""
    ca: str = ""
    user_claim: str = USER_CLAIM


def configured(setting: Callable[[str], Any]) -> IssuerSettings | None:
    """Return the issuer that the settings name, if any. Raises: InvalidRequest."""
    parts = ("issuer", "audience", "jwks_url", "ca", "user_claim")
    given = {part: str(setting(f"oauth_{part}") or "") for part in parts}
    if not given["issuer"]:
        for part, value in given.items():
            if value and (part, value) != ("user_claim", USER_CLAIM):
                raise InvalidRequest(f"the setting oauth_{part} needs oauth_issuer")
        return None
    audiences = tuple(filter(None, map(str.strip, given["audience"].split(","))))
    if not audiences:
        raise InvalidRequest(
            "oauth_issuer needs oauth_audience, or tokens for other services would be accepted: "
            "give the value that this cluster's tokens have in their claim aud"
        )
    first = "jwks_url" if given["jwks_url"] else "issuer"
    if not _is_safe(given[first]):
        raise InvalidRequest(
            f"oauth_{first} must be a URL that begins with https:// and has no login; http:// is "
            "accepted only for a loopback address"
        )
    if given["ca"]:
        if not _is_encrypted(given[first]):
            raise InvalidRequest(f"oauth_ca is set, so oauth_{first} needs https://")
        _tls_context(given["ca"])
    return IssuerSettings(
        name=given["issuer"],
        audiences=audiences,
        jwks_url=given["jwks_url"],
        ca=given["ca"],
        user_claim=given["user_claim"] or USER_CLAIM,
    )


def fetch_keys(issuer: IssuerSettings) -> list[dict[str, Any]]:
    """Return the keys that the issuer publishes. It blocks. Raises: Unavailable, InvalidRequest."""
    return _get(issuer.jwks_url or _discover(issuer), issuer.ca, _KeySet, "a key set").keys


def _discover(issuer: IssuerSettings) -> str:
    url = issuer.name.rstrip("/") + DISCOVERY
    found = _get(url, issuer.ca, _Discovery, "a discovery document")
    if found.issuer != issuer.name:
        raise InvalidRequest(
            f"{url} names the issuer {found.issuer[:200]!r}: set oauth_issuer to exactly that"
        )
    if not _is_safe(found.jwks_uri) or (_is_encrypted(url) and not _is_encrypted(found.jwks_uri)):
        raise InvalidRequest(f"{url} names no https:// URL for the keys: give oauth_jwks_url")
    return found.jwks_uri


def _get(url: str, ca: str, kind: type[T], what: str) -> T:
    request = Request(url, headers={"Accept": "application/json", "User-Agent": "woodpecker"})  # noqa: S310  only HTTP(S)
    tls = _tls_context(ca) if _is_encrypted(url) else None
    shown = url.partition("?")[0]
    try:
        with open_directly(request, timeout_s=TIMEOUT_S, tls=tls) as response:
            data = response.read(RESPONSE_MAX_BYTES)
    except HTTPError as error:
        error.close()
        raise Unavailable(f"{shown} answered with status {error.code}") from None
    except (HTTPException, UnicodeError):
        raise Unavailable(f"{shown} did not respond in HTTP") from None
    except OSError as error:
        reason = error.reason if isinstance(error, URLError) else error
        if isinstance(reason, ssl.SSLCertVerificationError):
            raise InvalidRequest(
                f"the certificate of {shown} is not trusted ({reason.verify_message}): give its CA "
                "as oauth_ca"
            ) from None
        raise Unavailable(f"{shown} is unreachable: {reason}") from None
    try:
        return msgspec.json.decode(data, type=kind)
    except (msgspec.DecodeError, UnicodeError, RecursionError):
        raise Unavailable(f"{shown} did not respond with {what}") from None


def _is_encrypted(url: str) -> bool:
    return url.startswith("https://")


def _is_safe(url: str) -> bool:
    """Return whether nobody on the network could replace the keys that come from ``url``."""
    try:
        parts = urlsplit(url)
        host, _ = parts.hostname, parts.port
    except ValueError:
        return False
    if not host or "@" in parts.netloc or not (url.isascii() and url.isprintable()) or " " in url:
        return False
    return _is_encrypted(url) or (url.startswith("http://") and is_loopback(host))


def _tls_context(ca: str) -> ssl.SSLContext:
    if not ca:
        return ssl.create_default_context()
    # From Python 3.13 on, the default context demands extensions that many private CAs lack.
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    try:
        with openssl_file(expanded(ca), "oauth_ca", CERTIFICATE) as file:
            context.load_verify_locations(file)
    except OSError as error:
        raise InvalidRequest(f"oauth_ca={ca} must be a readable PEM file: {error}") from None
    return context
