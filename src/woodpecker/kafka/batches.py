"""The record batches that request handlers give to a partition, and those that they fetch from it."""

import asyncio
from collections.abc import Callable, Generator, Sequence
from dataclasses import field
from typing import Any

from msgspec import Struct

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.core.refusals import Refusal
from woodpecker.streaming.core.txn.participant import Verified
from woodpecker.streaming.core.write.kafka_admission import AHEAD_MS, BATCH_MAX_BYTES


@dataclass(slots=True, eq=False)
class Connection:
    """Keeps the batches of one connection's producers in order. Create one for each connection.

    Attributes:
        refused: Maps (vcid, producer id) to the (epoch, sequence) of the oldest batch that got a
            retriable error. Later batches are refused too, until it is retried or a new epoch begins.
        sent_away_ms: When a client that had missed added partitions was last told to look again.
        watchers: Are called when outcomes have become known. They must not raise or produce a batch.
    """

    refused: dict[tuple[int, int], tuple[int, int]] = field(default_factory=dict)
    sent_away_ms: float = float("-inf")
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
        is_checked: Whether ``LedPartition.check_order`` has just let it pass.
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


class BatchOutcome(Struct, eq=False):
    """What becomes of a produced batch. Awaiting it gives the base offset or raises KafkaRefusal.

    Whoever sets ``is_done`` notifies the batch's connection. The other fields mean nothing until then.
    Unlike a future, it has no callbacks of its own, so a turn costs one for each connection.

    Attributes:
        error: Why the batch was refused. Anything but a KafkaRefusal is a bug.
        append_time_ms: The time that the broker gave its records, or -1.
    """

    connection: Connection
    is_done: bool = False
    offset: int = -1
    error: Exception | None = None
    append_time_ms: int = -1

    def __await__(self) -> Generator[Any, None, int]:
        changed = asyncio.Event()
        self.connection.watchers.append(changed.set)
        try:
            while not self.is_done:
                changed.clear()
                yield from changed.wait().__await__()
        finally:
            self.connection.watchers.remove(changed.set)
        if self.error is not None:
            raise self.error
        return self.offset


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
