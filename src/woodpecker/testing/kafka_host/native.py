"""A test broker's Unix socket for native clients. A relay stands before it, as before Kafka's port."""

import secrets
import socket
from contextlib import AsyncExitStack
from functools import partial

from woodpecker.base.host.rendezvous import Rendezvous, socket_for
from woodpecker.log.environment import Environment
from woodpecker.streaming.ports import LOCAL_SCHEME
from woodpecker.streaming.transport.local_server import LocalServer
from woodpecker.streaming.transport.services import Services
from woodpecker.testing.servers.relay import Relay


class NativeSocket:
    """The relay lasts as long as the broker, and the server behind it until a restart."""

    relay: Relay

    def __init__(self) -> None:
        self._front, self._back = (socket_for(secrets.token_hex()) for _ in range(2))
        self.address = f"{LOCAL_SCHEME}{self._front}"

    async def listen(self, parts: AsyncExitStack) -> None:
        """Listen at the address until ``parts`` ends. Raises: OSError."""
        listener = parts.enter_context(_listen(Rendezvous(self._front), parts))
        make_socket = partial(socket.socket, socket.AF_UNIX)
        relay = Relay(str(self._back), listener=listener, make_socket=make_socket)
        self.relay = await parts.enter_async_context(relay)

    def serve(self, env: Environment, services: Services, parts: AsyncExitStack) -> None:
        """Answer the relay until ``parts`` ends. Raises: OSError."""
        listener = _listen(Rendezvous(self._back), parts)
        server = LocalServer(env.runtime, listener, services, env.levels)
        parts.push_async_callback(server.close)
        server.start()


def _listen(place: Rendezvous, parts: AsyncExitStack) -> socket.socket:
    parts.callback(place.leave)
    place.enter()
    place.try_to_host()  # Nobody else knows its random name.
    return place.listen()
