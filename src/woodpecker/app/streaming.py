"""Builds gRPC clients of the streaming service. The service's processes are in ``server``."""

from __future__ import annotations

import os
from collections.abc import Sequence
from typing import TYPE_CHECKING

from woodpecker.client.client import Client
from woodpecker.errors import InvalidRequest, Unavailable
from woodpecker.rpc.credentials import Access, PathLike, make_access, parse_address
from woodpecker.rpc.keyring import Keyring
from woodpecker.runtime.forks import import_grpc
from woodpecker.runtime.runtime import Runtime, SystemRuntime
from woodpecker.streaming.client.client import TIMEOUT_S, StreamingClient
from woodpecker.streaming.codec.records import COORDINATOR, KAFKA_BROKERS, NODES
from woodpecker.streaming.metadata.access import AccessRecords
from woodpecker.streaming.metadata.store import StreamRecords

if TYPE_CHECKING:
    from woodpecker.streaming.transport.grpc_client import GrpcDialer

HOW_TO_GET_GRPC = (
    "the streaming service is reached over gRPC, an extra: pip install 'woodpecker-wal[grpc]', "
    "in a clone pip install '.[grpc]'"
)
SCHEME = "grpc://"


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
) -> StreamingClient:
    """Connect to a streaming service. Use the result with ``async with``.

    Args:
        addresses: ``host:port`` of any coordinators or nodes, as a list or joined by commas. Each
            may start with ``grpc://``.
        timeout_s: how long a call or a message is retried before it fails.
        name: the name that this client shows to the service.
        secret, secret_file, tls_ca, tls_cert, tls_key: as for ``woodpecker.connect``.
        key, key_file: a user's key, as printed by ``woodpecker user add``. The default is
            ``WOODPECKER_KEY`` or ``WOODPECKER_KEY_FILE``. The key itself is never sent.

    Raises: InvalidRequest: an address or a file is invalid, or the ``grpc`` extra is not installed.
    """
    access = make_access(
        os.environ,
        secret=secret,
        secret_file=secret_file,
        tls_ca=tls_ca,
        tls_cert=tls_cert,
        tls_key=tls_key,
        key=key,
        key_file=key_file,
    )
    given = service_addresses(addresses)
    runtime = runtime or SystemRuntime()
    return StreamingClient(
        make_dialer(runtime, access), given, timeout_s=timeout_s, name=name, runtime=runtime
    )


def service_addresses(given: str | Sequence[str]) -> list[str]:
    """Parse a list or comma-separated text of addresses, removing any ``grpc://`` prefix.

    Raises: InvalidRequest: one of them is not ``host:port``.
    """
    texts = given.split(",") if isinstance(given, str) else given
    addresses = [text.strip().removeprefix(SCHEME) for text in texts]
    for address in addresses:
        parse_address(address, "address of the streaming service")
    return addresses


async def addresses_of(store: Client) -> list[str]:
    """Return the service's addresses as recorded in an open store, the coordinator first.

    Raises: Unavailable: no running process is recorded.
    """
    env = store.environment
    records = StreamRecords(env.catalog.store, env.runtime)
    leader = (await records.load(COORDINATOR)).record
    nodes = [stored.record for stored in (await records.all(NODES)).values()]
    found = [leader.address] if leader is not None and leader.holder else []
    found += [node.address for node in nodes if node.is_up]
    if not found:
        raise Unavailable(
            f"no streaming service runs on {env.url}: start one with `woodpecker up`, or a coordinator "
            "and nodes"
        )
    return list(dict.fromkeys(found))


async def kafka_addresses(store: Client) -> dict[str, list[tuple[str, int]]]:
    """Return the Kafka addresses of each member recorded as running, by the member's address.

    In a copy of a store, these may be members of the original. See ``of_other_stores``.
    """
    env = store.environment
    records = StreamRecords(env.catalog.store, env.runtime)
    known = (await records.load(KAFKA_BROKERS)).record
    if known is None:
        return {}
    nodes = {
        name: one.record for name, one in (await records.all(NODES)).items() if one.record.is_up
    }
    return {
        nodes[broker.node].address: [(host, port) for _, host, port in broker.addresses]
        for broker in known.brokers
        if broker.node in nodes and broker.addresses
    }


def access_of(store: Client) -> AccessRecords:
    """Return the users and grants of the service in an open store."""
    env = store.environment
    return AccessRecords(StreamRecords(env.catalog.store, env.runtime), env.runtime)


def make_dialer(runtime: Runtime, access: Access, keyring: Keyring | None = None) -> GrpcDialer:
    """Create a gRPC dialer. A process of the service passes its ``keyring``.

    Raises: InvalidRequest: the ``grpc`` extra is not installed, or a TLS file is invalid.
    """
    try:
        import_grpc()
        from woodpecker.streaming.transport.grpc_client import GrpcDialer
    except ImportError as error:
        raise InvalidRequest(HOW_TO_GET_GRPC) from error
    return GrpcDialer(runtime, access, keyring=keyring)
