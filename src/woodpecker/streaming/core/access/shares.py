"""Fair queueing: divides one write rate equally among the clients that want more than there is.

The algorithm is fair queueing by virtual finish time. While the rate is exceeded, it pays off the
batches of all clients in debt at the same speed. The virtual clock counts the bytes that each such
client has been served, and a batch finishes when the clock reaches its ``finish``. The batch may be
written ``ADVANCE_MS`` before that. A client that writes less than an equal share owes little, and
so does not wait for the others.

A client gains nothing by reconnecting or by opening many connections. A new client has no credit,
the debt of one that has left is still paid off, and each advance shrinks with the number of
debtors. So n clients together get at most ``ADVANCE_MS * (1 + ln n)`` ahead of the rate.

A very large batch could outlast its client's timeout at every attempt. A batch that has waited for
``LONGEST_WAIT_MS`` may therefore be written on credit, but only while all clients together are at
most ``HARDLY_AHEAD_MS`` ahead of the rate.
"""

from collections.abc import Hashable
from heapq import heapify, heappop, heappush, heapreplace
from itertools import count
from typing import NamedTuple

from msgspec import Struct, field

ADVANCE_MS = 250  # a client may owe what its share pays in this time
# A client that waits must ask again this soon. If it has not after twice the time, it has given up.
LONGEST_WAIT_MS = 5_000
HARDLY_AHEAD_MS = 1_000
TIDY_MS = 1_000
MOST_ENTRIES = 30_000  # clients and their claims; further clients get only what these leave


class Writer(NamedTuple):
    """A client, and which of its producers is writing. The producers of a client share in turn."""

    client: Hashable
    producer: Hashable = None


class _Claim(Struct):
    """A waiting batch. It is paid for once the virtual clock has reached ``finish``."""

    size_bytes: int = 0
    finish: float = 0.0
    since_ms: float = 0.0
    asked_ms: float = 0.0


class _Client(Struct, eq=False):
    """One client's debt. ``finish`` is the virtual finish time of its batches and ``claims``."""

    finish: float = 0.0
    is_debtor: bool = False
    claims: dict[Hashable, _Claim] = field(default_factory=dict)


class Shares:
    """The fair queue of one rate. Call ``pay`` first whenever time has passed.

    Attributes:
        entries: the number of clients and claims in the queue.
        rate: in bytes a second, as of the last ``pay``.
    """

    def __init__(self) -> None:
        self.entries = 0
        self.rate, self._now_ms, self._expired_ms = 1, 0.0, 0.0
        self._virtual_bytes = 0.0  # the bytes served to a client that was always in debt
        self._clients: dict[Hashable, _Client] = {}
        self._debtors: list[
            tuple[float, int, _Client]
        ] = []  # a heap, whose keys may lag ``finish``
        self._numbers = count()

    @property
    def debtors(self) -> int:
        """The number of clients that share the rate now."""
        return max(len(self._debtors), 1)

    @property
    def has_claims(self) -> bool:
        """Whether some batch waits."""
        return self.entries > len(self._clients)

    def pay(self, rate: int, now_ms: float) -> None:
        """Advance the virtual clock by the bytes that the rate has yielded since the last call."""
        debtors, left_bytes = self._debtors, rate * (now_ms - self._now_ms) / 1000
        self.rate, self._now_ms = rate, now_ms
        while debtors:
            finish, number, client = debtors[0]
            if (due_bytes := (finish - self._virtual_bytes) * len(debtors)) > left_bytes:
                self._virtual_bytes += left_bytes / len(debtors)
                break
            self._virtual_bytes, left_bytes = finish, left_bytes - due_bytes
            if client.finish > finish:
                heapreplace(debtors, (client.finish, number, client))
            else:
                client.is_debtor = False
                heappop(debtors)
        if now_ms - self._expired_ms >= TIDY_MS:
            self._expire()

    def wait_ms(self, writer: Writer, size_bytes: int, ahead_ms: float) -> int:
        """Queue a batch, and return how long it must wait, or 0 if it may be written.

        Args:
            ahead_ms: for how long the rate would stay exceeded if nobody wrote.
        """
        client = self._clients.get(writer.client)
        claim = None if client is None else client.claims.get(writer.producer)
        if client is None or claim is None:
            if self.entries >= MOST_ENTRIES:
                return LONGEST_WAIT_MS
            client = self._client(writer)
            claim = client.claims[writer.producer] = _Claim(
                finish=client.finish, since_ms=self._now_ms
            )
            self.entries += 1
        claim.asked_ms = self._now_ms
        if size_bytes > claim.size_bytes:
            self._charge(client, size_bytes - claim.size_bytes)
            claim.size_bytes, claim.finish = size_bytes, client.finish
        if ahead_ms <= HARDLY_AHEAD_MS and self._now_ms - claim.since_ms >= LONGEST_WAIT_MS:
            return 0
        late_ms = self._ms_until(min(claim.finish, client.finish)) - ADVANCE_MS
        return min(int(late_ms) + 1, LONGEST_WAIT_MS) if late_ms > 0 else 0

    def wrote(self, writer: Writer, size_bytes: int, total_bytes: float) -> None:
        """Charge a batch that was written, after which all clients together owe ``total_bytes``."""
        if writer.client not in self._clients and self.entries >= MOST_ENTRIES:
            return
        client = self._client(writer)
        if (claim := client.claims.get(writer.producer)) is not None:
            covered_bytes = min(size_bytes, claim.size_bytes)
            size_bytes -= covered_bytes
            claim.size_bytes -= covered_bytes
            claim.since_ms = self._now_ms
            if not claim.size_bytes:
                del client.claims[writer.producer]
                self.entries -= 1
        if size_bytes:
            self._charge(client, size_bytes)
        # Bytes that a client wrote while the rate had room must not count against it later.
        if not client.claims:
            client.finish = min(client.finish, self._virtual_bytes + total_bytes)

    def pause_ms(self, writer: Writer, size_bytes: int) -> int:
        """Return how long a client needs to repay its debt, or 0 if this batch could follow now."""
        client = self._clients.get(writer.client)
        finish = max(client.finish if client else 0.0, self._virtual_bytes)
        return (
            int(self._ms_until(finish)) + 1
            if self._ms_until(finish + size_bytes) > ADVANCE_MS
            else 0
        )

    def _ms_until(self, finish: float) -> float:
        return (finish - self._virtual_bytes) * self.debtors * 1000 / self.rate

    def _client(self, writer: Writer) -> _Client:
        if (client := self._clients.get(writer.client)) is None:
            client = self._clients[writer.client] = _Client()
            self.entries += 1
        return client

    def _charge(self, client: _Client, size_bytes: int) -> None:
        client.finish = max(client.finish, self._virtual_bytes) + size_bytes
        if not client.is_debtor:
            client.is_debtor = True
            heappush(self._debtors, (client.finish, next(self._numbers), client))

    def _expire(self) -> None:
        """Cancel the claims that were given up, and forget the clients that owe nothing."""
        self._expired_ms, since_ms = self._now_ms, self._now_ms - 2 * LONGEST_WAIT_MS
        self.entries, self._debtors = 0, []
        for key, client in list(self._clients.items()):
            for producer in [
                own for own, claim in client.claims.items() if claim.asked_ms < since_ms
            ]:
                client.finish -= client.claims.pop(producer).size_bytes
            client.is_debtor = client.finish > self._virtual_bytes
            if client.is_debtor:
                self._debtors.append((client.finish, next(self._numbers), client))
            if client.is_debtor or client.claims:
                self.entries += 1 + len(client.claims)
            else:
                del self._clients[key]
        heapify(self._debtors)
