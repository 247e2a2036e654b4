"""An OAuth issuer, and the requests that fetch its public keys."""

import re
import ssl
from base64 import b64encode
from dataclasses import field
from http.client import HTTPException
from pathlib import Path
from typing import Any
from urllib.error import URLError
from urllib.parse import SplitResult, unquote, urlsplit
from urllib.request import Request, getproxies, proxy_bypass, url2pathname

import msgspec

from woodpecker.base.host.direct_http import StatusError, open_directly
from woodpecker.base.host.home import expanded
from woodpecker.base.host.pem import CERTIFICATE, openssl_file
from woodpecker.base.host.sockets import is_loopback
from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.text import decode_text
from woodpecker.errors import InvalidRequest, Unavailable, WoodpeckerError

DISCOVERY = "/.well-known/openid-configuration"
TIMEOUT_S = 5.0
RESPONSE_MAX_BYTES = 1 << 20
USER_CLAIM, AUDIENCE_CLAIM = "sub", "aud"
NO_PROXY = "off"
# Kubernetes serves its keys only with the second type.
_HEADERS = {"Accept": "application/json, application/jwk-set+json", "User-Agent": "woodpecker"}
_TOKEN = re.compile("[!-~]+")


class _Discovery(msgspec.Struct):
    """The part of a discovery document that leads to the keys."""

    issuer: str
    jwks_uri: str


class _KeySet(msgspec.Struct):
    """A JSON Web Key Set."""

    keys: list[dict[str, Any]]


@dataclass(frozen=True, slots=True, kw_only=True)
class IssuerSettings:
    """Says which tokens of one issuer a process accepts.

    Attributes:
        name: what a token must have in its claim ``iss``.
        label: its name in ``oauth_issuers``, or "" for the issuer of ``oauth_issuer``.
        audiences: a token must have one of these in its ``audience_claim``.
        user_claim, groups_claim: claims, separated by commas.
        jwks_url: where the keys are. With "", the issuer's discovery document tells.
        jwks_token_file: a file with a bearer token for the requests to the issuer, or "".
        ca: a PEM file with the CA to trust instead of the system's, or "".
        proxy: the URL of a proxy, or ``NO_PROXY``. With "", the environment tells.
    """

    name: str
    audiences: tuple[str, ...]
    label: str = ""
    audience_claim: str = AUDIENCE_CLAIM
    user_claim: str = USER_CLAIM
    groups_claim: str = ""
    jwks_url: str = ""
    jwks_token_file: str = ""
    ca: str = ""
    proxy: str = field(default="", repr=False)

    @property
    def has_file(self) -> bool:
        """Whether the keys are in a local file."""
        return self.jwks_url.startswith("file:")

    def setting(self, part: str) -> str:
        """Return the name of one of these settings, for a message."""
        return setting_name(self.label, part)


def setting_name(label: str, part: str) -> str:
    """Return what a setting of the issuer with this label is called."""
    return f"oauth_issuers.{label}.{part}" if label else f"oauth_{part}"


def fetch_keys(issuer: IssuerSettings) -> list[dict[str, Any]]:
    """Return the keys that the issuer publishes. It blocks. Raises: Unavailable, InvalidRequest."""
    if issuer.has_file:
        return _keys_in_file(issuer)
    requests = _Requests(issuer)
    return requests.get(issuer.jwks_url or _discover(issuer, requests), _KeySet, "a key set").keys


def _keys_in_file(issuer: IssuerSettings) -> list[dict[str, Any]]:
    name, path = issuer.setting("jwks_url"), re.sub("^file:(//(localhost)?)?", "", issuer.jwks_url)
    if not path.startswith("/"):
        raise InvalidRequest(f"{name} must name a file by its whole path, as in file:///etc/keys")
    try:
        return msgspec.json.decode(_text_of(url2pathname(path), name), type=_KeySet).keys
    except msgspec.DecodeError, RecursionError:
        raise InvalidRequest(f"{name}={issuer.jwks_url} must hold a JSON Web Key Set") from None


def _text_of(path: str, name: str) -> str:
    try:
        with Path(expanded(path)).open("rb") as file:
            return decode_text(file.read(RESPONSE_MAX_BYTES), path)
    except (OSError, ValueError) as error:
        raise InvalidRequest(f"{name} must be a readable file: {error}") from None


def fetch_token(issuer: IssuerSettings) -> str:
    """Read the token for the requests to the issuer, if there is one. Raises: InvalidRequest."""
    if not issuer.jwks_token_file:
        return ""
    name = issuer.setting("jwks_token_file")
    token = _text_of(issuer.jwks_token_file, name).strip()
    if not _TOKEN.fullmatch(token):
        raise InvalidRequest(
            f"{name}={issuer.jwks_token_file} must hold one token and nothing else"
        )
    return token


def _discover(issuer: IssuerSettings, requests: _Requests) -> str:
    url = issuer.name.rstrip("/") + DISCOVERY
    found = requests.get(url, _Discovery, "a discovery document")
    if found.issuer != issuer.name:
        raise InvalidRequest(
            f"{url} names the issuer {found.issuer[:200]!r}: set {issuer.setting('issuer')} to "
            "exactly that"
        )
    if not is_safe(found.jwks_uri) or (is_encrypted(url) and not is_encrypted(found.jwks_uri)):
        raise InvalidRequest(
            f"{url} names no https:// URL for the keys: give {issuer.setting('jwks_url')}"
        )
    return found.jwks_uri


class _Requests:
    """The requests of one fetch. They follow no redirect, so the token goes nowhere else."""

    def __init__(self, issuer: IssuerSettings) -> None:
        self._issuer = issuer
        self._token = fetch_token(issuer)
        self._usual_proxy = "" if issuer.proxy else getproxies().get("https", "")

    def get[T](self, url: str, kind: type[T], what: str) -> T:
        try:
            return msgspec.json.decode(self._by_any_route(url), type=kind)
        except msgspec.DecodeError, UnicodeError, RecursionError:
            raise Unavailable(f"{url.partition('?')[0]} did not respond with {what}") from None

    def _by_any_route(self, url: str) -> bytes:
        issuer = self._issuer
        # Without TLS, a proxy could replace the keys.
        if not is_encrypted(url) or issuer.proxy == NO_PROXY:
            return self._read(url)
        if issuer.proxy:
            return self._read(url, parse_proxy(issuer.proxy, issuer.setting("proxy")))
        if not self._usual_proxy or proxy_bypass(urlsplit(url).netloc):
            return self._read(url)
        try:
            return self._read(url, parse_proxy(self._usual_proxy, "HTTPS_PROXY"))
        except WoodpeckerError as error:
            first = str(error)
        # The variable may be meant for the bucket, and name a proxy that cannot reach the issuer.
        self._usual_proxy = ""
        try:
            return self._read(url)
        except WoodpeckerError as error:
            raise Unavailable(f"{first}; and without the proxy, {error}") from None

    def _read(self, url: str, proxy: SplitResult | None = None) -> bytes:
        request, shown = Request(url, headers=_HEADERS), url.partition("?")[0]  # noqa: S310  only HTTP(S)
        if self._token:
            request.add_header("Authorization", f"Bearer {self._token}")
        if proxy is not None:
            shown += f" through the proxy {_tunnel(request, proxy)}"
        tls = tls_context(self._issuer) if is_encrypted(url) else None
        try:
            with open_directly(request, timeout_s=TIMEOUT_S, tls=tls) as response:
                return response.read(RESPONSE_MAX_BYTES)
        except StatusError as error:
            advice = f": if it needs a login, check {self._issuer.setting('jwks_token_file')}"
            text = f"{shown} answered with status {error.code}"
            raise Unavailable(text + advice * (error.code in (401, 403))) from None
        except HTTPException, UnicodeError:
            raise Unavailable(f"{shown} did not respond in HTTP") from None
        except OSError as error:
            raise self._failure(shown, error) from None

    def _failure(self, shown: str, error: OSError) -> WoodpeckerError:
        reason = error.reason if isinstance(error, URLError) else error
        if isinstance(reason, ssl.SSLCertVerificationError):
            return InvalidRequest(
                f"the certificate of {shown} is not trusted ({reason.verify_message}): give its CA "
                f"as {self._issuer.setting('ca')}"
            )
        return Unavailable(f"{shown} is unreachable: {reason}")


def parse_proxy(text: str, name: str) -> SplitResult:
    """Parse the URL of a proxy. Raises: InvalidRequest, which does not quote its password."""
    try:
        parts = urlsplit(text if "://" in text else f"http://{text}")
        is_valid = parts.scheme == "http" and parts.hostname and parts.port != 0
        if is_valid and _TOKEN.fullmatch(text) and parts.path in ("", "/"):
            return parts
    except ValueError:
        pass
    raise InvalidRequest(f"{name} must be a URL such as http://USER:PASSWORD@HOST:PORT")


def _tunnel(request: Request, proxy: SplitResult) -> str:
    """Send the request through a tunnel, in which TLS hides it from the proxy. Return its address."""
    address = proxy.netloc.rpartition("@")[2].removesuffix(":") + ":80" * (proxy.port is None)
    request.set_proxy(address, "https")
    if proxy.username:
        login = f"{unquote(proxy.username)}:{unquote(proxy.password or '')}"
        request.add_header("Proxy-Authorization", f"Basic {b64encode(login.encode()).decode()}")
    return address


def is_encrypted(url: str) -> bool:
    """Return whether requests to ``url`` use TLS."""
    return url.startswith("https://")


def is_safe(url: str) -> bool:
    """Return whether nobody on the network could replace the keys that come from ``url``."""
    try:
        parts = urlsplit(url)
        host, _ = parts.hostname, parts.port
    except ValueError:
        return False
    if not host or "@" in parts.netloc or not (url.isascii() and url.isprintable()) or " " in url:
        return False
    return is_encrypted(url) or (url.startswith("http://") and is_loopback(host))


def tls_context(issuer: IssuerSettings) -> ssl.SSLContext:
    """Return the context for requests to the issuer. Raises: InvalidRequest."""
    ca, name = issuer.ca, issuer.setting("ca")
    if not ca:
        return ssl.create_default_context()
    # The default context demands extensions that many private CAs lack.
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    try:
        with openssl_file(expanded(ca), name, CERTIFICATE) as file:
            context.load_verify_locations(file)
    except OSError as error:
        raise InvalidRequest(f"{name}={ca} must be a readable PEM file: {error}") from None
    return context
