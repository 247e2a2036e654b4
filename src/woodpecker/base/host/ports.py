"""Reserving loopback ports for the servers of a development cluster, a benchmark or a test.

A TCP port is unbound until its server has started, and again during a restart. To keep other
processes from choosing it then, we bind the UDP port of the same number. That does not hinder the
server, and the system releases it however this process ends.
"""

import socket
from collections import deque
from collections.abc import Collection

from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.errors import Unavailable

HOST = "127.0.0.1"
# These lie below the ports of outgoing connections, which know nothing of reservations.
PORTS = range(12_000, 22_000)
# Each reservation takes a descriptor, so only the newest ones are kept.
MAX_RESERVATIONS = 100

_descriptors: deque[int] = deque()
_returned: set[int] = set()


def free_port(*, beside: int = 0, count: int = 1, avoid: Collection[int] = ()) -> int:
    """Reserve and return a free loopback port that was not returned before.

    Args:
        beside: also reserve the port at this distance.
        count: reserve this many consecutive ports, and return the first.
        avoid: ports that must not be chosen.

    Raises: Unavailable.
    """
    runtime = SystemRuntime()
    for _ in range(1000):
        first = PORTS[int(runtime.random() * len(PORTS))]
        ports = {*range(first, first + count), first + beside}
        is_new = ports.isdisjoint(_returned) and ports.isdisjoint(avoid)
        if is_new and all(map(is_free, ports)) and all(map(reserve, ports)):
            _returned.update(ports)
            return first
    raise Unavailable("no free port on the loopback interface: end other servers and try again")


def reserve(port: int) -> bool:
    """Keep ``free_port`` from choosing a port in any process. Return False if it is reserved."""
    with socket.socket(type=socket.SOCK_DGRAM) as marker:
        try:
            marker.bind((HOST, port))
        except OSError:
            return False
        _descriptors.append(marker.detach())
    if len(_descriptors) > MAX_RESERVATIONS:
        socket.close(_descriptors.popleft())
    return True


def is_free(port: int, *, reuse_address: bool = False) -> bool:
    """Return whether a TCP port can be bound. ``reuse_address`` ignores closed connections."""
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, reuse_address)
        try:
            probe.bind((HOST, port))
        except OSError:
            return False
    return True
