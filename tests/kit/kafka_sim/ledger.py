"""What the simulated clients wrote, were told and saw. ``checks.py`` judges it."""

import asyncio
from collections import Counter
from dataclasses import dataclass, field

from woodpecker.streaming.core.values import Position

# Each record has its write's number in this header, because a tombstone has no value to know it by.
NUMBER_HEADER = b"w"
FIRST_TIME_MS = 1_000_000


@dataclass(frozen=True, slots=True, kw_only=True)
class Topic:
    """A topic and what it keeps."""

    name: str
    partitions: int = 1
    is_compacted: bool = False
    retention_ms: int | None = None
    retention_bytes: int | None = None
    is_doomed: bool = False  # it is deleted during the run
    is_cut: bool = False  # its oldest records are deleted on request during the run
    may_be_held: bool = False  # a native queue may make the server refuse that
    mode: str | None = None

    @property
    def loses_its_start(self) -> bool:
        """Whether its first offset may rise."""
        return self.is_cut or self.retention_ms is not None or self.retention_bytes is not None


@dataclass(slots=True, kw_only=True, eq=False)
class Transaction:
    """One attempt at a transaction.

    Attributes:
        number: grows with each attempt. It is also the offset that the transaction commits.
        may_commit: its producer has asked to commit it.
        is_committed: somebody was told so, or has seen a part of it.
    """

    transactional_id: str
    number: int
    has_offset: bool = False
    may_commit: bool = False
    is_committed: bool = False


@dataclass(slots=True, kw_only=True, eq=False)
class Write:
    """One record. ``value`` is None for a tombstone, and ``offset`` until somebody learns it."""

    number: int
    writer: str
    key: bytes
    value: bytes | None
    sent_s: float
    transaction: Transaction | None = None
    is_acknowledged: bool = False
    offset: int | None = None
    position: Position | None = None

    @property
    def is_visible(self) -> bool:
        """Whether it is certainly a part of its partition."""
        if self.transaction is not None:
            return self.transaction.is_committed
        return self.is_acknowledged or self.offset is not None

    @property
    def time_ms(self) -> int:
        """Its create time, if a Kafka client wrote it."""
        return FIRST_TIME_MS + self.number


@dataclass(slots=True, kw_only=True)
class Scan:
    """An uninterrupted reading of the offsets from ``begin`` to ``end``, and the writes it saw."""

    reader: str
    begin: int
    end: int
    began_s: float
    ended_s: float
    seen: set[int] = field(default_factory=set)


@dataclass(slots=True, kw_only=True, eq=False)
class Partition:
    """Everything that is known about one partition.

    Attributes:
        starts: each first offset that a client was told, and when it was first told.
        lookups: each create time that a client looked up, with the offset that it got.
        cut_below: the highest offset below which somebody asked to delete the records.
    """

    topic: Topic
    index: int
    writes: dict[int, Write] = field(default_factory=dict)
    by_offset: dict[int, Write] = field(default_factory=dict)
    scans: list[Scan] = field(default_factory=list)
    starts: dict[int, float] = field(default_factory=dict)
    lookups: list[tuple[int, int]] = field(default_factory=list)
    cut_below: int = 0

    def __str__(self) -> str:
        return f"{self.topic.name}[{self.index}]"

    def place(self, write: Write, offset: int) -> str:
        """Note a write's offset. Return what that contradicts, or "" if nothing."""
        if write.offset not in (None, offset):
            return f"{self}: write {write.number} is at both {write.offset} and {offset}"
        write.offset = offset
        other = self.by_offset.setdefault(offset, write)
        if other is not write:
            return f"{self}: offset {offset} holds both write {other.number} and {write.number}"
        return ""


class Ledger:
    """The records of one run.

    Attributes:
        has_topics: set once the topics exist.
        is_deleting: whether somebody has asked to delete the doomed topic.
        rounds_s: when each steady writer last completed a round of all partitions.
    """

    def __init__(self, topics: tuple[Topic, ...]) -> None:
        self.partitions = [
            Partition(topic=topic, index=index)
            for topic in topics
            for index in range(topic.partitions)
        ]
        self.transactions: dict[int, Transaction] = {}
        self.has_topics = asyncio.Event()
        # The highest leader epoch that any client has seen.
        self.epochs = Counter[Partition]()
        self.is_deleting = False
        self.rounds_s: dict[str, float] = {}

    @property
    def alive(self) -> list[Partition]:
        """The partitions that nobody has asked to delete."""
        return [one for one in self.partitions if not self.may_be_deleted(one)]

    def may_be_deleted(self, partition: Partition) -> bool:
        """Return whether it is no fault if the partition does not exist."""
        return self.is_deleting and partition.topic.is_doomed

    def last_offset(self, transactional_id: str) -> int:
        """Return the newest offset that an id is known to have committed, or -1."""
        mine = (one for one in self.transactions.values() if one.has_offset and one.is_committed)
        return max((t.number for t in mine if t.transactional_id == transactional_id), default=-1)
