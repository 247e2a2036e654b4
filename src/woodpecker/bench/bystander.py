"""Times the requests of a client that adds no load, beside a busy server's other clients."""

import socket
import time
from collections.abc import Callable, Iterator

from woodpecker.base.host.machine import now
from woodpecker.kafka.wire.frames import SIZE

# A prime, so that the probes do not always meet the same phase of the load.
VERSIONS_RATE = 101
TIMEOUT_S = 30
# ApiVersions in version 0, without a client id.
API_VERSIONS = bytes.fromhex("0000000a 0012 0000 00000001 ffff")


def _ticks(rate: int, seconds: float, wait: Callable[[float], object]) -> Iterator[float]:
    """Yield at a fixed rate the time from which a latency counts.

    Waiting for an earlier request counts as latency, but a late timer does not.
    """
    begun = now()
    for number in range(max(1, round(rate * seconds))):
        due, free = begun + number / rate, now()
        while (early := due - now()) > 0:
            wait(early)
        yield due if due < free else now()


def probe_versions(address: str, seconds: float, rate: int = VERSIONS_RATE) -> list[float]:
    """Time a request that needs no disk, and so waits only for the server's event loop."""
    host, _, port = address.rpartition(":")
    latencies = []
    with socket.create_connection((host, int(port)), TIMEOUT_S) as link, link.makefile("rb") as got:
        for since in _ticks(rate, seconds, time.sleep):
            link.sendall(API_VERSIONS)
            got.read(*SIZE.unpack(got.read(SIZE.size)))
            latencies.append(now() - since)
    return latencies
