"""``woodpecker ui``, which serves the console for a store, with or without a running service."""

import sys
from typing import TYPE_CHECKING, Annotated

import typer

from woodpecker.cli.common.session import Session, run

if TYPE_CHECKING:
    from woodpecker.base.security.credentials import Access
    from woodpecker.log.client import Client
    from woodpecker.streaming.client.client import StreamingClient

HTTP = "127.0.0.1:7302"
LOOK_S = 3.0  # for a service that is on record, and may be dead


def add_to(app: typer.Typer) -> None:
    """Register the command of this file."""
    app.command("ui")(ui)


def ui(
    ctx: typer.Context,
    http: Annotated[
        str,
        typer.Option(
            metavar="HOST:PORT",
            help="The address to serve the console at. It must be a loopback address.",
        ),
    ] = HTTP,
    schema_registry: Annotated[
        str | None,
        typer.Option(
            metavar="URL",
            help="Decode Avro and JSON with this schema registry. [env: WOODPECKER_SCHEMA_REGISTRY]",
        ),
    ] = None,
) -> None:
    """Serve the web console for a store until Ctrl-C.

    The pages for channels and members need a service that runs on this store.
    """
    from woodpecker.base.host.sockets import is_loopback
    from woodpecker.base.security.credentials import parse_address
    from woodpecker.errors import InvalidRequest

    session: Session = ctx.obj
    address = parse_address(http, "--http")
    if not is_loopback(address[0]):
        raise InvalidRequest(
            f"--http {http} can be reached from other machines, and there is no login: use "
            "127.0.0.1, and connect from other machines through `ssh -L`"
        )
    run(_serve(session.with_flags({"schema_registry": schema_registry}), address))


async def _serve(session: Session, address: tuple[str, int]) -> None:

    from woodpecker.base.runtime.runtime import SystemRuntime
    from woodpecker.cli.common.serving import stop_signals
    from woodpecker.server.console.backend import View
    from woodpecker.server.console.login import OWNER, OwnerOnly
    from woodpecker.server.console.site import Console
    from woodpecker.server.http import HttpServer
    from woodpecker.tables.schemas.registry import configured

    async with session.connect(reads=True) as store:
        service = _Service(store, session.access)
        view = View(
            store=service.store,
            connect=service.connect,
            has_service=await service.answers(),
            registry=None,
            gate=OwnerOnly,
            locations={name: session.config.text(name) for name in ("store", "metadata", "buffer")},
            access=session.access,
            schema_registry=configured(session.config.text),
        )
        console = Console(view, SystemRuntime())
        server = HttpServer(address, {}, console)
        try:
            with stop_signals(at_second=lambda: sys.exit(1)) as stop:
                link = f"http://{server.address}/#key={console.let_in(OWNER)}"
                print(f'{{"url": "{link}"}}' if session.is_json else f"open {link}", flush=True)
                await stop.wait()
        finally:
            await server.close()
            await console.close()


class _Service:
    """Connects to the streaming service at the addresses recorded in the store."""

    def __init__(self, store: Client, access: Access) -> None:
        self._store = store
        self._access = access

    async def store(self) -> Client:
        return self._store

    async def connect(self, timeout_s: float = 10.0) -> StreamingClient:
        """Raises: Unavailable: none is on record."""
        from woodpecker.app.dialing import ClientDialer, addresses_of
        from woodpecker.base.runtime.runtime import SystemRuntime
        from woodpecker.cli.common.stream_session import access_from_store
        from woodpecker.streaming.client.client import StreamingClient

        access = await access_from_store(self._store, self._access)
        addresses = await addresses_of(self._store)
        dialer = ClientDialer(SystemRuntime(), access).prepare(addresses)
        return StreamingClient(
            dialer, addresses, timeout_s=timeout_s, name="console", inspects=True
        )

    async def answers(self) -> bool:
        from woodpecker.cli.common.stream_session import way_from_store
        from woodpecker.errors import InvalidRequest, Unavailable

        try:
            await way_from_store(self._store, self._access)  # a copy has no service of its own
            async with await self.connect(LOOK_S) as client:
                await client.list_channels("-")  # no name begins so
        except Unavailable, InvalidRequest:  # InvalidRequest: gRPC is not installed
            return False
        return True
