"""The property that tells consumers which broadcast a message belongs to.

[C826] It is an ordinary property, so slices, splits, backups and mirrors keep it, and clients in
any language can read it. Its JSON names the message's own offset. A message that was forwarded or
redriven with its properties is at another offset, and so is not mistaken for a barrier.
"""

from __future__ import annotations

import msgspec

from woodpecker.streaming.core.broadcast_origin import ORIGIN, BroadcastOrigin
from woodpecker.streaming.core.values import Properties


class _Stored(msgspec.Struct, omit_defaults=True):
    id: int
    offset: int
    key: str | None = None
    barrier: bool = False
    partitions: tuple[int, ...] = ()


_decode = msgspec.json.Decoder(_Stored).decode


def with_origin(properties: Properties, origin: BroadcastOrigin, offset: int) -> Properties:
    """Return all properties of a broadcast's message that is written at ``offset``."""
    stored = _Stored(origin.id, offset, origin.key, origin.is_barrier, origin.partitions)
    return ((ORIGIN, msgspec.json.encode(stored)), *properties)


def origin_in(properties: Properties, offset: int | None) -> BroadcastOrigin | None:
    """Return the origin of the message at ``offset``, or None if no broadcast has written it."""
    if not properties or properties[0][0] != ORIGIN:
        return None
    try:
        stored = _decode(properties[0][1])
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
        return None  # Any producer can give a property this name.
    if stored.offset != offset:
        return None
    return BroadcastOrigin(
        id=stored.id, key=stored.key, is_barrier=stored.barrier, partitions=stored.partitions
    )
