"""A batch as consumers see it, whether it comes from the tail buffer or from the log."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from msgspec import Struct, structs

from woodpecker import Batch
from woodpecker.client.batch import columns_of
from woodpecker.codec.kafka_records import record_count
from woodpecker.lazy_dataclasses import dataclass
from woodpecker.streaming.codec.column import RECORDS_MARK, decode_column, split_headers
from woodpecker.streaming.core.batch_meta import BatchMeta, Broadcast, Data, Records
from woodpecker.streaming.core.values import Properties
from woodpecker.streaming.frames import Messages

ENTRY_OVERHEAD_BYTES = 64  # the approximate cost of an entry beyond its own bytes
PAIR_OVERHEAD_BYTES = 16  # the same for a property


class LogBatch(Struct, eq=False, gc=False):
    """The metadata and messages of one batch.

    The messages of a batch that was read from the log are decoded on first use, once for all
    readers. The garbage collector does not track batches, because the tail buffer holds so many
    that visiting them would pause the server.

    Attributes:
        meta: the batch metadata.
        size_bytes: the memory that it occupies, which is also the consumer credit that it uses.
    """

    meta: BatchMeta
    size_bytes: int
    _messages: Messages | None
    _batch: Batch | None = None

    def at_offset(self, offset: int) -> LogBatch:
        """Return a copy with ``offset`` set, for a batch written before offsets were counted."""
        column = structs.replace(self.meta.column, offset=offset)
        return LogBatch(structs.replace(self.meta, column=column), self.size_bytes, self.messages)

    @property
    def has_gaps(self) -> bool:
        """Whether it is a Kafka batch with fewer records than offsets, as compaction leaves it."""
        body = self.meta.column.body
        return (
            isinstance(body, Records) and 0 < record_count(self.messages.payloads[0]) < body.count
        )

    @property
    def messages(self) -> Messages:
        """The messages, one per log entry. Raises: Corrupt."""
        if self._messages is None:
            assert self._batch is not None
            self._messages = _messages_of(self._batch, self.meta)
            self._batch = None
        return self._messages


class PackedBatch(Struct, frozen=True, gc=False):
    """A Kafka batch whose column is not decoded yet."""

    seq: int
    tick: int
    column: bytes
    payload: bytes

    def unpack(self) -> LogBatch:
        """Return it as consumers see it. Raises: Corrupt."""
        column = decode_column(self.column, where=f"seq {self.seq}")
        return kafka_batch(BatchMeta(self.seq, 1, self.tick, column), self.payload)


@dataclass(frozen=True, slots=True, kw_only=True)
class Ephemeral:
    """Messages that are never written and reach only the consumers connected at the time."""

    vcid: int
    tick: int
    seq: int  # the seq of the entry that follows them in the log
    messages: Messages
    size_bytes: int


def pieces_of(batch: Batch, name: str) -> Iterator[LogBatch]:
    """Yield the log batches that overlap ``batch``. The first may have begun before it.

    Raises: Corrupt; InvalidRequest if a newer version wrote a batch that must not be skipped.
    """
    ticks, first_seq = batch.timestamps_us, batch.first_seq
    for seq, count, data in columns_of(batch):
        at = seq - first_seq
        yield _piece(batch, name, seq, count, data, ticks[0] + at if at < 0 else ticks[at])


def packed_pieces_of(batch: Batch, name: str) -> Iterator[LogBatch | PackedBatch]:
    """Do the same as ``pieces_of``, but leave plain Kafka batches packed."""
    ticks, first_seq = batch.timestamps_us, batch.first_seq
    for seq, count, data in columns_of(batch):
        at = seq - first_seq
        if count == 1 and data.startswith(RECORDS_MARK):
            yield PackedBatch(seq, ticks[at], data, batch.payloads[at])
        else:
            yield _piece(batch, name, seq, count, data, ticks[0] + at if at < 0 else ticks[at])


def _piece(batch: Batch, name: str, seq: int, count: int, data: bytes, tick: int) -> LogBatch:
    meta = BatchMeta(seq, count, tick, decode_column(data, where=f"log {name!r} seq {seq}"))
    return LogBatch(meta, size_of_meta(meta), None, batch)


def kafka_batch(meta: BatchMeta, payload: bytes) -> LogBatch:
    """Return a Kafka record batch as consumers see it."""
    # Unlike a list, a tuple of bytes is soon ignored by the garbage collector.
    return LogBatch(meta, len(payload) + ENTRY_OVERHEAD_BYTES, Messages(payloads=(payload,)))


def size_of_meta(meta: BatchMeta) -> int:
    """Estimate the size of a batch from its metadata, without touching its payloads."""
    body = meta.column.body
    return meta.count * ENTRY_OVERHEAD_BYTES + (
        body.size_bytes if isinstance(body, (Records, Data)) else 0
    )


def size_of(messages: Messages) -> int:
    """Return the bytes of payloads, keys and properties, including the overhead of properties."""
    size = sum(map(len, messages.payloads))
    if messages.keys:
        size += sum(map(len, messages.keys))
    return size + sum(map(size_of_pairs, messages.properties)) if messages.properties else size


def size_of_pairs(pairs: Properties) -> int:
    """Return the size of one message's properties, including their overhead."""
    return sum(len(name) + len(value) + PAIR_OVERHEAD_BYTES for name, value in pairs)


def _messages_of(batch: Batch, meta: BatchMeta) -> Messages:
    at = meta.seq - batch.first_seq
    payloads = batch.payloads[at : at + meta.count]
    if isinstance(meta.column.body, Records):
        return Messages(payloads=payloads)
    type_ = type_of(meta)
    types: Sequence[str] = [type_] * meta.count if type_ else ()
    if not batch.has_headers:
        return Messages(payloads=payloads, types=types)
    split = [split_headers(pairs) for pairs in batch.headers[at : at + meta.count]]
    keys = [key for _, key, _ in split]
    properties: list[Properties] = [pairs for pairs, _, _ in split]
    if any(own is not None for _, _, own in split):
        types = [type_ if own is None else own for _, _, own in split]
    return Messages(
        payloads=payloads,
        keys=keys if any(keys) else (),
        properties=properties if any(properties) else (),
        types=types,
    )


def type_of(meta: BatchMeta) -> str:
    """Return the type of those messages in the batch that have no type of their own."""
    body = meta.column.body
    return body.type if isinstance(body, Data | Broadcast) else ""
