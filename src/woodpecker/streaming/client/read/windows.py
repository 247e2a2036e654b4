"""Divides the credit of one Consume stream among its consumers.

Each gets a share when it opens, and the later ones get little. A quarter of the credit is therefore
kept back, and lent to those that use up their window. So idle consumers do not slow a busy one.
"""

from woodpecker.streaming.client.read.consumer import Consumer

LEAST_CREDIT_BYTES = 4 << 10
LOANS = 16
LOAN_MS = 1_000.0  # a borrower that takes longer to use up its window gives way to another


def share_of(wanted_bytes: int, granted_bytes: int, count: int, limit_bytes: int) -> int:
    """Credit of one more consumer of a stream, of which ``count`` others have ``granted_bytes``.

    The more there are, the smaller a part of what is left it takes; there is enough for a thousand of them.
    """
    left = max(0, limit_bytes - granted_bytes)
    return max(LEAST_CREDIT_BYTES, min(wanted_bytes, left // (16 + count)))


class Windows:
    """The loans of one stream, whose consumers may have ``limit_bytes`` of credit together."""

    def __init__(self, limit_bytes: int) -> None:
        self.shared_bytes = limit_bytes - limit_bytes // 4
        self._loan_bytes = limit_bytes // 4 // LOANS
        self._used_at_ms: dict[Consumer, float] = {}

    def on_used_up(self, consumer: Consumer, now_ms: float) -> list[Consumer]:
        """Renew or make a loan. Return those whose windows have changed, a narrowed one first."""
        if consumer in self._used_at_ms:
            self._used_at_ms[consumer] = now_ms
            return []
        changed = []
        if len(self._used_at_ms) >= LOANS:
            if (idle := self._idle_borrower(now_ms)) is None:
                return []
            self.take_back(idle)
            changed.append(idle)
        self._used_at_ms[consumer] = now_ms
        consumer.window_bytes = min(consumer.wanted_bytes, consumer.share_bytes + self._loan_bytes)
        return [*changed, consumer]

    def take_back(self, consumer: Consumer) -> None:
        """End a consumer's loan, if it has one."""
        self._used_at_ms.pop(consumer, None)
        consumer.window_bytes = consumer.share_bytes

    def _idle_borrower(self, now_ms: float) -> Consumer | None:
        for consumer, at_ms in self._used_at_ms.items():
            # A stalled program's consumer still has its loan in memory.
            if now_ms - at_ms >= LOAN_MS and consumer.held_bytes <= consumer.share_bytes:
                return consumer
        return None
