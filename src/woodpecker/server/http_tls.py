"""TLS for the connections that ``http.py`` accepts, each of which has a thread of its own."""

import socket
import ssl
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace

from woodpecker.base.security.credentials import Access
from woodpecker.base.security.tls import Certificates, server_context

HANDSHAKE = b"\x16"  # The first byte that every TLS client sends.
_ADVICE = b"this port uses TLS: connect with https://\n"
USE_HTTPS = (
    b"HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\nConnection: close\r\n"
    b"Content-Length: %d\r\n\r\n%s" % (len(_ADVICE), _ADVICE)
)


class HttpTls:
    """Encrypts connections with the process's certificate, and reloads it when it is replaced.

    Clients are never asked for a certificate, because probes and browsers have none.

    Raises: InvalidRequest: the certificate or its key is unusable.
    """

    def __init__(self, access: Access) -> None:
        self._certificates = Certificates(replace(access, tls_ca=None), server_context)
        self._lock = threading.Lock()

    @contextmanager
    def secured(self, accepted: socket.socket) -> Iterator[ssl.SSLSocket]:
        """Shake hands, and yield the encrypted connection.

        That is a duplicate, so another thread can still end it by shutting down ``accepted``.
        Shutting down an ``SSLSocket`` instead would let a concurrent write go out unencrypted.

        Raises: OSError: the client has left, has stalled, or does not use TLS.
        """
        if accepted.recv(1, socket.MSG_PEEK) != HANDSHAKE:
            _advise_https(accepted)
            raise ConnectionAbortedError("the client does not use TLS")
        with self._lock:
            context = self._certificates.context
        assert context is not None
        with (
            accepted.dup() as duplicate,
            context.wrap_socket(
                duplicate, server_side=True, do_handshake_on_connect=False
            ) as connection,
        ):
            connection.do_handshake()
            yield connection
            # Tell the client that the response is complete, without waiting for its reply.
            connection.settimeout(0)
            with suppress(OSError, ValueError):
                connection.unwrap()


def _advise_https(accepted: socket.socket) -> None:
    accepted.sendall(USE_HTTPS)
    accepted.shutdown(socket.SHUT_WR)
    # Closing with the request unread would reset the connection, and the advice could be lost.
    while accepted.recv(1 << 16):
        pass
