"""The channels of a log, and the offsets, start, size and cuts of each."""

from bisect import bisect_right
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from heapq import nsmallest

from msgspec import structs

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.core.access.grants import possible_topic
from woodpecker.streaming.core.archive.kept import Marks, left
from woodpecker.streaming.core.batch_meta import BatchMeta, Create, Cut, ExactCut
from woodpecker.streaming.core.features import BOUNDED_DELETIONS
from woodpecker.streaming.core.offsets import Offsets
from woodpecker.streaming.core.tables.base import VcidTable
from woodpecker.streaming.core.values import GrowthCut

# This is part of the format. With a higher number, a full table would no longer seem full.
MOST_DELETED = 10_000


@dataclass(frozen=True, slots=True, kw_only=True)
class Vchannel:
    """One channel as its log knows it. ``seq`` and ``tick`` are those of its ``Create`` record."""

    name: str
    seq: int
    tick: int
    trim_before: int = 0
    retention_age_s: int | None = None
    retention_bytes: int | None = None

    @property
    def topic(self) -> str:
        """The topic that its name suggests, or else its own name."""
        return possible_topic(self.name) or self.name

    @property
    def number(self) -> int:
        """The number of the partition that its name suggests."""
        return int(self.name.rpartition(":")[2]) if possible_topic(self.name) else 0


class ChannelTable(VcidTable[Vchannel]):
    """Holds the existing channels by vcid, and the vcids of the deleted ones.

    A deleted vcid is refused forever [C11]. Otherwise a delayed order to create the channel would
    bring it back, and only its old producers would know about it. From feature level 5 on,
    ``deleted`` has only the highest vcids, and every lower one without a channel counts as deleted.
    """

    # These are found when they are first needed. As slots they are neither copied nor stored.
    # ``deletions`` counts the calls of ``delete``.
    __slots__ = ("_by_topic", "_sorted", "deletions")

    def __init__(
        self, rows: Mapping[int, Vchannel] | None = None, deleted: Iterable[int] = ()
    ) -> None:
        super().__init__(rows or ())
        self.deleted = set(deleted)
        self.deletions = 0
        self._sorted: list[int] | None = None
        self._by_topic: dict[str, list[int]] | None = None

    def vcids_after(self, vcid: int, count: int) -> list[int]:
        """Return the ``count`` lowest vcids above ``vcid``, in order."""
        if self._sorted is None:
            self._sorted = sorted(self)
        first = bisect_right(self._sorted, vcid)
        return self._sorted[first : first + count]

    def of_same_topic(self, vcid: int) -> Sequence[int]:
        """Return the vcids of all partitions in this log that belong to a channel's topic."""
        if self._by_topic is None:
            self._by_topic = {}
            for other, channel in self.items():
                self._by_topic.setdefault(channel.topic, []).append(other)
        return self._by_topic[self[vcid].topic]

    def create(self, meta: BatchMeta, create: Create) -> bool:
        """Add the channel unless it exists or was deleted. Return whether it was added."""
        vcid = meta.column.vcid
        if vcid in self or vcid in self.deleted:
            return False
        self._sorted = self._by_topic = None
        self[vcid] = Vchannel(
            name=create.name,
            seq=meta.seq,
            tick=meta.tick,
            retention_age_s=create.retention_age_s,
            retention_bytes=create.retention_bytes,
        )
        return True

    def delete(self, vcid: int, level: int) -> None:
        """Remove the channel for good."""
        self._sorted = self._by_topic = None
        self.pop(vcid, None)
        self.deleted.add(vcid)
        self.deletions += 1
        if level >= BOUNDED_DELETIONS and (surplus := len(self.deleted) - MOST_DELETED) > 0:
            self.deleted.difference_update(nsmallest(surplus, self.deleted))

    def is_retired(self, vcid: int) -> bool:
        """Whether a vcid must never get a channel, because it was or may have been deleted."""
        if vcid in self or len(self.deleted) < MOST_DELETED:
            return vcid in self.deleted
        return vcid in self.deleted or all(vcid < other for other in self.deleted)

    def trim(self, vcid: int, before: int) -> bool:
        """Move the channel's trim point forward to ``before``. Return whether it moved."""
        channel = self.get(vcid)
        if channel is None or before <= channel.trim_before:
            return False
        self[vcid] = replace(channel, trim_before=before)
        return True

    def set_retention(self, vcid: int, age_s: int | None) -> None:
        """Change how long the channel keeps messages. None means forever."""
        if vcid in self:
            self[vcid] = replace(self[vcid], retention_age_s=age_s)

    def remove(self, key: int) -> Vchannel:
        """Remove a channel that continues in another log, and so does not count as deleted."""
        self._sorted = self._by_topic = None
        return self.pop(key)


class OffsetTable(VcidTable[Offsets]):
    """Holds the next offset of each channel by vcid. It is empty until counting begins.

    These are Kafka's offsets, and ``core/offsets.py`` explains how they are counted.
    """

    def cut(self, vcid: int, start: int) -> None:
        """Remove the offsets below ``start``."""
        if vcid in self and start > self[vcid].start:
            self[vcid] = structs.replace(self[vcid], start=start)


class StartTable(VcidTable[tuple[int, int]]):
    """Holds by vcid the seq and index after the last removed message, if a record has named them.

    ``core/read/start.py`` has the rules.
    """

    def apply(self, vcid: int, cut: Cut, seq: int, offset: int) -> None:
        """Apply a record to a channel that began at ``seq`` and ``offset`` before it."""
        if isinstance(cut, ExactCut):
            if vcid in self or (cut.before >= seq and cut.offset >= offset):
                self[vcid] = max(self.get(vcid, cut.removed_end), cut.removed_end)
        elif cut.before > seq or cut.offset > offset:
            self.pop(vcid, None)


class WriteEndTable(VcidTable[tuple[int, int]]):
    """Holds by vcid the seq and index after the last write since ``Fold.writes_from`` [C1234].

    The commit of a Kafka transaction counts as a write.
    """


class SizeTable(VcidTable[Marks]):
    """Holds by vcid what was written since offsets are counted and may still be stored.

    Storage quotas need these sizes. ``core/archive/kept.py`` has the arithmetic.
    """

    def trim(self, vcid: int, before: int) -> None:
        """Subtract the bytes below the seq ``before``."""
        if vcid in self:
            self[vcid] = left(self[vcid], before)


class GrowthTable(VcidTable[tuple[GrowthCut, ...]]):
    """Holds by vcid where added partitions have cut a channel, as ``core/channels/growth.py`` rules.

    Each cut has a higher number, so a row has fewer cuts than a topic has partitions.
    """

    def of(self, vcid: int) -> tuple[GrowthCut, ...]:
        """Return the cuts of a channel, oldest first."""
        return self.get(vcid, ())

    def add(self, vcid: int, cut: GrowthCut) -> None:
        """Add a cut at the end of a channel."""
        self[vcid] = (*self.of(vcid), cut)
