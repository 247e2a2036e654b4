"""Accepts all waiting connections together.

uvloop accepts only one in each iteration. On a busy server, a client that connects behind hundreds
of others would time out before its first request is read.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from contextlib import suppress

from woodpecker.runtime.tasks import TaskSet

AT_ONCE = 64


class Acceptor:
    """The protocol factory of ``server``, which its owner sets before it serves."""

    def __init__(self, make: Callable[[], asyncio.BaseProtocol], tasks: TaskSet) -> None:
        self.server: asyncio.Server | None = None
        self._make, self._tasks = make, tasks

    def __call__(self) -> asyncio.BaseProtocol:
        """Return the protocol for one connection, and accept those behind it."""
        if self.server and not isinstance(asyncio.get_running_loop(), asyncio.BaseEventLoop):
            for one in self.server.sockets:
                # Usually nobody is left. The event loop meets any other error itself.
                with suppress(OSError), one.dup() as listener:
                    listener.settimeout(0)
                    for _ in range(AT_ONCE):
                        self._tasks.spawn(self._attach(listener.accept()[0]), "accept a client")
        return self._make()

    async def _attach(self, sock: socket.socket) -> None:
        try:
            sock.settimeout(0)
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            await asyncio.get_running_loop().connect_accepted_socket(self._make, sock)
        except OSError:  # the client has left already
            sock.close()
