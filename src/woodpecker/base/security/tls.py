"""Builds TLS contexts from files, with certificates for nodes and, if required, for clients."""

import asyncio
import logging
import ssl
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import lru_cache
from pathlib import Path
from typing import Any

from woodpecker.base.host.pem import CERTIFICATE, PRIVATE_KEY, openssl_file
from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.base.runtime.thread_starts import in_thread
from woodpecker.base.security.credentials import Access, parse_address
from woodpecker.errors import InvalidRequest

LOOK_S = 3.0
NEEDS_CERTIFICATE = (
    "it asks for a certificate of the client: give tls_cert and tls_key. For channels, a user's key or the "
    "secret is enough only if the members run with --client-certificates off"
)
_WRONG_KEY = ("KEY_VALUES_MISMATCH", "KEY_TYPE_MISMATCH", "NO_CERTIFICATE_ASSIGNED")
# OpenSSL's codes for a host name and for an IP address that a certificate does not list.
_MISMATCHES = {62: "DNS", 64: "IP"}

_log = logging.getLogger("woodpecker.access")


def client_context(access: Access) -> ssl.SSLContext | None:
    """Return the TLS context for connections to nodes, or None without TLS.

    A node needs a certificate for the host by which it is addressed. It must be signed by
    ``tls_ca`` or, without that, by a CA that this machine trusts. ``tls_cert`` is presented to
    nodes that ask.

    Raises: InvalidRequest: a file has invalid contents.
    """
    if not access.has_tls:
        return None
    if access.tls_ca is None:
        return _filled(ssl.create_default_context(ssl.Purpose.SERVER_AUTH), access)
    return _filled(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), access)


def server_context(access: Access) -> ssl.SSLContext | None:
    """Return a node's TLS context. With ``tls_ca``, clients need a certificate signed by it.

    Raises: InvalidRequest: there is no certificate, or a file has invalid contents.
    """
    if not access.has_tls:
        return None
    if access.tls_cert is None:
        raise InvalidRequest("a node with TLS needs tls_cert and tls_key, not tls_ca alone")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    # Each ticket costs the handshake time, and a client that resumes its session gets a new one.
    context.num_tickets = 1
    if access.tls_ca is not None:
        context.verify_mode = ssl.CERT_REQUIRED
    return _filled(context, access)


class Certificates:
    """Holds a TLS context, and reloads it when its files change. Use it on one event loop.

    Raises: InvalidRequest: as ``make``.
    """

    def __init__(self, access: Access, make: Callable[[Access], ssl.SSLContext | None]) -> None:
        self._access = access
        self._make = make
        self._seen = state_of(access)
        self._context = make(access)

    @property
    def context(self) -> ssl.SSLContext | None:
        """The context for a new connection, or None without TLS."""
        if self._context is not None and (seen := state_of(self._access)) != self._seen:
            self._seen = seen
            try:
                self._context = self._make(self._access)
            except InvalidRequest as error:
                _log.warning(
                    "the certificates cannot be reloaded, so the previous ones stay in use: %s",
                    error,
                )
            else:
                _log.info("the certificates were read again")
        return self._context


def lasting_context(
    access: Access, make: Callable[[Access], ssl.SSLContext | None]
) -> ssl.SSLContext | None:
    """Return a context that picks up changed files, for servers that cannot replace their context."""
    certificates = Certificates(access, make)
    first = certificates.context
    if first is not None:

        def turn(connection: ssl.SSLObject, *_: object) -> None:
            now = certificates.context
            assert now is not None
            connection.context = now

        first.sni_callback = turn  # called for each connection, whether it names a server or not
    return first


def state_of(access: Access) -> tuple[object, ...]:
    """Return a value that changes whenever one of the TLS files does."""
    found: list[object] = []
    for path in (access.tls_ca, access.tls_cert, access.tls_key):
        try:
            state = None if path is None else path.stat()
        except OSError:
            state = None  # it is being replaced
        found.append(state and (state.st_ino, state.st_mtime_ns, state.st_size))
    return tuple(found)


def warn_if_unlisted(access: Access, address: str) -> None:
    """Log a warning if a server's certificate does not list the host of its advertised address.

    A handshake in memory decides, so that wildcards and names match as they do for a real client.
    """
    if access.tls_cert is None:
        return
    host, _ = parse_address(address, "--advertise")
    try:
        # Trust the certificate itself, because only its names are in question.
        trusting = _filled(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), Access(tls_ca=access.tls_cert))
        trusting.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        serving = _filled(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), replace(access, tls_ca=None))
        _shake_hands(trusting, serving, host)
    except ssl.SSLCertVerificationError as error:
        if kind := _MISMATCHES.get(error.verify_code):
            _log.warning(
                "the TLS certificate %s does not list %s, so other members and clients cannot connect to %s: "
                "replace it with one that has %s:%s in its subjectAltName, or advertise an address that it lists",
                access.tls_cert, host, address, kind, host,
            )  # fmt: skip
    except (InvalidRequest, OSError, ValueError) as error:
        # This check only gives advice, so it must not keep a server from starting.
        _log.debug("the certificate cannot be checked against %s: %s", address, error)


def own_certificate_problem(access: Access, address: str) -> str:
    """Return why a member with the same files could not connect to this one, or "".

    Raises: InvalidRequest: a file is invalid, or the certificate has expired.
    """
    trusting, serving = client_context(access), server_context(access)
    if trusting is None or serving is None:
        return ""
    if not access.asks_certificates:
        serving.verify_mode = ssl.CERT_NONE
    try:
        _shake_hands(trusting, serving, parse_address(address, "--advertise")[0])
    except ssl.SSLError as error:
        return str(getattr(error, "verify_message", error)).rstrip(".")
    return ""


def _shake_hands(trusting: ssl.SSLContext, serving: ssl.SSLContext, host: str) -> None:
    """Make a handshake in memory. Raises: ssl.SSLError."""
    forth, back = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = trusting.wrap_bio(back, forth, server_hostname=host)
    server = serving.wrap_bio(forth, back, server_side=True)
    for side in (client, server, client, server):
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()


async def why_refused(host: str, port: int, access: Access) -> str:
    """Probe a server, and describe any problem with either side's certificate.

    The result is "" if there is none or the probe is inconclusive. Our servers send the first
    message. One that rejects a client's certificate closes the connection silently, after the
    client already considers the handshake complete.
    """
    reader = writer = None
    # A dead member is redialled every second or so, and reading certificates would stall the event loop.
    files = access.tls_ca, access.tls_cert, access.tls_key
    context = await in_thread(_probing_context, files, state_of(access))
    try:
        async with asyncio.timeout(LOOK_S):
            reader, writer = await asyncio.open_connection(
                host, port, ssl=context, server_hostname=host
            )
            if await reader.read(1):
                return ""
    except ssl.SSLCertVerificationError as error:
        return f"its certificate is not valid: {error.verify_message}"
    except ConnectionResetError:
        if writer is None:
            return ""
    except ssl.SSLError as error:
        no_tls = "it does not use TLS: leave out tls_ca, tls_cert and tls_key"
        return no_tls if error.reason == "WRONG_VERSION_NUMBER" else ""
    except OSError, TimeoutError:
        return ""
    finally:
        if writer is not None:
            writer.close()
            with suppress(OSError, TimeoutError):
                await writer.wait_closed()
    if access.tls_cert is None:
        return NEEDS_CERTIFICATE
    return (
        f"it does not accept the certificate in {access.tls_cert}: has another authority signed it?"
    )


async def speaks_tls(host: str, port: int) -> bool:
    """Whether a server uses TLS. Its certificate is not verified, because no data is sent."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.set_alpn_protocols(["h2"])
    try:
        async with asyncio.timeout(LOOK_S):
            _, writer = await asyncio.open_connection(host, port, ssl=context)
    except OSError, TimeoutError:
        return False
    writer.close()
    with suppress(OSError, TimeoutError):
        await writer.wait_closed()
    return True


@lru_cache(maxsize=8)
def _probing_context(
    files: tuple[Path | None, Path | None, Path | None], _state: tuple[object, ...]
) -> ssl.SSLContext | None:
    """Return a context for probes, cached until the files change."""
    context = client_context(Access(tls_ca=files[0], tls_cert=files[1], tls_key=files[2]))
    if context is not None:
        context.set_alpn_protocols(["h2"])  # gRPC requires this, and LogStore nodes ignore it
    return context


def _filled(context: ssl.SSLContext, access: Access) -> ssl.SSLContext:
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    if access.tls_ca is not None:
        with openssl_file(access.tls_ca, "tls_ca", CERTIFICATE) as file:
            _load_certificates(context, file, f"tls_ca={access.tls_ca}")
    if access.tls_cert is not None:
        _load_identity(context, access.tls_cert, access.tls_key or access.tls_cert)
    return context


def _load_certificates(context: ssl.SSLContext, file: str | Path, where: str) -> None:
    try:
        context.load_verify_locations(file)
    except OSError as error:
        raise InvalidRequest(f"{where}: no usable certificate: it is damaged ({error})") from error


def _load_identity(context: ssl.SSLContext, certificate: Path, key: Path) -> None:
    where = f"tls_cert={certificate}"
    with (
        openssl_file(certificate, "tls_cert", CERTIFICATE) as certificate_file,
        openssl_file(key, "tls_key", PRIVATE_KEY) as key_file,
    ):
        # ``load_cert_chain`` does not say which of its two files is wrong, so try one alone first.
        _load_certificates(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), certificate_file, where)
        try:
            context.load_cert_chain(certificate_file, key_file)
            _check_dates(certificate_file, where)
        except OSError as error:
            reason = getattr(error, "reason", None)
            if reason in _WRONG_KEY:
                raise InvalidRequest(f"tls_key={key} is not the key of {where}") from error
            # OpenSSL gives a reason when it dislikes a certificate, and none when it cannot parse a key.
            what = f"{where}: no usable certificate"
            if reason is None or reason == "PEM_LIB":
                what = f"tls_key={key}: no usable private key: it is damaged"
            raise InvalidRequest(f"{what} ({error})") from error


def _check_dates(file: str | Path, where: str) -> None:
    """Check the validity period. Raises: InvalidRequest: it has ended or not yet begun."""
    look: Any = getattr(ssl, "_ssl")._test_decode_cert  # noqa: B009, SLF001  nothing public reads a file
    found = look(str(file))
    now_s = SystemRuntime().now_us() / 1e6  # as OpenSSL does, which judges by the machine's clock
    if ssl.cert_time_to_seconds(found["notAfter"]) < now_s:
        raise InvalidRequest(f"{where}: the certificate has expired on {found['notAfter']}")
    if ssl.cert_time_to_seconds(found["notBefore"]) > now_s:
        raise InvalidRequest(f"{where}: the certificate is not valid before {found['notBefore']}")
