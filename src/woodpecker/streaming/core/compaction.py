"""The rules of compaction: when it is due, and which messages it may remove.

A channel is *clean* below an offset and *dirty* from there on. A compaction first maps each key of
the dirty part to its newest offset. It then rewrites the slices, and moves that offset up.

- [C63] A message is removed only for a newer message with the same key, and slices are replaced
  oldest first. A compaction may therefore stop after any replacement. Messages without a key stay.
- [C64] A tombstone is removed only by a later compaction than the one that removed the older values
  of its key, and ``delete.retention.ms`` after it. A batch that cannot be unpacked is kept, and so
  are all later tombstones, because it may hold a value that they delete.
"""

from __future__ import annotations

NEVER = 0  # the time on a slice that holds no tombstone which could be removed


def is_superseded(offset: int, newest: int) -> bool:
    """Whether a message may go [C63]. ``newest`` is its key's offset in the key map, or -1."""
    return offset < newest


def tombstones_expired(tombstones_ms: int, *, now_ms: int, delete_retention_ms: int) -> bool:
    """Whether the clean tombstones of a slice have been kept for long enough.

    Args:
        tombstones_ms: when the older values of the slice's newest clean tombstone were removed.
    """
    return tombstones_ms != NEVER and now_ms >= tombstones_ms + delete_retention_ms


def may_drop_tombstone(
    offset: int, *, clean_to: int, has_expired: bool, follows_unreadable: bool
) -> bool:
    """Whether a tombstone that is the newest message of its key may go [C64].

    Args:
        clean_to: the channel was clean below this offset when this compaction began.
        has_expired: what ``tombstones_expired`` says of its slice.
        follows_unreadable: whether an earlier batch of the channel cannot be unpacked.
    """
    return offset < clean_to and has_expired and not follows_unreadable


def is_due(
    *,
    clean_bytes: int,
    dirty_bytes: int,
    dirty_age_ms: int,
    dirty_ratio: float,
    max_lag_ms: int | None,
) -> bool:
    """Whether enough has been written, or long enough ago, to compact a channel.

    Args:
        dirty_bytes: the size of the dirty part that is older than ``min.compaction.lag.ms``.
        dirty_age_ms: the time since the oldest dirty message arrived.
    """
    if dirty_bytes <= 0:
        return False
    is_late = max_lag_ms is not None and dirty_age_ms >= max_lag_ms
    return is_late or dirty_bytes >= dirty_ratio * (clean_bytes + dirty_bytes)
