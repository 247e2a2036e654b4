"""The property that tells consumers which broadcast a message belongs to.

[C826] It is an ordinary property, so slices, splits, backups and mirrors keep it, and clients in
any language can read it. Its JSON names the message's own offset.

[C891] Only a broadcast's own value begins with ``{"id":``. In any other message, that field is
renamed to ``of``, which keeps the size: on its way into the log if it is native, and when it is
unpacked if it is in a Kafka batch. So no producer can forge a barrier.
"""

import msgspec

from woodpecker.streaming.core.broadcast_origin import ORIGIN, BroadcastOrigin
from woodpecker.streaming.core.values import Properties


class _Stored(msgspec.Struct, omit_defaults=True):
    id: int
    offset: int
    key: str | None = None
    barrier: bool = False
    partitions: tuple[int, ...] = ()
    remember_s: int = 0


_decode = msgspec.json.Decoder(_Stored).decode
_GENUINE, _COPIED = b'{"id":', b'{"of":'


def with_origin(
    properties: Properties, origin: BroadcastOrigin, offset: int, remember_s: int = 0
) -> Properties:
    """Return all properties of a broadcast's message that is written at ``offset``."""
    stored = _Stored(
        origin.id, offset, origin.key, origin.is_barrier, origin.partitions, remember_s
    )
    return ((ORIGIN, msgspec.json.encode(stored)), *properties)


def remember_s_in(properties: Properties) -> int:
    """Return how long the key of a message with an origin is remembered, or 0 for ever."""
    return _decode(properties[0][1]).remember_s


def has_origin(properties: Properties) -> bool:
    """Return whether the properties begin like those of a broadcast's message."""
    return bool(properties) and properties[0][0] == ORIGIN and properties[0][1].startswith(_GENUINE)


def as_copy(properties: Properties) -> Properties:
    """Return the properties of a producer's message, changed if they claim an origin [C891]."""
    if not has_origin(properties):
        return properties
    return ((ORIGIN, _COPIED + properties[0][1][len(_GENUINE) :]), *properties[1:])


def origin_in(properties: Properties, offset: int | None) -> BroadcastOrigin | None:
    """Return the origin of the message at ``offset``, or None if no broadcast has written it."""
    if not has_origin(properties):
        return None
    try:
        stored = _decode(properties[0][1])
    except msgspec.MsgspecError, UnicodeDecodeError, RecursionError:
        return None  # Versions up to 0.5.0 stored whatever a producer sent.
    if stored.offset != offset:
        return None
    return BroadcastOrigin(
        id=stored.id, key=stored.key, is_barrier=stored.barrier, partitions=stored.partitions
    )
