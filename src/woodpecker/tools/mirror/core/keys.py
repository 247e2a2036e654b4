"""Finds the keys that are alive in a copy although its source has deleted them [C281].

Compaction removes a message only if a later one has the same key. So if the source lacks a copied
value, and neither side has a later message with its key, that later message was a tombstone that
has expired.
"""

from hashlib import blake2b

DIGEST_BYTES = 8
DIGESTS = 1 << 8 * DIGEST_BYTES
MOST_SUSPECTS = 100_000  # about 12 MiB


class Suspects:
    """Holds the keys whose newest message so far is a value that the source no longer has.

    It covers one range of the keys' digests, which it halves whenever it holds too many keys. The
    remaining keys then need further passes.

    Attributes:
        offsets: The offset of that value, by the digest of its key.
    """

    def __init__(self, low: int = 0, high: int = DIGESTS) -> None:
        self.offsets: dict[int, int] = {}
        self._low, self._high = low, high

    def add(self, key: bytes, offset: int) -> None:
        """Record a copied value that the source lacks."""
        if self._low <= (digest := _digest(key)) < self._high:
            self.offsets[digest] = offset
        while len(self.offsets) > MOST_SUSPECTS:
            self._high = (self._low + self._high) // 2
            self.offsets = {kept: at for kept, at in self.offsets.items() if kept < self._high}

    def supersede(self, key: bytes) -> None:
        """Record a later message, which explains why earlier ones with its key are gone."""
        if self.offsets:
            self.offsets.pop(_digest(key), None)

    def next_pass(self) -> Suspects | None:
        """Return an empty instance for the next range of digests, or None after the last."""
        if self._high == DIGESTS:
            return None
        return Suspects(self._high, min(DIGESTS, 2 * self._high - self._low))


def _digest(key: bytes) -> int:
    return int.from_bytes(blake2b(key, digest_size=DIGEST_BYTES).digest())
