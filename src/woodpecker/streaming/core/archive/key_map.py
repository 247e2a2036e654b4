"""The key map of a compaction, which holds the newest offset of each key in a fixed amount of memory."""

import mmap
import struct
from hashlib import blake2b

SLOT_BYTES = 24  # a hash of 128 bits and an offset
LOAD = 0.72  # this fits four million keys into 128 MiB

_HALVES = struct.Struct("<QQ").unpack


def map_bytes(max_keys: int) -> int:
    """Return the size of a map for this many keys."""
    return (int(max_keys / LOAD) + 1) * SLOT_BYTES


def keys_within(size_bytes: int) -> int:
    """Return how many keys a map of this size can hold."""
    return int((size_bytes // SLOT_BYTES - 1) * LOAD)


class KeyMap:
    """Maps keys to offsets in one flat hash table with linear probing.

    Keys are not stored. Two keys with the same hash would be taken for one, so the hash has 128
    bits and a salt that producers cannot know. The table is anonymous memory: only the pages that
    are touched count, and ``close`` returns them to the system at once.
    """

    def __init__(self, max_keys: int, salt: bytes) -> None:
        self._room = max_keys
        self._slots = map_bytes(max_keys) // SLOT_BYTES
        self._memory = mmap.mmap(-1, self._slots * SLOT_BYTES, access=mmap.ACCESS_COPY)
        # Each slot has the two halves of the hash, and the offset plus one, or 0 if it is free.
        self._words = memoryview(self._memory).cast("Q")
        self._hasher = blake2b(digest_size=16, salt=salt)

    def put(self, key: bytes, offset: int) -> int | None:
        """Record the key's newest offset, and return its previous one or -1.

        Return None instead if the key is new and the map is full.
        """
        words = self._words
        at, low, high = self._find(key)
        older = words[at + 2] - 1
        if older < 0:
            if not self._room:
                return None
            self._room -= 1
            words[at], words[at + 1] = low, high
        words[at + 2] = offset + 1
        return older

    def get(self, key: bytes) -> int:
        """Return the key's newest offset, or -1."""
        return self._words[self._find(key)[0] + 2] - 1

    def close(self) -> None:
        """Free the memory."""
        self._words.release()
        self._memory.close()

    def _find(self, key: bytes) -> tuple[int, int, int]:
        """Return the first word of the key's slot, or of the free slot for it, and the hash."""
        hasher = self._hasher.copy()
        hasher.update(key)
        low, high = _HALVES(hasher.digest())
        words, slots = self._words, self._slots
        at = low % slots * 3
        while words[at + 2] and (words[at] != low or words[at + 1] != high):
            at = (at + 3) % (slots * 3)
        return at, low, high
