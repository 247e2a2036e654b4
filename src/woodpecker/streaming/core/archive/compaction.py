"""The rules of compaction: when it is due, and which messages it may remove.

A channel is *clean* below an offset and *dirty* from there on. A compaction first maps each key of
the dirty part to its newest offset. It then rewrites the slices, and moves that offset up.

- [C62] A message is removed only for a newer message with the same key, and slices are replaced
  oldest first. A compaction may therefore stop after any replacement. Messages without a key stay.
- [C63] A tombstone is removed only by a later compaction than the one that removed the older values
  of its key, and ``delete.retention.ms`` after it. A batch that cannot be unpacked is kept, and so
  are all later tombstones, because it may hold a value that they delete.
- [C327] A tombstone stays until every subscription, queue and replica has passed it. Sinks have
  subscriptions. The record that removes tombstones says where the last of them ended.
- [C1422] No key is mapped from a replica's hold on, so the channel stays dirty there.
- The archive's last message stays even if it is a tombstone. Some Kafka clients read until
  they have seen the offset below the high watermark, because Kafka never compacts its last segment.
- A large slice is rewritten in *pieces*, which are slices of the usual size. One record
  replaces it with all of them, after the last has been written.
"""

from bisect import bisect_left
from collections.abc import Iterator
from operator import attrgetter

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.core.archive.expiry import cut_after
from woodpecker.streaming.core.archive.key_map import keys_within, map_bytes
from woodpecker.streaming.core.archive.records import Policy, Slice
from woodpecker.streaming.core.archive.rules import MOST_SLICES
from woodpecker.streaming.core.removal import NO_LIMIT, NOT_HELD, Limit
from woodpecker.streaming.core.tables.archive import Archive

NEVER = 0  # the time on a slice that holds no tombstone which could be removed
MARKS_A_KEY = 4
FEWEST_KEYS = 10_000  # however small the budget is, or compaction would hardly advance
# Nothing is recorded during the first pass, so a long backlog is divided among several compactions.
MAPPED_BYTES = 4 << 30
_FIRST_OFFSET = attrgetter("first_offset")


def is_superseded(offset: int, newest: int) -> bool:
    """Whether a message may go [C62]. ``newest`` is its key's offset in the key map, or -1."""
    return offset < newest


def tombstones_expired(tombstones_ms: int, *, now_ms: int, delete_retention_ms: int) -> bool:
    """Whether the clean tombstones of a slice have been kept for long enough.

    Args:
        tombstones_ms: when the older values of the slice's newest clean tombstone were removed.
    """
    return tombstones_ms != NEVER and now_ms >= tombstones_ms + delete_retention_ms


def may_drop_tombstone(
    offset: int,
    *,
    clean_to: int,
    has_expired: bool,
    follows_unreadable: bool,
    is_last: bool = False,
) -> bool:
    """Whether a tombstone that is the newest message of its key may go [C63].

    Args:
        clean_to: the channel was clean below this offset when this compaction began.
        has_expired: what ``tombstones_expired`` says of its slice.
        follows_unreadable: whether an earlier batch of the channel cannot be unpacked.
        is_last: whether the archive has no later message.
    """
    return offset < clean_to and has_expired and not follows_unreadable and not is_last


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


@dataclass(frozen=True, slots=True)
class Due:
    """Says what a compaction of one channel has to do.

    Attributes:
        dirty: the slices whose keys are mapped. If there are none, only tombstones are removed.
        to_read: the slices from which messages may be removed.
        end_offset: the keys from this offset on are not mapped.
    """

    dirty: tuple[Slice, ...]
    to_read: tuple[Slice, ...]
    end_offset: int = NOT_HELD


def what_is_due(
    archive: Archive,
    policy: Policy,
    now_us: int,
    tombstones: Limit = NO_LIMIT,
    end_offset: int = NOT_HELD,
) -> Due | None:
    """Decide by the clock whether a channel is compacted now.

    Args:
        tombstones: how far tombstones may be removed.
        end_offset: the older values from this offset on must stay [C1422].
    """
    if not policy.compact:
        return None
    first = archive.at_offset(archive.clean_offset)
    end = len(archive.slices)
    if policy.min_compaction_lag_ms:
        end = max(first, archive.at_tick(now_us - policy.min_compaction_lag_ms * 1000 + 1))
    end = min(end, max(first, bisect_left(archive.slices, end_offset, key=_FIRST_OFFSET)))
    dirty, older = archive.slices[first:end], archive.slices[:end]
    dirty_bytes = sum(_dirty_bytes(slice_, archive.clean_offset, end_offset) for slice_ in dirty)
    held_bytes = sum(_dirty_bytes(slice_, end_offset, NOT_HELD) for slice_ in dirty[-1:])
    if dirty and is_due(
        clean_bytes=sum(slice_.size_bytes for slice_ in older) - dirty_bytes - held_bytes,
        dirty_bytes=dirty_bytes,
        dirty_age_ms=(now_us - dirty[0].first_tick) // 1000,
        dirty_ratio=policy.min_dirty_ratio,
        max_lag_ms=policy.max_compaction_lag_ms,
    ):
        return Due(dirty, older, end_offset)
    expired = tuple(
        slice_ for slice_ in archive.slices if has_expired(slice_, policy, now_us, tombstones)
    )
    return Due((), expired) if expired else None


def has_expired(of: Slice, policy: Policy, now_us: int, limit: Limit) -> bool:
    """Whether neither the policy nor a holder needs the clean tombstones of a slice any longer."""
    return tombstones_expired(
        of.tombstones_us // 1000,
        now_ms=now_us // 1000,
        delete_retention_ms=policy.delete_retention_ms,
    ) and not limit.keeps(cut_after(of).removed_end, of.end_offset)


def to_map(due: Due) -> Iterator[Slice]:
    """Yield the dirty slices for one compaction: enough to be worth rewriting the clean ones."""
    clean = due.to_read[: len(due.to_read) - len(due.dirty)]
    left_bytes = max(MAPPED_BYTES, sum(slice_.size_bytes for slice_ in clean))
    for slice_ in due.dirty:
        yield slice_
        left_bytes -= slice_.size_bytes
        if left_bytes <= 0:
            return


def tables_bytes(keys: int) -> int:
    """Return the size of the key map and the marks of a compaction that maps this many keys."""
    return map_bytes(keys) + MARKS_A_KEY * keys


def most_keys(part_bytes: int, slices_bytes: int) -> int:
    """Return how many keys a compaction may map, given the memory for tidying and its slices.

    It can take hours, so it leaves a quarter of that memory free, with which merging can go on.
    """
    room_bytes = max(part_bytes * 3 // 4 - slices_bytes, part_bytes // 16)
    return max(FEWEST_KEYS, keys_within(room_bytes - MARKS_A_KEY * keys_within(room_bytes)))


def weight_of(content_bytes: int, messages: int) -> int:
    """Return a measure of size that no compression changes, and that counts empty messages."""
    return content_bytes + 4 * messages


def piece_weight(of: Slice, slice_bytes: int) -> int:
    """Return the weight at which a piece is full. All pieces must fit into one record."""
    weight = weight_of(of.content_bytes, of.messages)
    size_bytes = max(of.size_bytes, of.content_bytes)
    # An ordinary slice may exceed its limit a little, which is no reason to rewrite it.
    pieces = 1 if 2 * size_bytes <= 3 * slice_bytes else -(-size_bytes // slice_bytes)
    return weight // min(pieces, MOST_SLICES) + 1


def _dirty_bytes(of: Slice, clean_offset: int, end_offset: int) -> int:
    """A slice is partly clean if the key map filled up in the middle of it, or a hold was there."""
    dirty = max(0, min(of.end_offset, end_offset) - max(of.first_offset, clean_offset))
    return -(-of.size_bytes * dirty // (of.end_offset - of.first_offset))
