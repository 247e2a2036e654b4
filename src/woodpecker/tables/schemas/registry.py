"""The address of a schema registry, and the requests that read schemas from it."""

import re
import ssl
import time  # noqa: TID251  the requests block a thread of their own, outside any simulation
from base64 import b64encode
from collections.abc import Callable
from contextlib import suppress
from copy import copy
from dataclasses import KW_ONLY
from http import HTTPStatus
from http.client import HTTPException, IncompleteRead
from urllib.error import URLError
from urllib.parse import quote, unquote_to_bytes, urlsplit
from urllib.request import Request

import msgspec

from woodpecker.base.host.direct_http import StatusError, open_directly
from woodpecker.base.host.home import expanded
from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.errors import InvalidRequest, NotFound, Unavailable, WoodpeckerError

TIMEOUT_S = 10.0
# Together these are shorter than the console waits, so that it can show the last error.
PAUSES_S = (0.25, 0.5, 1.0)
LONGEST_PAUSE_S = 5.0
RESPONSE_BYTES = 16 << 20
ACCEPT = "application/vnd.schemaregistry.v1+json, application/json"


@dataclass(frozen=True, slots=True, repr=False)
class SchemaRegistry:
    """Says how to reach a schema registry. If you need no TLS files, its URL alone is enough.

    Attributes:
        url: ``https://HOST:PORT``, or ``https://USER:PASSWORD@HOST:PORT`` with a login. It may
            have a path, and may use ``http``.
        tls_ca: A PEM file with the CA to trust instead of the system's.
        tls_cert: A PEM file with a client certificate.
        tls_key: A PEM file with the private key of that certificate.
    """

    url: str
    _: KW_ONLY
    tls_ca: str | None = None
    tls_cert: str | None = None
    tls_key: str | None = None

    def __post_init__(self) -> None:
        # A malformed URL is not quoted, because any part of it might be a password.
        if not isinstance(self.url, str) or not _is_valid(self.url):
            raise InvalidRequest(
                "the schema registry's URL must look like https://HOST:PORT or "
                "https://USER:PASSWORD@HOST:PORT, with any ? or % in the login percent-encoded"
            )
        if (self.tls_ca or self.tls_cert) and not self.url.startswith("https:"):
            raise InvalidRequest("the schema registry has TLS files, so its URL needs https://")
        if self.tls_key and not self.tls_cert:
            raise InvalidRequest("the private key for the schema registry needs its certificate")

    def __repr__(self) -> str:
        return f"SchemaRegistry({without_login(self.url)!r})"


def without_login(url: str) -> str:
    """Return the part of a URL that may be shown, whatever characters its password has."""
    return re.sub(r"(?s)^(https?://)?.*@", r"\1", url).partition("?")[0]


def _is_valid(url: str) -> bool:
    address = without_login(url)
    if "?" in url or url.count("://") != 1 or not address.isascii() or set(address) & set(" #,"):
        return False
    try:
        parts = urlsplit(address)
        return url.startswith(("http://", "https://")) and bool(parts.hostname) and parts.port != 0
    except ValueError:
        return False


def configured(setting: Callable[[str], str | None]) -> SchemaRegistry | None:
    """Return the registry that the settings name, if any. Raises: InvalidRequest."""
    files = {name: setting(f"schema_registry_{name}") for name in ("ca", "cert", "key")}
    if url := setting("schema_registry"):
        return SchemaRegistry(url, tls_ca=files["ca"], tls_cert=files["cert"], tls_key=files["key"])
    for name, file in files.items():
        if file:
            raise InvalidRequest(f"the setting schema_registry_{name} needs schema_registry")
    return None


class Reference(msgspec.Struct, frozen=True):
    """Names another schema, whose types a schema uses."""

    subject: str
    version: int


class Registered(msgspec.Struct, rename="camel"):
    """A schema as the registry returns it. Without a type, it is Avro."""

    schema: str
    schema_type: str | None = None
    references: list[Reference] | None = None
    subject: str | None = None


class ForeignAnswer(InvalidRequest):
    """Something other than a registry has answered. The URL is wrong, or a gateway has no route."""


class _PassingError(Exception):
    """A request failed in a way that is worth another try, after at least ``pause_s``."""

    def __init__(self, error: Unavailable, pause_s: float = 0.0) -> None:
        self.error = error
        self.pause_s = pause_s


class RegistryClient:
    """Reads schemas with blocking requests. It follows no redirects, which could leak the login.

    Its methods raise NotFound for an unknown schema, Unavailable if the registry is unreachable,
    and InvalidRequest if the URL, the login or a certificate is wrong.
    """

    def __init__(self, registry: SchemaRegistry) -> None:
        self._address = without_login(registry.url).rstrip("/")
        self._tls = _tls_context(registry) if registry.url.startswith("https:") else None
        self._headers = {"Accept": ACCEPT}
        self._only_topic: str | None = None
        # Generated passwords often contain a slash, at which urlsplit would end the host.
        if login := registry.url.partition("://")[2].rpartition("@")[0]:
            self._headers["Authorization"] = f"Basic {b64encode(unquote_to_bytes(login)).decode()}"

    def __str__(self) -> str:
        return f"the schema registry at {self._address}"

    def limited_to(self, topic: str) -> RegistryClient:
        """Return a client that finds only the schemas in the subjects of this topic."""
        limited = copy(self)
        limited._only_topic = topic  # noqa: SLF001  a copy of this object
        return limited

    def schema(self, schema_id: int, subject: str | None = None) -> Registered:
        """Return the schema with this id, from the context that has it in ``subject`` if any."""
        if self._only_topic is not None:
            return self._schema_of(self._only_topic, schema_id, subject or "")
        path, what = f"/schemas/ids/{schema_id}", f"schema {schema_id}"
        if subject is not None:
            # Producers may name their subjects otherwise, and the login may not cover this one.
            with suppress(NotFound, InvalidRequest):
                return self._get(f"{path}?subject={quote(subject, safe='')}", what, Registered)
        return self._get(path, what, Registered)

    def _schema_of(self, topic: str, schema_id: int, subject: str) -> Registered:
        """Return a schema of this topic. A foreign one looks the same as a missing one."""
        path = f"/schemas/ids/{schema_id}/versions?deleted=true&subject={quote(subject, safe='')}"
        with suppress(NotFound):
            for use in self._get(path, f"schema {schema_id}", list[Reference]):
                if _topic_of(use.subject) == topic:
                    # The id alone could lead to a schema of another context.
                    return self._version(use.subject, use.version)
        raise NotFound(
            f"no subject of {topic!r} has schema {schema_id}, and other schemas need the "
            "permission to read '*'"
        )

    def referenced_by(self, schema: Registered) -> list[str]:
        """Return the schemas that this one needs, each after those that it needs itself."""
        seen: set[tuple[str, int]] = set()
        texts: list[str] = []

        def visit(user: Registered, user_subject: str) -> None:
            for reference in user.references or ():
                subject, version = _beside(user_subject, reference.subject), reference.version
                if (subject, version) not in seen:
                    seen.add((subject, version))
                    found = self._version(subject, version)
                    visit(found, subject)
                    texts.append(found.schema)

        visit(schema, schema.subject or "")
        return texts

    def _version(self, subject: str, version: int) -> Registered:
        path = f"/subjects/{quote(subject, safe='')}/versions/{version}?deleted=true"
        return self._get(path, f"version {version} of subject {subject!r}", Registered)

    def _get[Answer](self, path: str, what: str, kind: type[Answer]) -> Answer:
        pauses_s = iter(PAUSES_S)
        while True:
            try:
                return self._get_once(path, what, kind)
            except _PassingError as failure:
                if (pause_s := next(pauses_s, None)) is None:
                    raise failure.error from None
                time.sleep(min(max(pause_s, failure.pause_s), LONGEST_PAUSE_S))

    def _get_once[Answer](self, path: str, what: str, kind: type[Answer]) -> Answer:
        request = Request(self._address + path, headers=self._headers)  # noqa: S310  only HTTP(S)
        try:
            try:
                with open_directly(request, timeout_s=TIMEOUT_S, tls=self._tls) as response:
                    return msgspec.json.decode(response.read(RESPONSE_BYTES), type=kind)
            except StatusError as error:
                refusal = self._refusal(error.code, error.body, what)
                if not isinstance(refusal, Unavailable):
                    raise refusal from None
                asked = error.headers.get("Retry-After", "")
                raise _PassingError(refusal, float(asked) if asked.isdecimal() else 0) from None
        except (OSError, HTTPException) as error:
            reason = error.reason if isinstance(error, URLError) else error
            if isinstance(reason, ssl.SSLCertVerificationError):
                raise InvalidRequest(
                    f"the certificate of {self} is not trusted ({reason.verify_message}): give its "
                    "CA in the setting schema_registry_ca, or as tls_ca of SchemaRegistry"
                ) from None
            outage = Unavailable(
                f"{self} is unreachable ({reason}): check its URL, and that it is running"
            )
            was_cut = isinstance(reason, ConnectionResetError | BrokenPipeError | IncompleteRead)
            raise (_PassingError(outage) if was_cut else outage) from None
        except msgspec.DecodeError, UnicodeError:
            raise ForeignAnswer(f"{self} did not respond with a schema: check its URL") from None

    def _refusal(self, status: int, body: bytes, what: str) -> WoodpeckerError:
        # The registry's own codes, 40401 to 40403, tell a missing schema from a wrong path.
        if status == HTTPStatus.NOT_FOUND and b"4040" in body and b"error_code" in body:
            return NotFound(f"{self} has no {what}: check that the producer uses this registry")
        text = f"{self} answered the request for {what} with status {status}"
        if status in (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN):
            return InvalidRequest(f"{text}: put a valid login into its URL, as USER:PASSWORD@HOST")
        is_busy = status in (HTTPStatus.REQUEST_TIMEOUT, HTTPStatus.TOO_MANY_REQUESTS)
        if is_busy or status >= HTTPStatus.INTERNAL_SERVER_ERROR:
            return Unavailable(f"{text}: try again later")
        return ForeignAnswer(f"{text}: check its URL")


def _topic_of(subject: str) -> str:
    """Return the topic in ``TOPIC-value``, ``TOPIC-key`` or ``TOPIC-RECORD``, in any context."""
    return re.sub(r"^:\.[^:]*:", "", subject).rpartition("-")[0]


def _beside(user: str, subject: str) -> str:
    """Put a referenced subject into its user's context, as in ``:.NAME:``, unless it has one."""
    context = re.match(r":\.[^:]*:", user)
    return subject if context is None or subject.startswith(":.") else context[0] + subject


def _tls_context(registry: SchemaRegistry) -> ssl.SSLContext:
    files = registry.tls_ca, registry.tls_cert, registry.tls_key
    ca, certificate, key = (expanded(file) if file else None for file in files)
    try:
        if ca is None:
            context = ssl.create_default_context()
        else:
            # The default context demands extensions that many private CAs lack.
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.load_verify_locations(ca)
        if certificate is not None:
            # Without a password, OpenSSL would prompt for that of an encrypted key.
            context.load_cert_chain(certificate, key, password="")
    except OSError as error:
        names = ", ".join(str(file) for file in files if file)
        raise InvalidRequest(
            f"the schema registry's TLS files ({names}) must be readable, unencrypted PEM: {error}"
        ) from None
    return context
