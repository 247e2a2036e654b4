"""The interfaces through which the Kafka broker uses the streaming node in its own process.

Offsets are dense, count records, and never change. Whatever is acknowledged is durable. Every
refusal is a ``Refused`` that carries Kafka's error code.

A ``Partition`` or ``GroupLog`` is valid for one term of its leader, so ask for it again after
NOT_LEADER_OR_FOLLOWER. Everything here runs on one event loop, and nothing is thread-safe.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Generator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Protocol

from msgspec import Struct

from woodpecker.core.ids import MAX_NAME_CHARS
from woodpecker.kafka.wire.errors import Error
from woodpecker.streaming.core.groups import Committed, Generation, Group
from woodpecker.streaming.core.kafka_admission import AHEAD_MS, BATCH_MAX_BYTES

__all__ = [
    "NAME_RULE",
    "BatchRules",
    "Connection",
    "Fetched",
    "GroupLog",
    "Groups",
    "NewBatch",
    "Partition",
    "PartitionInfo",
    "Partitions",
    "Reason",
    "Refused",
    "StoredBatch",
    "TimedOffset",
    "Topic",
    "Topics",
    "is_name",
]

NAME_RULE = (
    f"a topic's name has 1 to {MAX_NAME_CHARS} letters, digits, '.', '_' and '-', "
    "and does not begin with '.' or '-'"
)
_NAME = re.compile(r"[A-Za-z0-9_][A-Za-z0-9._-]*")


def is_name(name: str) -> bool:
    """Whether it is valid both as the name of a Kafka topic and of a channel."""
    return len(name) <= MAX_NAME_CHARS and _NAME.fullmatch(name) is not None


class Reason:
    """Keeps the former names of the codes in ``Refused.reason``. New code uses ``Error``."""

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


class Refused(Exception):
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


# ---------------------------------------------------------------------------------------- topics


@dataclass(frozen=True, slots=True, kw_only=True)
class PartitionInfo:
    """One partition as metadata shows it.

    Attributes:
        vcid: number of its channel, never used again; committed offsets are by it.
        leader: name of the node that owns its log; "": nobody now.
        leader_epoch: grows with every change of leader, also when the topic is deleted and made again.
    """

    index: int
    vcid: int
    leader: str
    leader_epoch: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Topic:
    """One topic.

    Attributes:
        settings: those that were given, by Kafka's names (``retention.ms``).
        active: the names of those that were activated (``topic_settings.NEED_ACTIVATION``).
    """

    name: str
    partitions: tuple[PartitionInfo, ...]
    settings: Mapping[str, str] = field(default_factory=dict)
    active: frozenset[str] = frozenset()


class Topics(Protocol):
    """Topics of the whole service, whoever leads them.

    All raise Refused: LEADER_NOT_AVAILABLE, REQUEST_TIMED_OUT.
    """

    async def list(self) -> Sequence[Topic]:
        """All that Kafka can name, by name."""

    async def find(self, names: Sequence[str]) -> Sequence[Topic]:
        """Those of them that exist, by their records, not by a cache."""

    async def create(self, name: str, partitions: int, settings: Mapping[str, str]) -> Topic:
        """Make it; when this returns, all partitions have a leader that serves them.

        Settings that are not known are kept and shown. Raises: Refused: TOPIC_ALREADY_EXISTS,
        INVALID_TOPIC_EXCEPTION, INVALID_PARTITIONS, INVALID_CONFIG.
        """

    async def delete(self, name: str) -> None:
        """Delete it with all partitions. Raises: Refused: UNKNOWN_TOPIC_OR_PARTITION."""

    async def grow(self, name: str, partitions: int) -> Topic:
        """So many partitions from now on.

        Raises: Refused: UNKNOWN_TOPIC_OR_PARTITION, INVALID_PARTITIONS: fewer, or a name is taken.
        """

    async def configure(self, name: str, settings: Mapping[str, str | None]) -> Topic:
        """Change settings; None: back to the default.

        Raises: Refused: UNKNOWN_TOPIC_OR_PARTITION, INVALID_CONFIG.
        """


# ------------------------------------------------------------------------------------ partitions


@dataclass(slots=True)
class Connection:
    """What is remembered for one connection, so that its producers keep their order. Make one for each.

    ``refused``: by (vcid, producer id), the (epoch, sequence) of the first batch that was refused for the
    moment: later ones are refused, too, until it comes again or a new epoch begins.
    """

    refused: dict[tuple[int, int], tuple[int, int]] = field(default_factory=dict)


@dataclass(frozen=True, slots=True, kw_only=True)
class BatchRules:
    """What the settings of a topic demand of produced batches.

    Attributes:
        has_append_time: records get the time of their arrival instead of their producer's.
        after_max_ms, before_max_ms: how far a record's time may be from our clock; None: any.
    """

    max_bytes: int = BATCH_MAX_BYTES
    has_append_time: bool = False
    after_max_ms: int = AHEAD_MS
    before_max_ms: int | None = None


class NewBatch(Struct, frozen=True, kw_only=True):
    """One record batch (magic 2), checked by ``codec/kafka_records.py``.

    Attributes:
        data: all of it, as it was sent, compressed or not; up to 16 MiB.
        count: records in it.
        newest_ms: newest create time in it, at least that of its first record.
        producer_id: -1: not idempotent; then epoch and sequence mean nothing.
        sequence: of its first record.
    """

    data: bytes
    count: int
    newest_ms: int
    producer_id: int = -1
    producer_epoch: int = -1
    sequence: int = -1


class StoredBatch(Struct, frozen=True, kw_only=True):
    """One record batch as consumers get it.

    Set its first 8 bytes (base offset) and bytes 12 to 16 (leader epoch) when it is sent: ``data`` has those of
    the producer. Native messages come as uncompressed batches, with all set.
    """

    base_offset: int
    leader_epoch: int
    count: int
    data: bytes | memoryview


class Fetched(Struct, frozen=True, kw_only=True):
    """What a fetch found.

    Attributes:
        batches: whole ones, in order; the first one holds the offset asked for, if there is any.
        start: log start offset.
        end: high watermark, and last stable offset: the end of what is acknowledged.
    """

    batches: Sequence[StoredBatch]
    start: int
    end: int


@dataclass(frozen=True, slots=True, kw_only=True)
class TimedOffset:
    """A record found by time."""

    offset: int
    time_ms: int
    leader_epoch: int


class Outcome(Protocol):
    """The future of a batch: its base offset, or Refused."""

    def __await__(self) -> Generator[Any, None, int]: ...

    def done(self) -> bool:
        """Whether it is there."""

    def result(self) -> int:
        """The offset, once it is there. Raises: Refused."""

    def add_done_callback(self, told: Callable[[Any], object], /) -> None:
        """Call ``told`` when it is there."""


class Partition(Protocol):
    """A partition that this member leads, under one leader epoch.

    All raise Refused: NOT_LEADER_OR_FOLLOWER, LEADER_NOT_AVAILABLE, UNKNOWN_TOPIC_OR_PARTITION.
    """

    vcid: int
    leader_epoch: int
    rules: BatchRules

    @property
    def end(self) -> int:
        """The end of what is acknowledged, without a proof that nobody else leads: for lag and metrics."""

    def produce(self, batch: NewBatch, connection: Connection) -> Outcome:
        """Write a batch; its base offset, once it is durable. A repeat gets the offset of the first time.

        Batches are written in the order of the calls; nothing is awaited before this returns. An unanswered call
        holds the batch in memory: bound them for each connection.
        Raises, when awaited: Refused: OUT_OF_ORDER_SEQUENCE_NUMBER, INVALID_PRODUCER_EPOCH,
        INVALID_TIMESTAMP, MESSAGE_TOO_LARGE, REQUEST_TIMED_OUT.
        """

    def throttle_ms(self) -> int:
        """How long quotas want the next batch to wait.

        ``produce`` never refuses a batch because of a rate quota. Producers that are not idempotent
        would send it again out of order, or not at all, so the caller waits instead.
        """

    async def fetch(self, offset: int, max_bytes: int, wait_ms: int) -> Fetched:
        """Batches from the one that holds ``offset`` on: at least one if there is any, else up to ``max_bytes``.

        At the end it returns at once, with nothing. ``wait_ms`` bounds the time in which older data is looked for
        in the log: if it is over, nothing is returned, and the next fetch goes on where this one was.
        Raises: Refused: OFFSET_OUT_OF_RANGE, CORRUPT_MESSAGE.
        """

    def watch(self, on_more: Callable[[], None]) -> Callable[[], None]:
        """Call ``on_more`` whenever there is more to fetch, or this leader has ended. Returns: how to stop that."""

    async def start_offset(self) -> int:
        """Log start: the first offset kept."""

    async def end_offset(self) -> int:
        """The end, proven: nobody has acknowledged more."""

    async def find_time(self, time_ms: int) -> TimedOffset | None:
        """The first kept record with that create time or a later one.

        Raises: Refused: CORRUPT_MESSAGE.
        """

    async def delete_records(self, before: int) -> int:
        """Nothing below that offset is shown any more; -1: below the end. Returns: the log start then.

        Raises: Refused: OFFSET_OUT_OF_RANGE.
        """


class Partitions(Protocol):
    """Partitions led by this member."""

    async def open(self, topic: str, index: int) -> Partition:
        """The partition, if this member leads it. Cheap: what is known is answered without a wait.

        Raises: Refused: UNKNOWN_TOPIC_OR_PARTITION: the record says so. NOT_LEADER_OR_FOLLOWER,
        LEADER_NOT_AVAILABLE.
        """


# ---------------------------------------------------------------------------------------- groups


class GroupLog(Protocol):
    """The groups that are at home in one log, while this member leads it.

    Writes are durable when they return. All raise Refused: NOT_LEADER_OR_FOLLOWER,
    LEADER_NOT_AVAILABLE, REQUEST_TIMED_OUT (the same again is safe).
    """

    @property
    def groups(self) -> Mapping[str, Group]:
        """As written so far; what is *not* in it is told to clients only after ``prove`` [C7]."""

    async def prove(self) -> None:
        """Return when this member surely led at some time after the call, and ``groups`` is durable."""

    async def commit(self, group: str, offsets: Mapping[int, Committed]) -> None:
        """Committed offsets by vcid; the others stay. What changes nothing is written once a day at most."""

    async def record(self, group: str, generation: Generation) -> None:
        """A generation; tell nobody of it before this returns [C6]."""

    async def forget(self, group: str, vcids: Sequence[int] | None = None) -> None:
        """Delete committed offsets; None: the whole group."""

    async def ended(self) -> None:
        """Return when this member no longer leads the log. The caller then drops its state.

        Requests that are still waiting must be answered with NOT_COORDINATOR.
        """


class Groups(Protocol):
    """Where groups live. Expiry is the node's: groups that stayed empty for 7 days go by themselves."""

    async def coordinator(self, group: str) -> str:
        """Name of the node that coordinates it.

        Raises: Refused: LEADER_NOT_AVAILABLE: nobody now.
        """

    async def committed(self, group: str) -> Mapping[int, Committed]:
        """What a group has committed, by vcid, asked of its home wherever that is; waits while it moves.

        Raises: Refused: LEADER_NOT_AVAILABLE.
        """

    def log_of(self, group: str) -> GroupLog:
        """Its home, if this member leads it. Raises: Refused: NOT_LEADER_OR_FOLLOWER."""

    def watch(self, on_led: Callable[[GroupLog], None]) -> Callable[[], None]:
        """Call ``on_led`` for each home that this member leads, now and later: take up its groups and their timers.

        Returns: how to stop that.
        """
