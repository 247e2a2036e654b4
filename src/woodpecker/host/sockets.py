"""Tells loopback addresses from others, and lets the kernel notice a peer that has vanished."""

from __future__ import annotations

import socket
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
