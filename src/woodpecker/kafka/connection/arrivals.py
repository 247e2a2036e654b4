"""Keeps the connections that are accepted and not served yet, and chooses the next one.

Clients give up a connection after about ten seconds, and open another. In a longer line, serving the
oldest would thus serve only clients that have left, and the line would never get shorter.
"""

import socket
from collections import deque
from typing import NamedTuple

from woodpecker.base.host.sockets import hung_up_among, reset_on_close

# Once the oldest has waited this long, the newest goes first, whose client is surely still there.
IN_ORDER_MS, SWEEP_MS = 7_000, 1_000
PEEK_BYTES = 4_096


class Arrival(NamedTuple):
    """A socket that does not block, the name of its listener, and when it was accepted."""

    sock: socket.socket
    listener: str
    since_ms: float


class Arrivals:
    """The line of one server. The acceptor bounds its length."""

    def __init__(self) -> None:
        self._line: deque[Arrival] = deque()
        self._next_sweep_ms = 0.0

    def __len__(self) -> int:
        return len(self._line)

    def add(self, arrival: Arrival) -> None:
        """Put a connection at the end of the line."""
        self._line.append(arrival)

    def take(self, now_ms: float) -> Arrival | None:
        """Remove and return the connection to serve next, if any is left."""
        line = self._line
        if line and now_ms - line[0].since_ms <= IN_ORDER_MS:
            return line.popleft()
        if now_ms >= self._next_sweep_ms:
            self._next_sweep_ms = now_ms + SWEEP_MS
            self._drop_abandoned()
        return line.pop() if line else None

    def close(self) -> None:
        """Reset all connections. franz-go tries again after that, but not after an orderly end."""
        while self._line:
            sock = self._line.pop().sock
            reset_on_close(sock)
            sock.close()

    def _drop_abandoned(self) -> None:
        line = self._line
        gone = {
            hung_up
            for hung_up in hung_up_among(arrival.sock for arrival in line)
            if not _may_produce(hung_up)
        }
        if gone:
            kept = [arrival for arrival in line if arrival.sock not in gone]
            line.clear()
            line.extend(kept)
            for sock in gone:
                sock.close()


def _may_produce(sock: socket.socket) -> bool:
    """Return whether a client may have sent batches with acks=0, which outlive their connection."""
    try:
        sent = sock.recv(PEEK_BYTES, socket.MSG_PEEK)
    except OSError:
        return False
    size_bytes, api_key = int.from_bytes(sent[:4]), sent[4:6]
    return api_key == b"\0\0" or len(sent) > 4 + size_bytes
