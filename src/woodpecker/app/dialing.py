"""Finds the streaming service and dials it.

This is apart from ``streaming.py`` so that administrative commands need not import producers and
consumers.
"""

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Self

from woodpecker.base.invalid_option import using_option
from woodpecker.base.runtime.forks import import_grpc
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.security.credentials import Access, parse_address
from woodpecker.base.security.keyring import Keyring
from woodpecker.errors import InvalidRequest, Unavailable
from woodpecker.streaming.codec.records import COORDINATOR, KAFKA_BROKERS, NODES
from woodpecker.streaming.metadata.access import AccessRecords
from woodpecker.streaming.metadata.features import require_served_level
from woodpecker.streaming.metadata.notes import notes_of
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.ports import LOCAL_SCHEME, Endpoint

if TYPE_CHECKING:
    from woodpecker.log.client import Client
    from woodpecker.observability.levels import Level
    from woodpecker.streaming.transport.grpc_client import GrpcDialer
    from woodpecker.streaming.transport.local_client import LocalDialer

HOW_TO_GET_GRPC = (
    "the streaming service needs the grpc extra: pip install 'woodpecker-wal[grpc]', or in a clone pip install "
    "'.[grpc]'"
)
SCHEME = "grpc://"


def service_addresses(given: str | Sequence[str]) -> list[str]:
    """Parse a list or comma-separated text of addresses, removing any ``grpc://`` prefix.

    Raises: InvalidRequest: one of them is neither ``host:port`` nor ``unix:PATH``.
    """
    with using_option("addresses", given, "give 'host:port', or a list of such strings"):
        texts = given.split(",") if isinstance(given, str) else given
        addresses = [text.strip().removeprefix(SCHEME) for text in texts]
    for address in addresses:
        if not address.startswith(f"{LOCAL_SCHEME}/"):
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
        name: node.record for name, node in (await records.all(NODES)).items() if node.record.is_up
    }
    return {
        nodes[broker.node].address: [(host, port) for _, host, port in broker.addresses]
        for broker in known.brokers
        if broker.node in nodes and broker.addresses
    }


async def access_to_change(store: Client) -> AccessRecords:
    """Like ``access_of``, for a command that changes them.

    Raises: InvalidRequest: older members may run, which could not read what this version writes.
    """
    env = store.environment
    await require_served_level(StreamRecords(env.catalog.store, env.runtime))
    return access_of(store)


def access_of(store: Client) -> AccessRecords:
    """Return the users and grants of the service in an open store."""
    env = store.environment
    notes = notes_of(env) if env.has_rights else None
    return AccessRecords(StreamRecords(env.catalog.store, env.runtime), env.runtime, notes)


class ClientDialer:
    """Reaches a ``Standalone`` through its Unix socket, and servers through gRPC.

    The ``grpc`` extra is needed only once a server is dialed. See ``make_dialer`` for the errors.
    """

    def __init__(self, runtime: Runtime, access: Access, keyring: Keyring | None = None) -> None:
        self._keyring = keyring
        self._runtime = runtime
        self._access = access
        self._local: LocalDialer | None = None
        self._grpc: GrpcDialer | None = None

    def prepare(self, addresses: Sequence[str]) -> Self:
        """Raise now what dialing these addresses would raise later."""
        for address in addresses:
            self._dialer_for(address)
        return self

    def can_dial(self, address: str) -> bool:
        """Return whether all that this address needs is installed and valid."""
        try:
            self._dialer_for(address)
        except InvalidRequest:
            return False
        return True

    def endpoint(self, address: str) -> Endpoint:
        return self._dialer_for(address).endpoint(address)

    async def why_refused(self, address: str, cause: str) -> str:
        """See ``GrpcDialer.why_refused``."""
        if self._grpc is None or address.startswith(LOCAL_SCHEME):
            return ""
        return await self._grpc.why_refused(address, cause)

    async def close(self) -> None:
        for dialer in (self._local, self._grpc):
            if dialer is not None:
                await dialer.close()

    def _dialer_for(self, address: str) -> LocalDialer | GrpcDialer:
        if address.startswith(LOCAL_SCHEME):
            from woodpecker.streaming.transport.local_client import LocalDialer

            self._local = self._local or LocalDialer(self._runtime)
            return self._local
        self._grpc = self._grpc or make_dialer(self._runtime, self._access, self._keyring)
        return self._grpc


def make_dialer(
    runtime: Runtime,
    access: Access,
    keyring: Keyring | None = None,
    *,
    tokens: Callable[[], str] | None = None,
    level: Level | None = None,
) -> GrpcDialer:
    """Create a gRPC dialer. A process of the service passes its ``keyring``.

    ``tokens`` is a program's function that returns its OAuth token.

    Raises: InvalidRequest: the ``grpc`` extra is not installed, or a TLS file is invalid.
    """
    try:
        import_grpc()
        from woodpecker.streaming.transport.grpc_client import GrpcDialer
    except ImportError as error:
        raise InvalidRequest(HOW_TO_GET_GRPC) from error
    return GrpcDialer(runtime, access, keyring=keyring, tokens=tokens, level=level)
