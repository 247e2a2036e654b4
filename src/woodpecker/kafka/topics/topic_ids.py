"""Converts between Kafka's topic ids and the vcid of a topic's partition 0 [C82]."""

import hashlib
from functools import lru_cache

from msgspec import Struct

FOREIGN = -1  # stands for the vcid in an id that this cluster has not made


class Identified(Struct, frozen=True):
    """Holds what an id stood for at ``found_ms``. The topic can only have grown or gone since.

    Attributes:
        vcids: Those of its partitions, by index.
    """

    name: str
    vcids: tuple[int, ...]
    found_ms: float

    def has(self, index: int, vcid: int) -> bool:
        """Return whether a channel is this topic's partition, and not that of a namesake."""
        return 0 <= index < len(self.vcids) and self.vcids[index] == vcid


def topic_id(cluster_id: str, vcid: int) -> bytes:
    """Return the id of a topic. Vcids are never reused, so a recreated topic gets a new one."""
    return _prefix(cluster_id) + vcid.to_bytes(8)


def vcid_in(cluster_id: str, topic: bytes) -> int:
    """Return the vcid in a topic id, or ``FOREIGN``."""
    return int.from_bytes(topic[8:]) if topic[:8] == _prefix(cluster_id) else FOREIGN


@lru_cache(maxsize=16)
def _prefix(cluster_id: str) -> bytes:
    # Tools print ids in base64. Without the top bit, none begins with "-" and looks like an option.
    digest = hashlib.sha256(cluster_id.encode()).digest()
    return bytes([digest[0] & 0x7F]) + digest[1:8]
