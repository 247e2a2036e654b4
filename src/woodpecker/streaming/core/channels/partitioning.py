"""Which partition of a channel a message with a key goes to: as by the default partitioner of Kafka's Java client."""

from collections.abc import Iterable
from struct import Struct, unpack_from

_MIX = 0x5BD1E995
_SEED = 0x9747B28C
_WORD = 0xFFFFFFFF
_UNPACK = [Struct(f"<{count}I").unpack_from for count in range(32)]  # the words of a usual key


def partition_of(key: bytes, count: int) -> int:
    """One of ``count``, always the same one."""
    return (murmur2(key) & 0x7FFFFFFF) % count


def common_partition(keys: Iterable[bytes | None], count: int, otherwise: int) -> int | None:
    """Return the partition of all these keys, None if they have several, or else ``otherwise``."""
    homes = {partition_of(key, count) for key in keys if key is not None} or {otherwise}
    return homes.pop() if len(homes) == 1 else None


def moved_to(key: bytes, number: int, earlier_counts: Iterable[int], count: int) -> int | None:
    """Return the partition of a key that was once in partition ``number`` and has left, or None."""
    was_there = any(partition_of(key, earlier) == number for earlier in earlier_counts)
    return home if was_there and (home := partition_of(key, count)) != number else None


def murmur2(data: bytes) -> int:
    """The hash that partitions are chosen by, 32 bits."""
    size = len(data)
    found, count = _SEED ^ size, size >> 2
    for word in _UNPACK[count](data) if count < len(_UNPACK) else unpack_from(f"<{count}I", data):
        mixed = word * _MIX & _WORD
        found = (found * _MIX ^ (mixed ^ mixed >> 24) * _MIX) & _WORD
    if size & 3:
        found = (found ^ int.from_bytes(data[size & ~3 :], "little")) * _MIX & _WORD
    found = (found ^ found >> 13) * _MIX & _WORD
    return found ^ found >> 15
