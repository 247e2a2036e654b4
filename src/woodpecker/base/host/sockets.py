"""Tells loopback addresses from others, and asks the kernel about the end of a connection."""

import asyncio
import os
import select
import socket
import struct
import sys
from collections.abc import Iterable
from contextlib import suppress
from ipaddress import ip_address

PROBE_EVERY_S = 5


def is_loopback(host: str) -> bool:
    """Return whether ``host``, a name or an address, is reachable from this machine only."""
    try:
        address = ip_address(host)
    except ValueError:
        return host == "localhost"
    return (getattr(address, "ipv4_mapped", None) or address).is_loopback


def keep_alive(sock: socket.socket, *, after_s: int, dead_ms: int) -> None:
    """Probe a peer that has been silent for ``after_s``, and give up on it after ``dead_ms``.

    On Linux, ``dead_ms`` also ends a connection whose peer is alive but has read nothing for that
    long. Options that the system lacks are left out.
    """
    options = {
        "TCP_KEEPIDLE": after_s,
        "TCP_KEEPALIVE": after_s,  # the name of TCP_KEEPIDLE on macOS
        "TCP_KEEPINTVL": PROBE_EVERY_S,
        "TCP_USER_TIMEOUT": dead_ms,
    }
    # The peer may have disconnected already.
    with suppress(OSError):
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for name, value in options.items():
            if hasattr(socket, name):
                sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)


def reset_on_close(sock: socket.socket) -> None:
    """Make closing reset the connection, as the system does with one that nobody has accepted."""
    linger = struct.pack("HH" if sys.platform == "win32" else "ii", 1, 0)
    # The peer may have disconnected already.
    with suppress(OSError):
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger)


def reset(transport: asyncio.WriteTransport) -> None:
    """End a connection with a reset. ``abort`` alone does that only if received bytes are unread."""
    if not transport.is_closing():
        reset_on_close(transport.get_extra_info("socket"))
    transport.abort()


def has_hung_up(sock: socket.socket) -> bool:
    """Return whether the peer has closed its side, even behind unread bytes. Only Linux can tell."""
    return bool(hung_up_among([sock]))


def hung_up_among(sockets: Iterable[socket.socket]) -> list[socket.socket]:
    """Return those sockets for which ``has_hung_up`` holds, with one system call."""
    if not hasattr(select, "POLLRDHUP"):
        return []
    poll, known = select.poll(), {_descriptor(sock): sock for sock in sockets}
    known.pop(-1, None)
    for descriptor in known:
        poll.register(descriptor, select.POLLRDHUP)
    return [known[descriptor] for descriptor, _ in poll.poll(0)] if known else []


def unsent_bytes(transport: asyncio.WriteTransport) -> int:
    """Return how much the peer has yet to receive. Only Linux tells what the kernel holds of it.

    The kernel takes more only once megabytes have left, so a slow peer would seem to stand still.
    """
    size_bytes = transport.get_write_buffer_size()
    if sys.platform == "linux":
        import fcntl  # noqa: PLC0415  Windows lacks it
        import termios  # noqa: PLC0415  Windows lacks it

        with suppress(OSError, ValueError):
            descriptor = _descriptor(transport.get_extra_info("socket"))
            queued = fcntl.ioctl(descriptor, termios.TIOCOUTQ, bytes(4))
            size_bytes += int.from_bytes(queued, sys.byteorder)
    return size_bytes


def read_rest(sock: socket.socket, protocol: asyncio.BufferedProtocol) -> None:
    """Give a protocol the bytes that the kernel still holds of a connection that has ended.

    An event loop leaves them unread if a write fails. Call this in ``connection_lost``, after which
    the loop closes the socket.
    """
    if (descriptor := _descriptor(sock)) >= 0:
        with suppress(OSError):
            while size := os.readv(descriptor, [protocol.get_buffer(-1)]):
                protocol.buffer_updated(size)


def _descriptor(sock: socket.socket) -> int:
    """Return -1 for a socket that is closed or simulated."""
    return sock.fileno() if hasattr(sock, "fileno") else -1
