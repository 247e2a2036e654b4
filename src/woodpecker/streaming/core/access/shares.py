"""Divides one rate of writing equally among the clients that want more of it than there is.

While a rate is exceeded, it pays for the batches of all its clients side by side, at the same
speed for each. A batch may be written once its client owes no more than a small advance. A client
that writes less than an equal share owes little, and so does not wait for the others.

Nobody gains by connecting again or by being many. A new client has no credit, the debt of one
that has left is still paid off, and each advance shrinks with the number of debtors. So n clients
together get at most ``ADVANCE_MS * (1 + ln n)`` ahead of the rate.

A very large batch could outlast its client's timeout at every attempt. So one that has waited for long
may be written on credit, but only while all clients together are hardly ahead of the rate.
"""

from __future__ import annotations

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
    """A batch that waits. It is paid once ``Shares._paid`` has reached ``end``."""

    size_bytes: int = 0
    end: float = 0.0
    since_ms: float = 0.0
    asked_ms: float = 0.0


class _Client(Struct, eq=False):
    """``end`` is where all its batches are paid, including the ``claims`` of its producers."""

    end: float = 0.0
    is_debtor: bool = False
    claims: dict[Hashable, _Claim] = field(default_factory=dict)


class Shares:
    """The clients of one rate. Call ``pay`` before any other method, whenever time has passed.

    Attributes:
        entries: the number of clients and claims that it remembers.
        rate: in bytes a second, as of the last ``pay``.
    """

    def __init__(self) -> None:
        self.entries = 0
        self.rate, self._now_ms, self._tidied_ms = 1, 0.0, 0.0
        self._paid = 0.0  # the bytes that a client would have got if it had always been a debtor
        self._clients: dict[Hashable, _Client] = {}
        self._debtors: list[tuple[float, int, _Client]] = []  # a heap, by an earlier ``end``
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
        """Divide what the rate has yielded since the last call."""
        debtors, left_bytes = self._debtors, rate * (now_ms - self._now_ms) / 1000
        self.rate, self._now_ms = rate, now_ms
        while debtors:
            end, number, client = debtors[0]
            if (due_bytes := (end - self._paid) * len(debtors)) > left_bytes:
                self._paid += left_bytes / len(debtors)
                break
            self._paid, left_bytes = end, left_bytes - due_bytes
            if client.end > end:
                heapreplace(debtors, (client.end, number, client))
            else:
                client.is_debtor = False
                heappop(debtors)
        if now_ms - self._tidied_ms >= TIDY_MS:
            self._tidy()

    def wait_ms(self, writer: Writer, size_bytes: int, ahead_ms: float) -> int:
        """Begin to pay for a batch, and return how long it must wait, or 0 if it may be written.

        Args:
            ahead_ms: for how long the rate would stay exceeded if nobody wrote.
        """
        client = self._clients.get(writer.client)
        claim = None if client is None else client.claims.get(writer.producer)
        if client is None or claim is None:
            if self.entries >= MOST_ENTRIES:
                return LONGEST_WAIT_MS
            client = self._client(writer)
            claim = client.claims[writer.producer] = _Claim(end=client.end, since_ms=self._now_ms)
            self.entries += 1
        claim.asked_ms = self._now_ms
        if size_bytes > claim.size_bytes:
            self._owe(client, size_bytes - claim.size_bytes)
            claim.size_bytes, claim.end = size_bytes, client.end
        if ahead_ms <= HARDLY_AHEAD_MS and self._now_ms - claim.since_ms >= LONGEST_WAIT_MS:
            return 0
        late_ms = self._ms_until(min(claim.end, client.end)) - ADVANCE_MS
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
            self._owe(client, size_bytes)
        # What it took while the others left some of the rate must not count against it later.
        if not client.claims:
            client.end = min(client.end, self._paid + total_bytes)

    def pause_ms(self, writer: Writer, size_bytes: int) -> int:
        """Return how long a client needs to repay its debt, or 0 if this batch could follow now."""
        client = self._clients.get(writer.client)
        end = max(client.end if client else 0.0, self._paid)
        return int(self._ms_until(end)) + 1 if self._ms_until(end + size_bytes) > ADVANCE_MS else 0

    def _ms_until(self, end: float) -> float:
        return (end - self._paid) * self.debtors * 1000 / self.rate

    def _client(self, writer: Writer) -> _Client:
        if (client := self._clients.get(writer.client)) is None:
            client = self._clients[writer.client] = _Client()
            self.entries += 1
        return client

    def _owe(self, client: _Client, size_bytes: int) -> None:
        client.end = max(client.end, self._paid) + size_bytes
        if not client.is_debtor:
            client.is_debtor = True
            heappush(self._debtors, (client.end, next(self._numbers), client))

    def _tidy(self) -> None:
        """Cancel the claims that were given up, and forget the clients that owe nothing."""
        self._tidied_ms, since_ms = self._now_ms, self._now_ms - 2 * LONGEST_WAIT_MS
        self.entries, self._debtors = 0, []
        for key, client in list(self._clients.items()):
            for producer in [own for own, one in client.claims.items() if one.asked_ms < since_ms]:
                client.end -= client.claims.pop(producer).size_bytes
            client.is_debtor = client.end > self._paid
            if client.is_debtor:
                self._debtors.append((client.end, next(self._numbers), client))
            if client.is_debtor or client.claims:
                self.entries += 1 + len(client.claims)
            else:
                del self._clients[key]
        heapify(self._debtors)
