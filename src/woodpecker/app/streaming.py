"""Builds gRPC clients of the streaming service. The service's processes are in ``server``."""

import inspect
import os
import socket
import sys
from collections.abc import Callable, Sequence
from pathlib import Path

from woodpecker.app.dialing import (
    HOW_TO_GET_GRPC,
    access_of,
    addresses_of,
    kafka_addresses,
    make_dialer,
    service_addresses,
)
from woodpecker.base.runtime.runtime import Runtime, SystemRuntime
from woodpecker.base.security.credentials import PathLike, make_access
from woodpecker.errors import InvalidRequest
from woodpecker.streaming.client.client import TIMEOUT_S, StreamingClient
from woodpecker.streaming.ports import LOCAL_SCHEME, Dialer
from woodpecker.streaming.transport.local_client import LocalDialer

__all__ = [
    "HOW_TO_GET_GRPC",
    "access_of",
    "addresses_of",
    "connect",
    "kafka_addresses",
    "make_dialer",
    "service_addresses",
]


def connect(
    addresses: str | Sequence[str],
    *,
    timeout_s: float = TIMEOUT_S,
    name: str = "",
    runtime: Runtime | None = None,
    secret: str | bytes | None = None,
    secret_file: PathLike | None = None,
    tls_ca: PathLike | None = None,
    tls_cert: PathLike | None = None,
    tls_key: PathLike | None = None,
    key: str | None = None,
    key_file: PathLike | None = None,
    token: str | Callable[[], str] | None = None,
    token_file: PathLike | None = None,
) -> StreamingClient:
    """Return a client for a streaming service. Use it in ``async with``.

    Opening the client does not wait for the service. The first call does.

    Args:
        addresses: The ``host:port`` of one or more members, as a list or joined by commas. Each may
            start with ``grpc://``. One reachable member is enough. ``Standalone.address`` works
            too. It needs no extra package, and gives all rights without any credential.
        timeout_s: How long a call or a message is retried before it fails.
        name: The name that this client shows to the service. The default identifies the program,
            process and host, as in ``billing.py[4711]@web-3``.
        runtime: Replaces the clock, randomness and tasks in tests.
        secret, secret_file, tls_ca, tls_cert, tls_key: The same as in ``woodpecker.connect``.
        key, key_file: A user's key, as printed by ``woodpecker user add``. The default is
            ``WOODPECKER_KEY`` or ``WOODPECKER_KEY_FILE``. The key itself is never sent.
        token, token_file: A user's OAuth token, instead of a key. To outlast one token, give a
            function that returns one, or a file that another program keeps current. The function is
            called in a thread when 80% of its last token's lifetime has passed. The default is
            ``WOODPECKER_OAUTH_TOKEN`` or ``WOODPECKER_OAUTH_TOKEN_FILE``.
    Raises:
        InvalidRequest: An address or a file is invalid, or the ``grpc`` extra is not installed.
    """
    if inspect.iscoroutinefunction(token):
        raise InvalidRequest("token= is called in a thread: give an ordinary function, not async")
    access = make_access(
        os.environ,
        secret=secret,
        secret_file=secret_file,
        tls_ca=tls_ca,
        tls_cert=tls_cert,
        tls_key=tls_key,
        key=key,
        key_file=key_file,
        token=token,
        token_file=token_file,
    )
    given = list(dict.fromkeys(service_addresses(addresses)))
    name = name or _default_name()
    runtime = runtime or SystemRuntime()
    dialer: Dialer
    if local := [address for address in given if address.startswith(LOCAL_SCHEME)]:
        if len(given) > 1:
            raise InvalidRequest(
                f"{local[0]} is the address of a whole service: give no other address with it"
            )
        dialer = LocalDialer(runtime, local[0])
    else:
        dialer = make_dialer(runtime, access, tokens=token if callable(token) else None)
    return StreamingClient(dialer, given, timeout_s=timeout_s, name=name, runtime=runtime)


def _default_name() -> str:
    """Name this process so that an operator can find it, such as ``billing.py[4711]@web-3``."""
    script = Path(sys.argv[0] if sys.argv else "")
    program = script.parent.name if script.name == "__main__.py" else script.name
    if not program or program.startswith("-"):
        program = "python"
    name = f"{program[:24]}[{os.getpid()}]@{socket.gethostname().partition('.')[0][:28]}"
    # A file name need not be valid UTF-8, but a name on the wire must be.
    return name.encode(errors="replace").decode()
