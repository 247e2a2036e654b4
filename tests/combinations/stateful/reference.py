"""A channel as the manual describes it, in plain lists. It imports nothing from Woodpecker.

The reference predicts every offset. It cannot predict when the service applies retention and
compaction, so it marks the messages that they may remove. ``Channel.accept`` checks what one reader
sees against those marks. From then on, every other reader must see exactly the same.
"""

import itertools
import math
from dataclasses import dataclass, field
from typing import NamedTuple

from woodpecker.streaming.core.channels.partitioning import partition_of

# How long after its age a message may still be readable.
EXPIRY_DELAY_S = 8
# At most this much is added to a message's value when it counts towards a size limit.
OVERHEAD_BYTES = 100

COMMITTED, OPEN, ABORTED, MARKER = "committed", "open", "aborted", "marker"


class Disagreement(AssertionError):
    """The service broke a rule. Shrinking keeps to failures of the same rule."""

    def __init__(self, rule, details):
        super().__init__(f"{rule}: {details}")
        self.rule = rule


def require(is_true, rule, details):
    if not is_true:
        raise Disagreement(rule, details)


def require_equal(found, expected, what):
    require(found == expected, f"{what} differs", f"found {found}, expected {expected}")


class Row(NamedTuple):
    """A message as a reader gets it. A tombstone has no value."""

    partition: int
    offset: int
    key: bytes | None
    value: bytes | None

    @classmethod
    def of(cls, message, partition=None):
        value = None if message.is_tombstone else bytes(message.payload)
        return cls(partition or message.partition, message.offset, message.key, value)

    def __repr__(self):
        value = self.value and self.value.rstrip(b".").decode()
        return f"{self.partition}@{self.offset}:{(self.key or b'').decode()}={value}"


@dataclass(eq=False, repr=False)
class Entry:
    """What takes one offset: a message, or else a transaction's marker or a mirror's gap."""

    key: bytes | None = None
    value: bytes | None = None
    state: str = COMMITTED
    is_barrier: bool = False
    partition: int = -1
    offset: int = -1
    # The first offset of its Kafka batch or native transaction, which a trim does not split.
    unit: int = -1
    # How many partitions the channel had when it was written.
    among: int = 0
    # Its age counts from some moment between these two.
    sent_s: float = 0.0
    confirmed_s: float = math.inf
    # Its native position, once a client has been told it.
    position: object = None
    may_expire: bool = False
    may_be_compacted: bool = False
    removed_by: str | None = None

    @property
    def row(self):
        return Row(self.partition, self.offset, self.key, self.value)

    @property
    def is_kept(self):
        return self.state == COMMITTED and not self.removed_by

    @property
    def must_be_kept(self):
        return self.is_kept and not self.may_expire and not self.may_be_compacted

    @property
    def may_have_gone_by_compaction(self):
        # If both were due, nothing shows whether compaction came before the start passed it.
        is_open = self.removed_by == "retention" and self.may_be_compacted
        return is_open or self.removed_by == "compaction"

    def __repr__(self):
        return repr(self.row)


@dataclass
class Partition:
    """``entries`` is indexed by offset, and keeps the entries that were removed."""

    number: int
    entries: list[Entry] = field(default_factory=list)
    start: int = 0
    group_offset: int = -1
    promoted_at: int = 0
    given_up: int = 0  # a replica's trim continues up to this offset as the holders advance
    has_own_offset: bool = False  # the group has committed here, so no copier changes its offset

    @property
    def end(self):
        return len(self.entries)

    @property
    def stable_end(self):
        return next((one.offset for one in self.entries if one.state == OPEN), self.end)

    def readable(self, offset=0):
        return [one for one in self.entries[offset : self.stable_end] if one.is_kept]

    def trim_point(self, offset):
        """Return the offset after the last message that a trim before ``offset`` removes."""
        kept = next((one.unit for one in self.readable(offset)), self.stable_end)
        return max((one.offset + 1 for one in self.readable() if one.offset < kept), default=0)

    def offset_at(self, time_s):
        return next((one.offset for one in self.entries if one.sent_s >= time_s), self.end)


@dataclass
class Subscription:
    """A subscription, a queue, or a running ``consume``, which does not delay retention."""

    is_queue: bool = False
    is_replica: bool = False  # its hold, which is not listed
    is_stored: bool = True
    is_ordered_by_key: bool = False
    key: bytes | None = None
    # By partition. It begins at offset 0 in a partition that was added later.
    begins: dict[int, int] = field(default_factory=dict)
    acked: set[Entry] = field(default_factory=set)
    # Whether it must, or may, raise OutOfRange because a forced trim has passed it.
    is_overtaken: bool = False
    may_be_overtaken: bool = False

    def reset(self, begins):
        self.begins, self.acked = begins, set()
        self.is_overtaken = self.may_be_overtaken = False

    def unread(self, partition):
        found = partition.readable(self.begins.get(partition.number, 0))
        return [one for one in found if self.key in (None, one.key) and one not in self.acked]

    def may_get(self, partition, entry):
        """It need not wait for a transaction whose open messages all lie before its start."""
        begin = self.begins.get(partition.number, 0)
        before = partition.entries[begin : entry.offset + 1]
        is_free = entry in before and all(one.state != OPEN for one in before)
        return is_free and entry.is_kept and self.key in (None, entry.key)

    def first_needed(self, partition):
        needed = (one.offset for one in self.unread(partition) if one.must_be_kept)
        return next(needed, partition.stable_end)

    def lowest_position(self, partition):
        """Its stored position may lie before entries that it would skip."""
        offset = next((one.offset for one in self.unread(partition)), partition.stable_end)
        begin = max(partition.start, self.begins.get(partition.number, 0))
        while offset > begin and partition.entries[offset - 1] not in self.acked:
            offset -= 1
        return offset

    def must_precede(self, earlier, later):
        is_ordered = self.is_ordered_by_key and earlier.key and earlier.key == later.key
        return earlier.offset < later.offset and (is_ordered or not self.is_queue)


class Policy(NamedTuple):
    """The fields are named like the options of ``alter_channel``. 0 means no limit."""

    retention_age_s: int = 0
    retention_bytes: int = 0
    compact: bool = False


class Channel:
    """One channel, from its creation to its deletion. A backup is a deep copy.

    Attributes:
        number: tells it from other channels of its name.
        table_commits: the commits of Iceberg sinks whose positions belong to its history.
        snapshot_rows: what the newest snapshot of its replicas has.
    """

    _numbers = itertools.count()

    def __init__(self, partitions, policy):
        self.number = next(self._numbers)
        self.table_commits, self.snapshot_rows = set(), set()
        self.policy = policy
        self.partitions = []
        self.subscriptions = {}
        self.is_mirrored = self.has_group_moved = self.is_protected = False
        self.grow(partitions)

    def grow(self, count):
        self.partitions += map(Partition, range(len(self.partitions), count))

    def partition(self, number):
        return self.partitions[number % len(self.partitions)]

    def readable(self):
        return [one for partition in self.partitions for one in partition.readable()]

    def unread(self, subscription):
        return [one for partition in self.partitions for one in subscription.unread(partition)]

    @property
    def stored_subscriptions(self):
        return {name: one for name, one in sorted(self.subscriptions.items()) if one.is_stored}

    @property
    def trim_holders(self):
        """A Kafka group holds from its first commit on, in all partitions."""
        begins = {one.number: one.group_offset for one in self.partitions if one.group_offset >= 0}
        return [*self.stored_subscriptions.values(), *[Subscription(begins=begins)] * bool(begins)]

    @property
    def listed_subscriptions(self):
        return {name: one for name, one in self.stored_subscriptions.items() if not one.is_replica}

    @property
    def has_open_transaction(self):
        return any(one.stable_end < one.end for one in self.partitions)

    def may_be_beyond_snapshot(self):
        """Return whether messages may be gone that the newest snapshot of its replicas lacks."""
        for partition in self.partitions:
            lacking = [one for one in partition.entries if one.row not in self.snapshot_rows]
            if any(one.may_be_compacted and one.value is None for one in lacking):
                return True
            if partition.start and partition.entries[partition.start - 1] in lacking:
                return True
        return False

    def append(self, partition, entries, now_s, *, as_unit=False):
        first = partition.end
        for offset, entry in enumerate(entries, first):
            entry.partition, entry.offset = partition.number, offset
            entry.unit = first if as_unit else offset
            entry.confirmed_s, entry.among = now_s, len(self.partitions)
        partition.entries += entries

    def end_transaction(self, state, now_s, *, has_markers=True):
        for partition in self.partitions:
            if entries := [one for one in partition.entries if one.state == OPEN]:
                for entry in entries:
                    entry.state, entry.confirmed_s = state, now_s
                if has_markers:
                    self.append(partition, [Entry(state=MARKER, sent_s=now_s)], now_s)

    def cut(self, partition, offset, cause):
        """Remove the entries below an offset, by "trim" or by "DeleteRecords"."""
        for one in self.stored_subscriptions.values():
            one.is_overtaken |= one.first_needed(partition) < offset
            one.may_be_overtaken |= any(e.offset < offset for e in one.unread(partition))
        for entry in partition.entries[:offset]:
            if entry.removed_by in (None, "retention"):
                entry.removed_by = cause
        partition.start = max(partition.start, offset)

    def mark_removable(self, now_s):
        """Mark what may be gone by now. Call this before a policy or a subscription changes."""
        for partition in self.partitions:
            if not self.is_mirrored:
                self._mark_expired(partition, now_s)
            newer_keys = set()
            for entry in reversed(partition.readable()) if self.policy.compact else ():
                if entry.key and (entry.key in newer_keys or entry.value is None):
                    entry.may_be_compacted = True
                newer_keys.add(entry.key)
        if self.policy.compact:
            self._mark_moved()

    def _mark_moved(self):
        """A value may go for a tombstone in its key's partition after a later growth."""
        readable = self.readable()
        deleted = {
            one.key: one.among
            for one in sorted(readable, key=lambda one: one.among)
            if one.key and one.value is None and one.partition == partition_of(one.key, one.among)
        }
        for entry in readable:
            if entry.among < deleted.get(entry.key, 0):
                entry.may_be_compacted = True

    def _mark_expired(self, partition, now_s):
        age_s, size_bytes, _ = self.policy
        holders = [one for one in self.stored_subscriptions.values() if not one.may_be_overtaken]
        held = min((one.first_needed(partition) for one in holders), default=partition.stable_end)
        newer_bytes = 0
        for entry in reversed(partition.entries[partition.start :]):
            is_given_up = entry.offset < partition.given_up
            if 0 < age_s <= now_s - entry.sent_s or 0 < size_bytes <= newer_bytes or is_given_up:
                entry.may_expire |= entry.offset < held
            if entry.state != ABORTED and not entry.removed_by:
                newer_bytes += len(entry.value or b"") + OVERHEAD_BYTES

    def overdue(self, partition, now_s):
        """Return the messages that the age limit should have removed."""
        holders = self.stored_subscriptions.values()
        has_age = self.policy.retention_age_s and not self.is_mirrored
        if not has_age or any(one.may_be_overtaken for one in holders):
            return []
        due_s = now_s - self.policy.retention_age_s - EXPIRY_DELAY_S
        young = [one.offset for one in partition.entries if one.confirmed_s > due_s]
        held = [one.lowest_position(partition) for one in holders]
        first_kept = min([partition.end, *young, *held])
        if first_kept < partition.end:
            first_kept = partition.entries[first_kept].unit
        return [one for one in partition.readable() if one.offset < first_kept]

    def accept(self, partition, start, rows):
        """Check a partition's start and rows, and return the messages that have newly gone."""
        shown = {row.offset for row in rows}
        for entry in partition.entries:
            is_back = entry.removed_by and entry.offset in shown
            require(not is_back, f"a message is readable after {entry.removed_by}", entry)
        gone = [one for one in partition.readable() if one.offset not in shown]
        for entry in gone:
            has_expired = entry.may_expire and entry.offset < start
            require(has_expired or entry.may_be_compacted, "a message is lost", entry)
            entry.removed_by = "retention" if has_expired else "compaction"
        for entry in gone:
            older = [e for e in partition.readable() if e.key == entry.key and e.unit < entry.unit]
            require(entry.value or not older, "a value outlives its tombstone", older)
        require_equal(rows, [one.row for one in partition.readable()], "Kafka's Fetch")
        bounds = f"{start} is outside of {partition.start} to {partition.stable_end}"
        require(partition.start <= start <= partition.stable_end, "the start is wrong", bounds)
        partition.start = start
        for entry in partition.entries:
            entry.may_expire = False
        return gone
