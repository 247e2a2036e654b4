"""The rules for what a deleted channel leaves, and for how long.

- [C175] A tombstone has no settings or attributes, and is removed after ``KEEP_MS``. Before that, the
  floors in the catalog's head are raised to its vcid and its last leader epoch. A name without a
  tombstone begins above those epochs, which keeps C643. The logs keep C11 by themselves.
- [C176] The tombstone recognizes the repeats of requests, so a client repeats a creation or deletion
  only for ``REPEAT_MS``. A record that appears below the floor is the late write of a replaced
  coordinator, and counts only if its log still has the channel.
- [C177] A bucket cannot remove a record under a condition. The head therefore names the records that
  are being removed. If the outcome is unknown, nobody writes them for ``DOUBT_MS``. A record that
  vanishes all the same is written again from the catalog.
"""

from collections.abc import Iterable
from dataclasses import replace

from woodpecker.streaming.core.records import Floors, Life, VchannelRecord

KEEP_MS = 3_600_000
REPEAT_MS = KEEP_MS // 2
# Buckets refuse a request whose signature is older than this.
DOUBT_MS = 900_000


def tombstone_of(record: VchannelRecord, now_ms: int) -> VchannelRecord:
    """Return what remains of a deleted channel until its record is removed."""
    return VchannelRecord(
        name=record.name,
        vcid=record.vcid,
        pchannel=record.pchannel,
        state=Life.DELETED,
        request=record.request,
        deletion=record.deletion,
        epoch=record.epoch,
        first_epoch=record.first_epoch,
        topic=record.topic,
        deleted_ms=now_ms,
    )


def is_bare(tombstone: VchannelRecord) -> bool:
    """Whether a tombstone has nothing else. Earlier versions kept the whole record."""
    return tombstone == tombstone_of(tombstone, tombstone.deleted_ms)


def time_left_ms(tombstone: VchannelRecord, now_ms: int) -> int:
    """Return how long to keep a tombstone that was found in the store. No clock can prolong that."""
    if not tombstone.deleted_ms:
        return KEEP_MS
    return min(max(tombstone.deleted_ms + KEEP_MS - now_ms, 0), KEEP_MS)


def raised(floors: Floors, removed: Iterable[tuple[int, int]]) -> Floors:
    """Return the floors once the tombstones with these vcids and last epochs are gone [C175]."""
    for vcid, epoch in removed:
        floors = Floors(vcid=max(floors.vcid, vcid), epoch=max(floors.epoch, epoch))
    return floors


def is_repeated_creation(request: str, tombstone: VchannelRecord | None) -> bool:
    """Whether a request has created the channel that is deleted, and would now bring it back."""
    return tombstone is not None and bool(request) and tombstone.request == request


def is_repeated_deletion(request: str, record: VchannelRecord) -> bool:
    """Whether a request has deleted this channel or its predecessor, and must delete no other."""
    return bool(request) and record.deletion == request


def is_stray(stored: VchannelRecord, floors: Floors) -> bool:
    """Whether a record that the catalog lacks may have been written after its tombstone [C176]."""
    return stored.state in (Life.CREATING, Life.ACTIVE) and stored.vcid <= floors.vcid


def demoted(stray: VchannelRecord) -> VchannelRecord:
    """Return a stray record in the state from which it is dealt with [C176].

    Nobody was told of one that is CREATING. Any other is created again, which its log refuses if it
    has deleted the channel [C11].
    """
    return replace(stray, state=Life.DELETING if stray.state is Life.CREATING else Life.CREATING)
