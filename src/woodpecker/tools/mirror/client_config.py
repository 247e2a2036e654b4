"""Turns ``--client-config`` into the TLS context and the login for the source cluster.

Each setting is removed when it is applied, and any that remain are refused by name.
"""

import re
import ssl
from contextlib import AsyncExitStack
from dataclasses import field
from pathlib import Path
from tempfile import TemporaryDirectory
from urllib.parse import quote_plus, urlsplit
from urllib.request import url2pathname

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.security.tokens import TokenFile, TokenLogin
from woodpecker.errors import InvalidRequest, Unavailable
from woodpecker.kafka.admin.client import MECHANISMS, TIMEOUT_S, KafkaClient, Login
from woodpecker.kafka.admin.cluster import Address
from woodpecker.kafka.wire.oauthbearer import OAUTHBEARER
from woodpecker.tools.mirror.core.properties import parse_jaas, parse_properties
from woodpecker.tools.mirror.msk import MskSigner
from woodpecker.tools.mirror.tokens import TokenEndpoint

FILE_MAX_BYTES = 1 << 20
CLIENT_ID = "woodpecker-mirror"
PROTOCOLS = ("PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL")
LIBRDKAFKA_ONLY = (
    "https.ca.location",
    "sasl.oauthbearer.client.id",
    "sasl.oauthbearer.client.secret",
    "sasl.username",
    "sasl.password",
    "ssl.ca.location",
    "ssl.certificate.location",
    "ssl.key.location",
)
MSK_IAM = "AWS_MSK_IAM"
# An option of the login module becomes a setting with this after its name.
IN_JAAS = " in sasl.jaas.config"
ENDPOINT = "sasl.oauthbearer.token.endpoint.url"
OAUTH_HANDLER = "OAuthBearerLoginCallbackHandler"
MSK_HANDLERS = ("IAMClientCallbackHandler", "IAMOAuthBearerLoginCallbackHandler")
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
    login: Login | TokenLogin | None = None
    _accepted_at: set[Address] = field(default_factory=set, compare=False, repr=False)

    async def connect(
        self, stack: AsyncExitStack, address: Address, runtime: Runtime
    ) -> KafkaClient:
        """Open a connection that closes with ``stack``.

        Raises:
            InvalidRequest: The login was refused, and has never been accepted.
            Unavailable: Any other failure.
        """
        client = KafkaClient(*address, name=self.client_id, tls=self.tls, timeout_s=self.timeout_s)
        await stack.enter_async_context(client)
        await client.negotiate()
        try:
            await self._log_in(client, address[0], runtime)
        except InvalidRequest as error:
            # A token can be revoked, and a broker that has just started may lack its keys.
            if self._accepted_at:
                raise Unavailable(str(error)) from None
            raise
        self._accepted_at.add(address)
        return client

    async def _log_in(self, client: KafkaClient, host: str, runtime: Runtime) -> None:
        if isinstance(self.login, TokenLogin):
            token = await self.login.token(host, runtime)
            try:
                await client.log_in_with_token(token, self.login.extensions)
            except InvalidRequest:
                self.login.discard(token)
                raise
        elif self.login is not None:
            await client.log_in(self.login, runtime.token())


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
    config = ClientConfig(
        servers=_take(settings, "bootstrap.servers", "metadata.broker.list"),
        client_id=_take(settings, "client.id") or CLIENT_ID,
        timeout_s=_seconds(settings, "request.timeout.ms", "socket.timeout.ms") or TIMEOUT_S,
        tls=_tls_of(settings) if protocol.endswith("SSL") else None,
        login=_login_of(settings) if protocol.startswith("SASL") else None,
    )
    if settings:
        raise InvalidRequest(
            f"with security.protocol={protocol}, the mirror cannot apply {', '.join(settings)}: remove "
            "each of these, or see `woodpecker docs mirror-sources` for the settings that it takes"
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


def _seconds(settings: dict[str, str], *synonyms: str) -> float:
    """Take a number of milliseconds, and return 0 if there is none."""
    text = _take(settings, *synonyms)
    if text and not (text.isdecimal() and len(text) < 10 and int(text) >= 1000):
        raise InvalidRequest(f"{synonyms[0]} must be a number of milliseconds, at least 1000")
    return int(text or 0) / 1000


def _class_name(settings: dict[str, str], key: str, *choices: str) -> str:
    """Take the name of a Java class without its package, which differs between versions."""
    name = _take(settings, key).rpartition(".")[2]
    if name and name not in choices:
        raise InvalidRequest(f"{key} names {name}: use {' or '.join(choices)}")
    return name


# --- logins ---


def _login_of(settings: dict[str, str]) -> Login | TokenLogin:
    # Kerberos is the default of both clients.
    settings["sasl.mechanism"] = _take(settings, "sasl.mechanism", "sasl.mechanisms") or "GSSAPI"
    mechanism = _choice(settings, "sasl.mechanism", *MECHANISMS, OAUTHBEARER, MSK_IAM)
    modules = {OAUTHBEARER: ["OAuthBearerLoginModule"], MSK_IAM: ["IAMLoginModule"]}.get(
        mechanism, ["PlainLoginModule", "ScramLoginModule"]
    )
    if jaas := _take(settings, "sasl.jaas.config"):
        module, options = parse_jaas(jaas)
        if module not in modules:
            raise InvalidRequest(
                f"sasl.jaas.config names {module}, but {mechanism} needs {' or '.join(modules)}"
            )
        settings.update({name + IN_JAAS: value for name, value in options.items()})
    if mechanism not in MECHANISMS:
        handlers = [
            _class_name(
                settings, f"sasl.{role}.callback.handler.class", OAUTH_HANDLER, *MSK_HANDLERS
            )
            for role in ("login", "client")
        ]
        is_msk = mechanism == MSK_IAM or any(handler in MSK_HANDLERS for handler in handlers)
        return _msk_login(settings) if is_msk else _oauth_login(settings)
    user = _take(settings, "sasl.username", "username" + IN_JAAS)
    password = _take(settings, "sasl.password", "password" + IN_JAAS)
    if not user or not password:
        raise InvalidRequest(
            "SASL needs sasl.username and sasl.password, or both in sasl.jaas.config"
        )
    return Login(user, password.encode(), mechanism)


def _msk_login(settings: dict[str, str]) -> TokenLogin:
    """MSK takes IAM through OAUTHBEARER on the port that also offers Java's AWS_MSK_IAM."""
    role = _take(settings, "awsRoleArn" + IN_JAAS)
    if role:
        signer = MskSigner(
            role_arn=role, session_name=_take(settings, "awsRoleSessionName" + IN_JAAS)
        )
    else:
        signer = MskSigner(profile=_take(settings, "awsProfileName" + IN_JAAS))
    return TokenLogin(signer)


def _oauth_login(settings: dict[str, str]) -> TokenLogin:
    _choice(settings, "sasl.oauthbearer.method", "oidc")
    _choice(settings, "sasl.oauthbearer.grant.type", "client_credentials")
    retrievers = ("DefaultJwtRetriever", "ClientCredentialsJwtRetriever", "FileJwtRetriever")
    _class_name(settings, "sasl.oauthbearer.jwt.retriever.class", *retrievers)
    url, extensions = _take(settings, ENDPOINT), _extensions(settings)
    if url.startswith("file:"):
        path = url2pathname(re.sub(r"^file:(//(localhost)?(?=/))?", "", url))
        return TokenLogin(TokenFile(Path(path)), extensions)
    if not _is_endpoint(url):
        # The URL is not quoted, because a part of it might be a secret.
        raise InvalidRequest(
            f"OAUTHBEARER needs {ENDPOINT}=https://HOST/PATH without a login in it, or MSK's "
            f"sasl.login.callback.handler.class={MSK_HANDLERS[1]}"
        )
    client_id, secret = (
        _take(
            settings,
            f"sasl.oauthbearer.client.{part}",
            f"sasl.oauthbearer.client.credentials.client.{part}",
            f"client{part.title()}{IN_JAAS}",
        )
        for part in ("id", "secret")
    )
    if not client_id or not secret:
        raise InvalidRequest(
            "OAUTHBEARER needs sasl.oauthbearer.client.id and sasl.oauthbearer.client.secret, or "
            "clientId and clientSecret in sasl.jaas.config"
        )
    is_encoded = _choice(settings, "sasl.oauthbearer.header.urlencode", "false", "true") == "true"
    timeouts_s = [
        _seconds(settings, f"sasl.login.{step}.timeout.ms") for step in ("connect", "read")
    ]
    endpoint = TokenEndpoint(
        url=url,
        client_id=quote_plus(client_id) if is_encoded else client_id,
        secret=quote_plus(secret) if is_encoded else secret,
        scope=_take(settings, "sasl.oauthbearer.scope", "scope" + IN_JAAS),
        timeout_s=max(timeouts_s) or TIMEOUT_S,
        tls=_endpoint_tls(settings) if urlsplit(url).scheme == "https" else None,
    )
    return TokenLogin(endpoint, extensions, client_id)


def _is_endpoint(url: str) -> bool:
    try:
        parts = urlsplit(url)
        has_host = bool((parts.hostname or "").encode("idna")) and parts.port != 0
    except ValueError:
        return False
    is_plain = re.fullmatch(r"[!-~]+", url) and "@" not in url
    return parts.scheme in ("http", "https") and has_host and bool(is_plain)


def _extensions(settings: dict[str, str]) -> dict[str, str]:
    listed = filter(str.strip, _take(settings, "sasl.oauthbearer.extensions").split(","))
    found = {
        name.strip(): value.strip()
        for name, _, value in (setting.partition("=") for setting in listed)
    }
    for key in [
        setting
        for setting in settings
        if setting.startswith("extension_") and setting.endswith(IN_JAAS)
    ]:
        found[key.removeprefix("extension_").removesuffix(IN_JAAS)] = settings.pop(key)
    for name, value in found.items():
        # This is the grammar of RFC 7628, in which "auth" holds the token.
        if name == "auth" or not re.fullmatch(r"[A-Za-z]+=[ -~]+", f"{name}={value}"):
            raise InvalidRequest(
                "an extension of OAUTHBEARER needs a name of letters other than auth, and a value: "
                "write sasl.oauthbearer.extensions=NAME=VALUE,NAME=VALUE"
            )
    return found


def _endpoint_tls(settings: dict[str, str]) -> ssl.SSLContext:
    """Both clients keep the authorities of the token endpoint apart from those of the brokers."""
    names = ("ssl.truststore.type", "ssl.truststore.location", "ssl.truststore.certificates")
    own = {name: settings.pop(name + IN_JAAS) for name in names if name + IN_JAAS in settings}
    own |= {
        f"ssl.ca.{form}": text
        for form in ("location", "pem")
        if (text := _take(settings, f"https.ca.{form}"))
    }
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    _trust(context, own)
    return context


# --- TLS ---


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
    location = _take(settings, "ssl.truststore.location", "ssl.ca.location")
    text = _take(settings, "ssl.truststore.certificates", "ssl.ca.pem")
    try:
        if text:
            context.load_verify_locations(cadata=_pem(text))
        if location == "probe" or not (location or text):
            context.load_default_certs()
        elif location and Path(location).is_dir():
            context.load_verify_locations(capath=location)
        elif location:
            context.load_verify_locations(cafile=location)
    except (OSError, ValueError, TypeError) as error:
        raise InvalidRequest(
            f"cannot load the CA certificates from {location or 'this file'}: {error}"
        ) from None


def _identify(context: ssl.SSLContext, settings: dict[str, str]) -> None:
    _require_pem(settings, "keystore")
    location = _take(settings, "ssl.keystore.location", "ssl.certificate.location")
    try:
        if location:
            key_file = _take(settings, "ssl.key.location") or None
            context.load_cert_chain(location, key_file, _take(settings, "ssl.key.password"))
        elif chain := _take(settings, "ssl.keystore.certificate.chain", "ssl.certificate.pem"):
            # Python loads keys only from files. No other user can enter this directory.
            with TemporaryDirectory() as directory:
                file = Path(directory, "client.pem")
                file.write_text(_pem(_take(settings, "ssl.keystore.key", "ssl.key.pem") + chain))
                context.load_cert_chain(file, None, _take(settings, "ssl.key.password"))
    except (OSError, ValueError) as error:
        raise InvalidRequest(
            f"cannot load the client's certificate and key from {location or 'this file'}: {error}; "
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
