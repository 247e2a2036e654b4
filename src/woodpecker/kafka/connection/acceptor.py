"""Accepts Kafka's connections in turns, as long as the process has room for them.

The event loops' own servers cannot do that. They accept one connection in each iteration or
thousands, and go on until the process has no descriptor left for its store.
"""

import asyncio
import logging
import socket
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

from woodpecker.base.runtime.forks import withhold_from_children
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scheduler import Kind, Scheduler
from woodpecker.base.runtime.scope import Scope
from woodpecker.kafka.connection.arrivals import Arrival, Arrivals

# A client that finds the backlog full tries again only after seconds. Linux allows 4,096 by default.
BACKLOG = 8192
ACCEPT_US, ADMIT_US = 15, 200
ACCEPTS_AT_ONCE = 128
RETRY_S, BEHIND_S = 0.05, 0.005
WARN_EVERY_MS = 60_000

_log = logging.getLogger("woodpecker.kafka")


class _Closed(NamedTuple):
    name: str
    family: socket.AddressFamily
    address: Any


class Acceptor:
    """Owns the listening sockets of one server. Call ``bind``, ``start`` and then ``close``.

    Args:
        make: Returns the protocol for a connection to the listener of that name.
        why_full: Says why no further connection fits, or returns "". It is told how many are
            accepted and have no protocol yet.
        is_behind: Says whether so many handshakes wait that further ones should not begin. It is
            told how many connections are admitted and have no protocol yet.
    """

    def __init__(
        self, runtime: Runtime, make: Callable[[str], asyncio.BaseProtocol],
        why_full: Callable[[int], str] = lambda _: "",
        is_behind: Callable[[int], bool] = lambda _: False,
    ) -> None:  # fmt: skip
        self._runtime, self._make, self._why_full = runtime, make, why_full
        self._is_behind = is_behind
        self.arrivals = Arrivals()
        self._is_in_line = False
        self._names: dict[socket.socket, str] = {}
        self._closed: list[_Closed] = []  # by ``refuse``
        self._timers: dict[socket.socket, asyncio.TimerHandle] = {}
        self._scheduler = Scheduler()
        self._attaching = Scope(runtime)
        self._unattached = 0
        self._quiet_until_ms = -float("inf")

    async def bind(self, name: str, host: str | None, port: int) -> int:
        """Listen on all addresses of a host without accepting yet, and return the port.

        Raises: OSError.
        """
        loop = asyncio.get_running_loop()
        server = await loop.create_server(asyncio.Protocol, host, port, start_serving=False)
        sockets = [bound.dup() for bound in server.sockets]
        server.close()
        try:
            for sock in sockets:
                sock.settimeout(0)
                # Until a socket listens, another can bind the same address.
                sock.listen(BACKLOG)
        except OSError:
            for sock in sockets:
                sock.close()
            raise
        for sock in sockets:
            withhold_from_children(sock)
        self._names |= dict.fromkeys(sockets, name)
        return int(sockets[0].getsockname()[1])

    def start(self, scheduler: Scheduler) -> None:
        """Begin to accept connections."""
        self._scheduler = scheduler
        for listener in self._names:
            self._watch(listener)

    def refuse(self) -> None:
        """Close the ports, so that the system refuses new connections until ``resume``."""
        while self._names:
            listener, name = self._names.popitem()
            self._closed.append(_Closed(name, listener.family, listener.getsockname()))
            self._unwatch(listener)
            listener.close()
        self.arrivals.close()

    def resume(self) -> None:
        """Listen again after ``refuse``. Repeat this, in case another program has had a port."""
        for closed in list(self._closed):
            try:
                listener = socket.create_server(
                    closed.address, family=closed.family, backlog=BACKLOG
                )
            except OSError as error:
                self._warn(f"{error.strerror}. Stop the program that uses this member's port")
                continue
            listener.settimeout(0)
            self._closed.remove(closed)
            self._names[listener] = closed.name
            self._watch(listener)

    async def close(self) -> None:
        """Close the ports for good, and wait until each accepted connection has its protocol."""
        self.refuse()
        self._closed.clear()
        await asyncio.gather(*self._attaching, return_exceptions=True)

    def _watch(self, listener: socket.socket) -> None:
        try:
            asyncio.get_running_loop().add_reader(listener.fileno(), self._accept, listener)
        except NotImplementedError:  # on Windows
            self._try_later(listener)
            self._accept(listener)

    def _unwatch(self, listener: socket.socket) -> None:
        if (timer := self._timers.pop(listener, None)) is not None:
            timer.cancel()
        with suppress(NotImplementedError):
            asyncio.get_running_loop().remove_reader(listener.fileno())

    def _try_later(self, listener: socket.socket) -> None:
        self._unwatch(listener)
        loop = asyncio.get_running_loop()
        self._timers[listener] = loop.call_later(RETRY_S, self._watch, listener)

    def _accept(self, listener: socket.socket) -> None:
        """Empty the system's backlog, in which nobody could skip the clients that have left."""
        problem = ""
        for _ in range(ACCEPTS_AT_ONCE):
            if len(self.arrivals) >= BACKLOG:
                self._try_later(listener)
                return
            if problem := self._why_full(len(self.arrivals) + self._unattached):
                break
            try:
                accepted, _ = listener.accept()
            except BlockingIOError, ConnectionError:  # nobody waits, or the client has left
                break
            except OSError as error:
                problem = f"{error.strerror}. Raise the limit on open files, or add members"
                break
            accepted.settimeout(0)
            self.arrivals.add(
                Arrival(accepted, self._names[listener], self._runtime.monotonic_ms())
            )
            self._scheduler.charge(Kind.CONNECT, ACCEPT_US)
            self._line_up()
        if problem:
            self._warn(problem)
            self._try_later(listener)

    def _line_up(self) -> None:
        if self.arrivals and not self._is_in_line:
            self._is_in_line = True
            self._scheduler.join(Kind.CONNECT, self._admit)

    def _admit(self) -> None:
        if self.arrivals and self._is_behind(self._unattached):
            loop = asyncio.get_running_loop()
            loop.call_later(BEHIND_S, self._scheduler.join, Kind.CONNECT, self._admit)
            return
        self._is_in_line = False
        if (arrival := self.arrivals.take(self._runtime.monotonic_ms())) is not None:
            self._unattached += 1
            self._attaching.background(
                self._attach(arrival.sock, arrival.listener), "admit a client"
            )
            self._scheduler.charge(Kind.CONNECT, ADMIT_US)
            self._line_up()

    async def _attach(self, sock: socket.socket, name: str) -> None:
        withhold_from_children(sock)
        try:
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            loop = asyncio.get_running_loop()
            await loop.connect_accepted_socket(partial(self._make, name), sock)
        except OSError:  # the client has left already
            sock.close()
        finally:
            self._unattached -= 1

    def _warn(self, problem: str) -> None:
        if (now_ms := self._runtime.monotonic_ms()) >= self._quiet_until_ms:
            self._quiet_until_ms = now_ms + WARN_EVERY_MS
            _log.warning("new Kafka clients have to wait: %s", problem)
