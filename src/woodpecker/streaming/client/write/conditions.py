"""Turns ``unchanged_since`` and ``reads`` into the columns of a batch, and verdicts into errors."""

from collections.abc import Iterable, Mapping, Sequence
from functools import lru_cache
from itertools import chain, islice
from reprlib import repr as brief
from types import EllipsisType
from typing import Literal

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.errors import Conflict, InvalidRequest
from woodpecker.streaming.client.messages import Item, Text, as_bytes
from woodpecker.streaming.core import position_text
from woodpecker.streaming.core.channels.partitioning import partition_of
from woodpecker.streaming.core.values import Boundary, PartitionId, Position
from woodpecker.streaming.core.write.condition_columns import (
    ALL_KEYS,
    MOST_KEYS,
    Conditions,
    too_many_keys,
)
from woodpecker.streaming.requests import Channel as ChannelInfo
from woodpecker.streaming.settings import StreamSettings

Since = str | Position
Reads = Iterable[Text] | Literal["all"]

# What a condition and each of its reads take in a queue, beside the keys. A batch that calls share
# therefore never has more than ``MOST_CONDITIONS``, or ``MOST_KEYS``.
CONDITION_BYTES, READ_BYTES = 192, 64
PARSED_BOOKMARKS = 64
_MOST_NUMBER = (1 << 63) - 1


@dataclass(slots=True)
class Condition:
    """The condition of one call.

    Attributes:
        boundaries: its bookmark, by the number of the partition. Each has its origin.
        reads: None stands for all keys.
        size_bytes: what it takes in a queue.
        waited_ms, reserve_ms: as in ``UrgentBookmark``, or 0.
    """

    boundaries: Mapping[int, Boundary]
    reads: Sequence[bytes] | None
    size_bytes: int
    waited_ms: int = 0
    reserve_ms: int = 0

    def boundary(self, number: int) -> Boundary:
        """Return that in a partition, or else any, which that partition's leader refuses."""
        return self.boundaries.get(number) or next(iter(self.boundaries.values()))

    def origin(self, number: int) -> PartitionId:
        """Return the origin of that boundary."""
        origin = self.boundary(number).origin
        assert origin is not None
        return origin

    def keys_with(self, messages: Iterable[Item]) -> list[bytes]:
        """Return the keys that it names, and those of its messages."""
        written = [item.key for item in messages if not isinstance(item, bytes) and item.key]
        return [*written, *self.reads] if self.reads else written


class UrgentBookmark(str):
    """The bookmark of a call of ``transact`` that has lost several times [C1264].

    Attributes:
        waited_ms: how long ago that call began.
        reserve_ms: for how long the leader is to reserve its keys if it loses again, or 0.
    """

    __slots__ = ("reserve_ms", "waited_ms")
    waited_ms: int
    reserve_ms: int


Call = tuple[int, int, Condition]
"""The index of a call's first message in its draft, the number of its messages, and its condition."""


def condition_of(
    since: Since | EllipsisType | None, reads: Reads, count: int, settings: StreamSettings
) -> Condition:
    """Return the condition of a call with ``count`` messages. Raises: InvalidRequest."""
    boundaries: Mapping[int, Boundary]
    if isinstance(since, Position):
        boundaries = _by_partition([since.after()])
    elif isinstance(since, str):
        boundaries = _parsed(since)
    elif since is None:
        # A missing header or version, or a conflict without a position, must not skip the check.
        raise InvalidRequest(
            "unchanged_since is None, which would check nothing: give a bookmark that you took "
            "before you read, also for a new key. To write without a condition, omit the argument"
        )
    elif since is ...:
        raise InvalidRequest("reads needs unchanged_since: give the bookmark of what you have read")
    else:
        raise InvalidRequest(f"unchanged_since is a bookmark or a Position, not {brief(since)}")
    urgency = (since.waited_ms, since.reserve_ms) if isinstance(since, UrgentBookmark) else (0, 0)
    if reads == () and count <= MOST_KEYS:
        return Condition(boundaries, (), CONDITION_BYTES, *urgency)
    keys = None if reads == "all" else _keys_of(reads, settings)
    if (total := count + len(keys or ())) > MOST_KEYS:
        raise InvalidRequest(too_many_keys(total))
    own_bytes = READ_BYTES * len(keys) + sum(map(len, keys)) if keys else 0
    return Condition(boundaries, keys, CONDITION_BYTES + own_bytes, *urgency)


@lru_cache(maxsize=PARSED_BOOKMARKS)
def _parsed(text: str) -> Mapping[int, Boundary]:
    from woodpecker.streaming.core.bookmarks import read_bookmark  # noqa: PLC0415  commands start faster

    if position_text.is_meant(text):
        return _by_partition([Position.from_string(text).after()])
    bookmark = read_bookmark(text)
    if bookmark.is_astride:
        # A leader proves nothing for a position before its cut [C1235].
        return _by_partition(Boundary(0, term=at.term).of(at.origin) for at in bookmark.positions)
    return _by_partition(bookmark.positions)


def _by_partition(boundaries: Iterable[Boundary]) -> dict[int, Boundary]:
    found = {}
    for at in boundaries:
        if (origin := at.origin) is None or not origin.vcid:
            raise InvalidRequest(
                "unchanged_since does not name its partition: give a bookmark of a replica, or the "
                "position that a producer or a message had. To store one, use to_string()"
            )
        # A number that the frame cannot hold would end the stream of all producers.
        if not 0 <= at.seq | at.index | at.term | origin.vcid | origin.created_tick <= _MOST_NUMBER:
            raise InvalidRequest(f"unchanged_since is no position of a stored message: {at!r}")
        found[origin.number] = at
    return found


def _keys_of(reads: Reads, settings: StreamSettings) -> list[bytes]:
    if isinstance(reads, str | bytes | bytearray | memoryview) or not isinstance(reads, Iterable):
        raise InvalidRequest(f'reads is a list of keys or "all", not {brief(reads)}')
    keys = [as_bytes(key, "a key in reads") for key in islice(reads, MOST_KEYS + 1)]
    if len(keys) > MOST_KEYS:
        raise InvalidRequest(
            too_many_keys(len(reads) if isinstance(reads, Sequence) else len(keys))
        )
    if not all(keys) or max(map(len, keys), default=0) > settings.key_max_bytes:
        raise InvalidRequest(f"a key in reads must have 1 to {settings.key_max_bytes} bytes")
    return keys


def home_of(keys: Sequence[bytes], condition: Condition, count: int, name: str) -> int:
    """Return the one of ``count`` partitions that a call belongs to. Raises: InvalidRequest."""
    homes = {partition_of(key, count): key for key in keys}
    if len(homes) > 1:
        (one, key), (other, other_key) = islice(homes.items(), 2)
        raise InvalidRequest(
            f"channel {name!r}: the keys of a condition must belong to one partition, but "
            f"{brief(key)} is in partition {one} and {brief(other_key)} in {other}. Nothing was "
            "written: give related rows one key, or place the keys yourself, in a channel that sends "
            "all its conditions with channel.partition(number).producer()"
        )
    if not homes and len(condition.boundaries) > 1:
        raise InvalidRequest(
            f"channel {name!r} has {count} partitions, and this call has no key to choose one: "
            "give its messages keys, or use channel.partition(number).producer()"
        )
    # The leader refuses a bookmark of a partition that this channel lacks.
    return next(iter(homes or condition.boundaries)) % count


def may_precede_growth(
    keys: Sequence[bytes], condition: Condition, partitions: Sequence[ChannelInfo]
) -> bool:
    """Whether a bookmark of this channel has the partition that the keys had before a growth."""
    boundaries = condition.boundaries
    least = max(partitions[0].first_partitions, max(boundaries) + 1)
    return any(
        partition_of(key, count) in boundaries
        for count in range(least, len(partitions))
        for key in keys[:1]
    ) and all(condition.origin(number).vcid == partitions[number].vcid for number in boundaries)


def columns_of(calls: Sequence[Call], number: int) -> Conditions:
    """Return the conditions of a batch for the partition with this number."""
    firsts, counts, conditions = zip(*calls, strict=True)
    reads = [own.reads for own in conditions]
    found = [own.boundary(number) for own in conditions]
    origins = [own.origin(number) for own in conditions]
    return Conditions(
        firsts=firsts, counts=counts, seqs=[at.seq for at in found],
        indexes=[at.index for at in found], terms=[at.term for at in found],
        vcids=[origin.vcid for origin in origins],
        created_ticks=[origin.created_tick for origin in origins],
        reads=[*chain.from_iterable(filter(None, reads))],
        read_counts=[ALL_KEYS if keys is None else len(keys) for keys in reads],
    )  # fmt: skip


def conflict(what: str, position: Position | None) -> Conflict:
    """Return the error of a call whose condition did not hold, or could not be proven."""
    cause = (
        "it cannot be proven that the keys are unchanged, because unchanged_since is older than what "
        "the leader remembers, or than a growth or a restore, or because a Kafka transaction is open"
        if position is None
        else f"a write at {position.seq}.{position.index} came after unchanged_since"
    )
    text = f"{what}: {cause}. Nothing was written: read again, and decide again"
    return Conflict(text, position=position)
