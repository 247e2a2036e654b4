"""The interfaces through which the Kafka broker uses the streaming node in its own process.

These are for topics and partitions. ``group_ports.py``, ``share_ports.py`` and
``transaction_ports.py`` have the others.

Offsets count records and never change, but transactions and compaction leave gaps. Whatever is
acknowledged is durable. Every refusal is a ``KafkaRefusal`` that carries Kafka's error code.

A ``Partition`` or ``GroupLog`` is valid for one term of its leader, so ask for it again after
NOT_LEADER_OR_FOLLOWER. Everything here runs on one event loop, and nothing is thread-safe.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Generator, Mapping, Sequence
from dataclasses import field
from typing import Any, Protocol

from msgspec import Struct

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.kafka.backend.catch_up import CatchUpPace
from woodpecker.kafka.wire.errors import Error
from woodpecker.log.rules.ids import MAX_NAME_CHARS
from woodpecker.streaming.auth.read_rates import Rates
from woodpecker.streaming.codec.kafka_records import BatchHead
from woodpecker.streaming.core.channels.leader_epochs import LeaderEpochs
from woodpecker.streaming.core.refusals import Refusal
from woodpecker.streaming.core.txn.participant import Verified
from woodpecker.streaming.core.write.kafka_admission import AHEAD_MS, BATCH_MAX_BYTES
from woodpecker.streaming.node.quotas import Accounts

__all__ = [
    "NAME_RULE",
    "READ_COMMITTED",
    "BatchRules",
    "Connection",
    "Fetched",
    "KafkaRefusal",
    "NewBatch",
    "Outcome",
    "Partition",
    "PartitionInfo",
    "PartitionLog",
    "Partitions",
    "ProducerState",
    "Reason",
    "StoredBatch",
    "TimedOffset",
    "Topic",
    "Topics",
    "is_name",
]

READ_COMMITTED = 1  # an isolation level of Fetch and ListOffsets
NAME_RULE = (
    f"a topic's name has 1 to {MAX_NAME_CHARS} letters, digits, '.', '_' and '-', "
    "and does not begin with '.' or '-'"
)
_NAME = re.compile(r"[A-Za-z0-9_][A-Za-z0-9._-]*")


def is_name(name: str) -> bool:
    """Return whether the name is valid both for a Kafka topic and for a channel."""
    return len(name) <= MAX_NAME_CHARS and _NAME.fullmatch(name) is not None


class Reason:
    """Keeps the former names of the codes in ``KafkaRefusal.reason``. New code uses ``Error``."""

    NOT_LEADER = Error.NOT_LEADER_OR_FOLLOWER
    LATER = Error.LEADER_NOT_AVAILABLE
    UNKNOWN = Error.REQUEST_TIMED_OUT
    GONE = Error.UNKNOWN_TOPIC_OR_PARTITION
    OUT_OF_RANGE = Error.OFFSET_OUT_OF_RANGE
    GAP = Error.OUT_OF_ORDER_SEQUENCE_NUMBER
    STALE_PRODUCER = Error.INVALID_PRODUCER_EPOCH
    BAD_TIME = Error.INVALID_TIMESTAMP
    TOO_LARGE = Error.MESSAGE_TOO_LARGE
    EXISTS = Error.TOPIC_ALREADY_EXISTS
    BAD_NAME = Error.INVALID_TOPIC_EXCEPTION
    BAD_PARTITIONS = Error.INVALID_PARTITIONS
    BAD_CONFIG = Error.INVALID_CONFIG
    INVALID = Error.INVALID_REQUEST
    OVER_QUOTA = Error.POLICY_VIOLATION
    DENIED = Error.TOPIC_AUTHORIZATION_FAILED
    CORRUPT = Error.CORRUPT_MESSAGE


class KafkaRefusal(Exception):
    """Reports that a request was not carried out, or that its outcome is unknown.

    After NOT_LEADER_OR_FOLLOWER and LEADER_NOT_AVAILABLE nothing was done. After REQUEST_TIMED_OUT
    the request may have been carried out, and a retry gets the first result.

    Attributes:
        reason: The error code for most requests. ``api/refusals.py`` has the exceptions.
        message: What happened, and what to do about it.
    """

    def __init__(self, reason: Error, message: str) -> None:
        super().__init__(message)
        self.reason = reason
        self.message = message


# --- Topics ---


@dataclass(frozen=True, slots=True, kw_only=True)
class PartitionInfo:
    """Describes one partition for a Metadata response.

    Attributes:
        vcid: The number of its channel, which is never reused. Committed offsets are keyed by it.
        leader: The name of the node that leads its log, or "" if none does at the moment.
        leader_epoch: Grows with each change of leader, and when the topic is deleted and recreated.
        first_epoch: Lower epochs are those of deleted topics of this name.
        is_restored: Whether it was created in the log of a restored channel.
    """

    index: int
    vcid: int
    leader: str
    leader_epoch: int
    first_epoch: int = 0
    is_restored: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Topic:
    """Describes one topic.

    Attributes:
        settings: The settings that were given explicitly, by Kafka's names (``retention.ms``).
        active: The names of those that were activated (``topic_settings.NEED_ACTIVATION``).
        inherited_retention_ms: The cluster's default, if the topic follows it.
        replication_factor: The factor that it has declared (``topics/replicas.py``).
    """

    name: str
    partitions: tuple[PartitionInfo, ...]
    settings: Mapping[str, str] = field(default_factory=dict)
    active: frozenset[str] = frozenset()
    inherited_retention_ms: str | None = None
    replication_factor: int = 1


class Topics(Protocol):
    """Finds and manages the topics of the whole service, whichever node leads them.

    Every method can raise KafkaRefusal with LEADER_NOT_AVAILABLE or REQUEST_TIMED_OUT.
    """

    async def list(self, *, confirm: bool = False) -> Sequence[Topic]:
        """Return all topics whose names are valid in Kafka, ordered by name.

        Args:
            confirm: spend a read of the store to rule out the answer of a replaced coordinator.
        """

    async def find(self, names: Sequence[str], *, for_offsets: bool = False) -> Sequence[Topic]:
        """Return the named topics that exist now. ``for_offsets`` allows outdated leaders."""

    async def partition_counts(self, prefix: str) -> Mapping[str, int]:
        """Return the partitions of every channel under a prefix, even if Kafka cannot name it."""

    async def create(
        self, name: str, partitions: int, settings: Mapping[str, str], replication_factor: int = 1
    ) -> Topic:
        """Create a topic, and return once all of its partitions have a leader that serves them.

        Unknown settings are stored and shown.

        Raises:
            KafkaRefusal: TOPIC_ALREADY_EXISTS, INVALID_TOPIC_EXCEPTION, INVALID_PARTITIONS or
                INVALID_CONFIG.
        """

    async def delete(self, name: str, vcid: int = 0) -> None:
        """Delete a topic, if it has any given ``vcid``. Raises: KafkaRefusal: UNKNOWN_TOPIC_OR_PARTITION."""

    async def grow(self, name: str, partitions: int) -> Topic:
        """Raise the number of a topic's partitions to ``partitions``.

        Raises:
            KafkaRefusal: UNKNOWN_TOPIC_OR_PARTITION, or INVALID_PARTITIONS if the number would fall or
                the name of a new partition's channel is taken.
        """

    async def configure(self, name: str, settings: Mapping[str, str | None]) -> Topic:
        """Change settings of a topic. A value of None restores the default.

        Raises:
            KafkaRefusal: UNKNOWN_TOPIC_OR_PARTITION or INVALID_CONFIG.
        """


# --- Partitions ---


@dataclass(slots=True, eq=False)
class Connection:
    """Keeps the batches of one connection's producers in order. Create one for each connection.

    Attributes:
        refused: Maps (vcid, producer id) to the (epoch, sequence) of the oldest batch that got a
            retriable error. Later batches are refused too, until it is retried or a new epoch begins.
        watchers: Are called when outcomes have become known. They must not raise or produce a batch.
    """

    refused: dict[tuple[int, int], tuple[int, int]] = field(default_factory=dict)
    watchers: list[Callable[[], object]] = field(default_factory=list)

    def notify(self) -> None:
        """Call the watchers, once for all outcomes that have become known together."""
        for watcher in self.watchers:
            watcher()


@dataclass(frozen=True, slots=True, kw_only=True)
class BatchRules:
    """Holds what the settings of a topic demand of produced batches.

    Attributes:
        has_append_time: Records get the time of their arrival instead of their producer's.
        after_max_ms, before_max_ms: How far a record's time may be ahead of or behind the broker's
            clock. None means no limit.
        needs_keys: The topic is compacted, so a record without a key is refused.
    """

    max_bytes: int = BATCH_MAX_BYTES
    has_append_time: bool = False
    after_max_ms: int = AHEAD_MS
    before_max_ms: int | None = None
    needs_keys: bool = False

    @property
    def concern_records(self) -> bool:
        """Whether they ask something of the key or time of each record."""
        return self.needs_keys or self.before_max_ms is not None


class NewBatch(Struct, frozen=True):
    """Holds a produced record batch (magic 2) that ``streaming/codec/kafka_records.py`` has validated.

    Attributes:
        data: The whole batch as it was sent, compressed or not, up to 16 MiB.
        count: The number of records.
        newest_ms: The newest create time, which is at least that of the first record.
        producer_id: -1 if the producer is not idempotent. Epoch and sequence then mean nothing.
        sequence: The sequence number of the first record.
        is_checked: Whether ``Partition.check_order`` has just let it pass.
        verified: What the coordinator of ``transactional_id`` said, if it was asked [C68].
    """

    data: bytes
    count: int
    newest_ms: int
    producer_id: int = -1
    producer_epoch: int = -1
    sequence: int = -1
    is_checked: bool = False
    transactional_id: str | None = None
    verified: Verified | Refusal | None = None


class StoredBatch(Struct, frozen=True, gc=False):
    """Holds a record batch for a Fetch response.

    ``data`` still has the producer's base offset (bytes 0 to 8) and leader epoch (bytes 12 to 16),
    so the sender must set both. Native messages come as uncompressed batches with both already set.
    ``count`` is the number of offsets that the batch spans.
    """

    base_offset: int
    leader_epoch: int
    count: int
    data: bytes | memoryview


class Fetched(Struct, frozen=True, kw_only=True):
    """Holds the result of fetching from one partition.

    Attributes:
        batches: Whole batches in order. The first one, if any, holds the requested offset or follows
            the gap in which it lies. The last one may be a marker that ends a gap.
        start: The log start offset.
        end: The high watermark, which is the offset after the last acknowledged record.
        first_open: The first retained offset of the oldest open transaction, if there is one.
        has_marker: Whether the last batch is such a marker, whose offset holds no message.
    """

    batches: Sequence[StoredBatch]
    start: int
    end: int
    first_open: int | None = None
    has_marker: bool = False

    @property
    def stable(self) -> int:
        """The last stable offset [C76]."""
        return self.end if self.first_open is None else self.first_open


@dataclass(frozen=True, slots=True, kw_only=True)
class TimedOffset:
    """Identifies a record that was found by its timestamp."""

    offset: int
    time_ms: int
    leader_epoch: int


@dataclass(frozen=True, slots=True, kw_only=True)
class ProducerState:
    """Describes an idempotent producer in one partition.

    Attributes:
        last_ms: When its last batch arrived.
        open_offset: The first offset of its open transaction there, or -1.
    """

    producer: int
    epoch: int
    last_sequence: int
    last_ms: int
    open_offset: int


class Outcome(Protocol):
    """What becomes of a produced batch. Awaiting it gives the base offset or raises KafkaRefusal.

    Whoever sets ``is_done`` notifies the batch's connection. The other fields mean nothing until then.

    Attributes:
        error: Why the batch was refused. Anything but a KafkaRefusal is a bug.
        append_time_ms: The time that the broker gave its records, or -1.
    """

    is_done: bool
    offset: int
    error: Exception | None
    append_time_ms: int

    def __await__(self) -> Generator[Any, None, int]: ...


class PartitionLog(Protocol):
    """Stands for the log that holds several partitions, during one term of its leader."""

    def revision(self) -> object:
        """Return a value that changes when partitions may have changed without calling watchers.

        That happens when the log is trimmed, records expire or the leader stops.
        """

    def check_ownership(self) -> None:
        """Make a leader that was replaced find that out soon, as an empty fetch does."""


class Partition(Protocol):
    """Writes and reads a partition that this member leads, during one leader epoch.

    Requests can raise KafkaRefusal with NOT_LEADER_OR_FOLLOWER, LEADER_NOT_AVAILABLE or
    UNKNOWN_TOPIC_OR_PARTITION.
    """

    vcid: int
    leader_epoch: int
    epochs: LeaderEpochs
    start: int  # the durable log start offset, which may be too low after a trim of the log
    rules: BatchRules
    accounts: Accounts

    @property
    def log(self) -> PartitionLog:
        """The log that holds this partition."""

    @property
    def end(self) -> int:
        """The high watermark without a proof of ownership, which is enough for lag and metrics."""

    def produce(self, batch: NewBatch, connection: Connection) -> Outcome:
        """Append a batch. The outcome is its base offset, once the batch is durable.

        A duplicate gets the offset of the original [C4]. Batches are written in the order of the
        calls, and nothing is awaited before this returns. Each unresolved call holds its batch in
        memory, so the caller must limit them for each connection.

        Raises:
            KafkaRefusal: When the outcome is awaited, with OUT_OF_ORDER_SEQUENCE_NUMBER,
                INVALID_PRODUCER_EPOCH, INVALID_TIMESTAMP, MESSAGE_TOO_LARGE or REQUEST_TIMED_OUT.
        """

    def check_order(self, head: BatchHead, connection: Connection) -> None:
        """Refuse a batch now if ``produce`` would, because it may overtake an older one [C770].

        Raises:
            KafkaRefusal: LEADER_NOT_AVAILABLE. The retry of the producer's oldest batch passes.
        """

    @property
    def is_stalled(self) -> bool:
        """Whether the log is so far behind that the caller should keep further batches for now.

        ``produce`` would accept them, but could not drop them when their client gives up.
        """

    def is_over_quota(self) -> bool:
        """Return whether the next batch may have to wait because of the quotas in ``accounts``.

        ``produce`` refuses nothing for a rate, because some producers would retry out of order.
        """

    def read_rates(self) -> Rates:
        """Return the quotas on reading that apply now. ``fetch`` leaves them to its caller."""

    def peek(self) -> Fetched:
        """Return the partition's offsets without batches. The start may be too low after a trim."""

    def is_near_end(self, offset: int, most_bytes: int) -> bool:
        """Return whether all batches from ``offset`` on are in memory, and no larger than this."""

    def fetch_newest(self, offset: int, *, committed: bool) -> Fetched | None:
        """Return what ``fetch`` would at half its cost, or None unless that is just the last batch."""

    async def fetch(
        self, offset: int, max_bytes: int, wait_ms: int, pace: CatchUpPace | None = None,
        *, committed: bool = False,
    ) -> Fetched:  # fmt: skip
        """Return up to ``max_bytes`` of batches, starting with the one that holds ``offset``.

        The first batch is returned even if it is larger. At the end of the partition the result is
        empty and comes at once. ``wait_ms`` only limits the search for older data in the log. If it
        runs out, the result is empty and the next fetch resumes the search. The result is also
        empty if ``pace`` lets the client's other partitions catch up first. With ``committed`` it
        ends at the last stable offset and leaves out aborted batches.

        Raises:
            KafkaRefusal: OFFSET_OUT_OF_RANGE or CORRUPT_MESSAGE.
        """

    def count_delivered(self, messages: int, size_bytes: int) -> None:
        """Count in the metrics what was fetched and has then been sent to a consumer."""

    def watch(self, on_more: Callable[[], None]) -> Callable[[], None]:
        """Call ``on_more`` when there is more to fetch, and return a function that stops the calls.

        It is also called after a deletion, a change of retention, and the end of the leader's term.
        """

    async def start_offset(self) -> int:
        """Return the log start offset, which is the first offset that is retained."""

    @property
    def restored_end(self) -> int:
        """The end of the messages that were restored into it from a deleted topic, or 0 [C773]."""

    def end_of_epoch(self, leader_epoch: int) -> int | None:
        """Return the offset at which a restore or a loss has cut off an epoch, or None [C131]."""

    async def end_offset(self, *, committed: bool = False) -> int:
        """Prove ownership [C30], and return the high watermark, or the last stable offset if ``committed``."""

    async def find_time(self, time_ms: int, *, committed: bool = False) -> TimedOffset | None:
        """Return the first retained record whose create time is ``time_ms`` or later.

        With ``committed``, only the records count that a fetch with ``committed`` returns.

        Raises:
            KafkaRefusal: CORRUPT_MESSAGE.
        """

    async def find_newest(self, *, committed: bool = False) -> TimedOffset | None:
        """Return the first retained record with the highest create time. See ``find_time``."""

    async def delete_records(self, before: int) -> int:
        """Hide all records below ``before`` and return the new log start offset.

        A value of -1 stands for the high watermark.

        Raises:
            KafkaRefusal: OFFSET_OUT_OF_RANGE.
        """


class Partitions(Protocol):
    """Looks up the partitions that this member leads."""

    @property
    def borrowed_bytes(self) -> int:
        """How many more bytes than usual the logs keep in flight, to fill the link to a bucket.

        The process's memory budget has granted them, so connections may hold as much more.
        """

    @property
    def writes_objects(self) -> bool:
        """Whether any of the logs is in mode ``object``, which needs many bytes in flight."""

    @property
    def current(self) -> Mapping[tuple[str, int], Partition]:
        """The open partitions, by topic and index.

        It is always the same mapping. A partition leaves it as soon as it moves or is deleted,
        or its settings or quotas change, and ``open`` puts it back.
        """

    @property
    def slowed(self) -> Collection[str]:
        """The logs that throttle some partitions without a quota. It is always the same collection."""

    async def open(self, topic: str, index: int) -> Partition:
        """Return the partition if this member leads it. A known one is returned without waiting.

        Raises:
            KafkaRefusal: NOT_LEADER_OR_FOLLOWER, LEADER_NOT_AVAILABLE, or UNKNOWN_TOPIC_OR_PARTITION if
                the stored metadata has no such partition.
        """
