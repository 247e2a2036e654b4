"""TLS for gRPC. It uses the same files as the LogStore nodes, and reloads them when they change."""

import logging
from typing import Any

import grpc

from woodpecker.base.host.pem import CERTIFICATE, PRIVATE_KEY, read_pem
from woodpecker.base.security.credentials import Access
from woodpecker.base.security.tls import client_context, server_context, state_of
from woodpecker.errors import InvalidRequest

HEADER = "authorization"
INNER = "wp-inner"  # the caller is a member, which has already authorized its own client
FOR = "wp-for"  # the caller whose request a member forwards
SESSION = "wp-session"  # names the streams that the token of this call renews

_log = logging.getLogger("woodpecker.access")


def client_credentials(access: Access) -> grpc.ChannelCredentials | None:
    """Return a client's credentials, or None without TLS.

    Raises: InvalidRequest: a TLS file is invalid.
    """
    if not access.has_tls:
        return None
    client_context(access)  # reports an invalid file now, whereas gRPC would fail only later
    return grpc.ssl_channel_credentials(*_pems(access))


def server_credentials(access: Access) -> grpc.ServerCredentials | None:
    """Return a server's credentials, or None without TLS.

    With ``tls_ca``, clients need a certificate from that CA, unless client certificates are off.

    Raises: InvalidRequest: the server has no certificate, or a TLS file is invalid.
    """
    if not access.has_tls:
        return None
    server_context(access)
    files = _ServerFiles(access)
    first = files.look()
    assert first is not None
    look: Any = files.look  # gRPC accepts None for "unchanged", although its types do not say so
    # gRPC for Python cannot make a client certificate optional.
    asks = access.tls_ca is not None and access.asks_certificates
    return grpc.dynamic_ssl_server_credentials(first, look, require_client_authentication=asks)


class _ServerFiles:
    """Supplies the current certificates. gRPC asks at each handshake, from a thread of its own."""

    def __init__(self, access: Access) -> None:
        self._access = access
        self._seen: object = None

    def look(self) -> grpc.ServerCertificateConfiguration | None:
        """Return the files' certificates, or None if they are unchanged or unusable."""
        state = state_of(self._access)
        if state == self._seen:
            return None
        is_first, self._seen = self._seen is None, state
        try:
            server_context(self._access)
            root, key, certificate = _pems(self._access)
        except InvalidRequest as error:
            if is_first:
                raise
            _log.warning(
                "the certificate cannot be reloaded, so the previous one stays in use: %s", error
            )
            return None
        if not is_first:
            _log.info("%s was read again", self._access.tls_cert)
        return grpc.ssl_server_certificate_configuration([(key or b"", certificate or b"")], root)


def _pems(access: Access) -> tuple[bytes | None, bytes | None, bytes | None]:
    """Read the authority's certificates, the private key and the own certificate."""
    ca, key, certificate = access.tls_ca, access.tls_key, access.tls_cert
    return (
        None if ca is None else read_pem(ca, "tls_ca", CERTIFICATE),
        None if key is None else read_pem(key, "tls_key", PRIVATE_KEY),
        None if certificate is None else read_pem(certificate, "tls_cert", CERTIFICATE),
    )
