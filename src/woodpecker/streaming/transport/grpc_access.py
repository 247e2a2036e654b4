"""TLS of the gRPC transport, from the same files as the LogStore nodes', read again when they change."""

from __future__ import annotations

import logging
from typing import Any

import grpc

from woodpecker.errors import InvalidRequest
from woodpecker.host.pem import CERTIFICATE, PRIVATE_KEY, read_pem
from woodpecker.rpc.credentials import Access
from woodpecker.rpc.tls import client_context, server_context, state_of

HEADER = "authorization"
INNER = "wp-inner"  # a process of the service asks, which has looked at who asks it
FOR = "wp-for"  # the caller whose request a member forwards
SPEAKS = "wp-proofs"  # in refusals: the server knows proofs; those of 73890b9 want the token

_log = logging.getLogger("woodpecker.access")


def client_credentials(access: Access) -> grpc.ChannelCredentials | None:
    """For connections; None: not encrypted. Raises: InvalidRequest: a file holds something else."""
    if not access.has_tls:
        return None
    client_context(access)  # says what is wrong with a file; gRPC only fails later
    return grpc.ssl_channel_credentials(*_pems(access))


def server_credentials(access: Access) -> grpc.ServerCredentials | None:
    """For a server; with ``tls_ca`` it takes only clients with a certificate signed by that, unless it asks for none.

    Raises: InvalidRequest: no certificate, or a file holds something else.
    """
    if not access.has_tls:
        return None
    server_context(access)
    files = _ServerFiles(access)
    first = files.look()
    assert first is not None
    look: Any = files.look  # grpc takes None for "as before", which its types do not say
    # Grpc for Python knows no "if there is one".
    asks = access.tls_ca is not None and access.asks_certificates
    return grpc.dynamic_ssl_server_credentials(first, look, require_client_authentication=asks)


class _ServerFiles:
    """Certificates as they are; gRPC asks at each handshake, in a thread of its own."""

    def __init__(self, access: Access) -> None:
        self._access = access
        self._seen: object = None

    def look(self) -> grpc.ServerCertificateConfiguration | None:
        """What they hold; None: the same as the last time, or nothing that can be used."""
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
