"""Turns ``--client-config`` into the TLS context and the login for the source cluster.

Each setting is removed when it is applied, and any that remain are refused by name.
"""

from __future__ import annotations

import ssl
from contextlib import AsyncExitStack
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

from woodpecker.errors import InvalidRequest
from woodpecker.kafka.admin import Address
from woodpecker.kafka.client import MECHANISMS, TIMEOUT_S, KafkaClient, Login
from woodpecker.mirror.core.properties import parse_jaas, parse_properties
from woodpecker.runtime.runtime import Runtime

FILE_MAX_BYTES = 1 << 20
CLIENT_ID = "woodpecker-mirror"
PROTOCOLS = ("PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL")
LIBRDKAFKA_ONLY = (
    "sasl.username",
    "sasl.password",
    "ssl.ca.location",
    "ssl.certificate.location",
    "ssl.key.location",
)
TLS_VERSIONS = {"TLSv1.2": ssl.TLSVersion.TLSv1_2, "TLSv1.3": ssl.TLSVersion.TLSv1_3}
CONVERSIONS = {
    "truststore": "`keytool -list -rfc -keystore FILE > ca.pem`",
    "keystore": "`openssl pkcs12 -in FILE -nodes -out client.pem`",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientConfig:
    """Says how to connect to the source. ``servers`` holds its ``bootstrap.servers``, if given."""

    servers: str = ""
    client_id: str = CLIENT_ID
    timeout_s: float = TIMEOUT_S
    tls: ssl.SSLContext | None = None
    login: Login | None = None

    async def connect(
        self, stack: AsyncExitStack, address: Address, runtime: Runtime
    ) -> KafkaClient:
        """Open a connection that closes with ``stack``. Raises: Unavailable, InvalidRequest."""
        client = KafkaClient(*address, name=self.client_id, tls=self.tls, timeout_s=self.timeout_s)
        await stack.enter_async_context(client)
        await client.negotiate()
        if self.login is not None:
            await client.log_in(self.login, runtime.token())
        return client


def load_client_config(path: Path) -> ClientConfig:
    """Read a properties file of Java's client or of librdkafka. Raises: InvalidRequest."""
    try:
        with path.open("rb") as file:
            data = file.read(FILE_MAX_BYTES + 1)
        if len(data) > FILE_MAX_BYTES:
            raise InvalidRequest("this is too large for a properties file")
        return _config_of(parse_properties(data, LIBRDKAFKA_ONLY))
    except OSError as error:
        raise InvalidRequest(f"cannot read {path}: {error.strerror}") from None
    except InvalidRequest as error:
        raise InvalidRequest(f"{path}: {error}") from None


def _config_of(settings: dict[str, str]) -> ClientConfig:
    protocol = _choice(settings, "security.protocol", *PROTOCOLS)
    # These describe what the mirror does anyway.
    _choice(settings, "client.dns.lookup", "use_all_dns_ips")
    _choice(settings, "isolation.level", "read_committed")
    timeout_ms = _take(settings, "request.timeout.ms", "socket.timeout.ms")
    if timeout_ms and not (
        timeout_ms.isdecimal() and len(timeout_ms) < 10 and int(timeout_ms) >= 1000
    ):
        raise InvalidRequest("request.timeout.ms must be a number of milliseconds, at least 1000")
    config = ClientConfig(
        servers=_take(settings, "bootstrap.servers", "metadata.broker.list"),
        client_id=_take(settings, "client.id") or CLIENT_ID,
        timeout_s=int(timeout_ms) / 1000 if timeout_ms else TIMEOUT_S,
        tls=_tls_of(settings) if protocol.endswith("SSL") else None,
        login=_login_of(settings) if protocol.startswith("SASL") else None,
    )
    if settings:
        raise InvalidRequest(
            f"with security.protocol={protocol}, the mirror cannot apply {', '.join(settings)}: "
            "remove each of these, or see `woodpecker docs mirror` for the settings that it takes"
        )
    return config


def _take(settings: dict[str, str], *synonyms: str) -> str:
    values = {settings.pop(key) for key in synonyms if key in settings}
    if len(values) > 1:
        raise InvalidRequest(f"{' and '.join(synonyms)} differ: keep one of them")
    return values.pop() if values else ""


def _choice(settings: dict[str, str], key: str, *choices: str) -> str:
    """Take a setting that must be one of ``choices``, of which the first is its default."""
    value = settings.pop(key, choices[0])
    for choice in choices:
        if choice.lower() == value.lower():
            return choice
    raise InvalidRequest(
        f"{key}={value} is not supported: use {' or '.join(filter(None, choices))}"
    )


def _login_of(settings: dict[str, str]) -> Login:
    # Kerberos is the default of both clients.
    settings["sasl.mechanism"] = _take(settings, "sasl.mechanism", "sasl.mechanisms") or "GSSAPI"
    mechanism = _choice(settings, "sasl.mechanism", *MECHANISMS)
    if jaas := _take(settings, "sasl.jaas.config"):
        module, options = parse_jaas(jaas)
        if module not in ("PlainLoginModule", "ScramLoginModule"):
            raise InvalidRequest(
                f"sasl.jaas.config names {module}: use PlainLoginModule or ScramLoginModule"
            )
        settings.update({f"{name} in sasl.jaas.config": value for name, value in options.items()})
    user = _take(settings, "sasl.username", "username in sasl.jaas.config")
    password = _take(settings, "sasl.password", "password in sasl.jaas.config")
    if not user or not password:
        raise InvalidRequest(
            "SASL needs sasl.username and sasl.password, or both in sasl.jaas.config"
        )
    return Login(user, password.encode(), mechanism)


def _tls_of(settings: dict[str, str]) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    algorithm = _choice(settings, "ssl.endpoint.identification.algorithm", "https", "none", "")
    context.check_hostname = algorithm == "https"
    if _choice(settings, "enable.ssl.certificate.verification", "true", "false") == "false":
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    enabled = _take(settings, "ssl.enabled.protocols").replace(",", " ").split() or [*TLS_VERSIONS]
    if not set(enabled) <= set(TLS_VERSIONS):
        raise InvalidRequest("ssl.enabled.protocols may name only TLSv1.2 and TLSv1.3")
    newest = _choice(settings, "ssl.protocol", "TLSv1.3", "TLSv1.2")
    context.minimum_version = TLS_VERSIONS[min(enabled)]
    context.maximum_version = TLS_VERSIONS[min(newest, max(enabled))]
    _trust(context, settings)
    _identify(context, settings)
    return context


def _trust(context: ssl.SSLContext, settings: dict[str, str]) -> None:
    _require_pem(settings, "truststore")
    place = _take(settings, "ssl.truststore.location", "ssl.ca.location")
    text = _take(settings, "ssl.truststore.certificates", "ssl.ca.pem")
    try:
        if text:
            context.load_verify_locations(cadata=_pem(text))
        if place == "probe" or not (place or text):
            context.load_default_certs()
        elif place and Path(place).is_dir():
            context.load_verify_locations(capath=place)
        elif place:
            context.load_verify_locations(cafile=place)
    except (OSError, ValueError, TypeError) as error:
        raise InvalidRequest(
            f"cannot load the CA certificates from {place or 'this file'}: {error}"
        ) from None


def _identify(context: ssl.SSLContext, settings: dict[str, str]) -> None:
    _require_pem(settings, "keystore")
    place = _take(settings, "ssl.keystore.location", "ssl.certificate.location")
    try:
        if place:
            key_file = _take(settings, "ssl.key.location") or None
            context.load_cert_chain(place, key_file, _take(settings, "ssl.key.password"))
        elif chain := _take(settings, "ssl.keystore.certificate.chain", "ssl.certificate.pem"):
            # Python loads keys only from files. No other user can enter this directory.
            with TemporaryDirectory() as directory:
                file = Path(directory, "client.pem")
                file.write_text(_pem(_take(settings, "ssl.keystore.key", "ssl.key.pem") + chain))
                context.load_cert_chain(file, None, _take(settings, "ssl.key.password"))
    except (OSError, ValueError) as error:
        raise InvalidRequest(
            f"cannot load the client's certificate and key from {place or 'this file'}: {error}; "
            "both must be PEM, and an encrypted key needs ssl.key.password"
        ) from None


def _require_pem(settings: dict[str, str], store: str) -> None:
    kind = _take(settings, f"ssl.{store}.type").upper()
    if kind != "PEM" and (kind or f"ssl.{store}.location" in settings):
        raise InvalidRequest(
            f"ssl.{store}.type is {kind or 'JKS by default'}, but the mirror reads only PEM: convert "
            f"the {store} with {CONVERSIONS[store]}, and set ssl.{store}.type=PEM"
        )


def _pem(text: str) -> str:
    """Restore the line breaks that PEM loses in a properties file."""
    parts = text.split("-----")
    lines = (
        f"-----{part}-----" if at % 2 else "".join(part.split()) for at, part in enumerate(parts)
    )
    return "".join(f"{line}\n" for line in lines if line)
