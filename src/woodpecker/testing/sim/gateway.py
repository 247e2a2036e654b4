"""A simulated bucket's handling of checksums, and the damage to uploads on their way to it."""

import random
from collections import Counter
from typing import Literal

from woodpecker.errors import OutcomeUnknown
from woodpecker.log.rules.store_errors import StoreRefused
from woodpecker.log.storage.checksums import Checksum, WrongDigest

Handling = Literal["checks", "ignores", "refuses", "refuses all digests", "fails"]
HANDLINGS: tuple[Handling, ...] = ("checks", "ignores", "refuses", "refuses all digests", "fails")


class Gateway:
    """Decides what the bucket stores of an upload.

    Attributes:
        handling: what it does with a checksum. It may change at any time.
        damaged_share: the probability that an upload of data has a flipped bit when it arrives.
        damaged: the keys whose latest accepted upload was damaged.
        seen: how often each thing has happened.
    """

    def __init__(
        self, rng: random.Random, handling: Handling = "checks", damaged_share: float = 0.0
    ) -> None:
        self.handling = handling
        self.damaged_share = damaged_share
        self.damaged: set[str] = set()
        self.seen: Counter[str] = Counter()
        self._rng = rng

    def receive(self, key: str, data: bytes, checksum: Checksum | None) -> bytes:
        """Return the bytes to store. Raises: WrongDigest, StoreRefused, OutcomeUnknown."""
        is_damaged = not key.startswith("probe/") and self._rng.random() < self.damaged_share
        if checksum is not None:
            self.seen[f"{checksum} checksum"] += 1
            self._judge(key, is_wrong=is_damaged or checksum == "wrong")
        if not is_damaged:
            self.damaged.discard(key)
            return data
        self.seen["damage stored"] += 1
        self.damaged.add(key)
        flipped = bytearray(data)
        flipped[self._rng.randrange(len(flipped))] ^= 1
        return bytes(flipped)

    def _judge(self, key: str, *, is_wrong: bool) -> None:
        if self.handling == "refuses":
            raise StoreRefused(f"{key}: checksums are not implemented")
        if self.handling == "fails":
            raise OutcomeUnknown(f"{key}: internal error")
        if self.handling == "refuses all digests" or (self.handling == "checks" and is_wrong):
            self.seen["probe refused" if key.startswith("probe/") else "upload refused"] += 1
            raise WrongDigest(f"{key} does not have its checksum")
