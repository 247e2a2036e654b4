"""A batch as consumers see it, whether it comes from the tail buffer or from the log."""

from collections.abc import Generator, Iterator, Sequence
from itertools import chain

from msgspec import Struct, structs

from woodpecker import Batch
from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.log.read.batch import block_of, columns_of
from woodpecker.streaming.codec.column import RECORDS_MARK, decode_column, split_headers
from woodpecker.streaming.codec.kafka_records import record_count
from woodpecker.streaming.core.batch_meta import BatchMeta, Body, Broadcast, Data, Records
from woodpecker.streaming.core.read.filters import Common
from woodpecker.streaming.core.steps import at_once
from woodpecker.streaming.core.values import Properties
from woodpecker.streaming.frames import Messages
from woodpecker.streaming.message_columns import (
    PAIR_OVERHEAD_BYTES,
    PackedProperties,
    joined_columns,
    packed,
    steps_of,
)

ENTRY_OVERHEAD_BYTES = 64  # the approximate cost of an entry beyond its own bytes
OBJECT_BYTES = 56  # the further memory of a key, or of one message's packed properties
# A record such as a commit has all its content in its stream column. Each byte beyond the head
# takes about this many once it is decoded, because most values become objects of their own.
COLUMN_HEAD_BYTES, DECODED_FACTOR = 32, 16


class LogBatch(Struct, eq=False, gc=False):
    """The metadata and messages of one batch.

    The messages of a batch that was read from the log are decoded on first use, once for all
    readers. The garbage collector does not track batches, because the tail buffer holds so many
    that visiting them would pause the server.

    Attributes:
        meta: the batch metadata.
        size_bytes: the consumer credit that it uses.
        extra_bytes: what it occupies in a cache beyond that.
    """

    meta: BatchMeta
    size_bytes: int
    _messages: Messages | None
    _batch: Batch | None = None
    _steps: Generator[int, None, Messages] | None = None
    extra_bytes: int = 0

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
            if not self.is_ready:
                return at_once(self.decode())
            self._messages, self._batch = _without_headers(self._batch, self.meta), None
        return self._messages

    @property
    def is_ready(self) -> bool:
        """Whether ``messages`` is quick. Otherwise a server runs ``decode`` first."""
        batch = self._batch
        return batch is None or isinstance(self.meta.column.body, Records) or not batch.has_headers

    def decode(self) -> Generator[int, None, Messages]:
        """Return ``messages``, and yield the work of each step. Its readers share the steps."""
        while self._batch is not None and not self.is_ready:
            # After an error, the next reader begins again and so meets it too.
            steps, self._steps = self._steps or _decoding(self._batch, self.meta), None
            try:
                work = next(steps)
            except StopIteration as end:
                self._messages, self._batch = end.value, None
            else:
                self._steps = steps
                yield work
        return self.messages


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
    common: Common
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
    extra_bytes = memory_of_record(meta.column.body, data)
    return LogBatch(meta, size_of_meta(meta), None, batch, extra_bytes=extra_bytes)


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
    if not (column := messages.properties):
        return size
    if type(column) is PackedProperties:
        return size + sum(column.sizes())
    size += sum(map(len, chain.from_iterable(chain.from_iterable(column))))
    return size + PAIR_OVERHEAD_BYTES * sum(map(len, column))


def sizes_of_pairs(column: Sequence[Properties]) -> Iterator[int]:
    """Return the size of each message's properties, including their overhead."""
    if type(column) is PackedProperties:
        return column.sizes()
    return (sum(map(len, chain(*pairs))) + PAIR_OVERHEAD_BYTES * len(pairs) for pairs in column)


def memory_of_record(body: Body, column: bytes) -> int:
    """Estimate how much more memory a body takes than that of a batch of messages."""
    if isinstance(body, (Records, Data)):
        return 0
    return DECODED_FACTOR * max(0, len(column) - COLUMN_HEAD_BYTES)


def memory_of_headers(batch: Batch) -> int:
    """Return the memory for the headers of a block, both as they are stored and decoded."""
    stored_bytes = block_of(batch).header_bytes
    return stored_bytes and 2 * (stored_bytes + OBJECT_BYTES * len(batch))


def _without_headers(batch: Batch, meta: BatchMeta) -> Messages:
    at = meta.seq - batch.first_seq
    payloads = batch.payloads[at : at + meta.count]
    if isinstance(meta.column.body, Records) or not (type_ := type_of(meta)):
        return Messages(payloads=payloads)
    return Messages(payloads=payloads, types=[type_] * meta.count)


def _decoding(batch: Batch, meta: BatchMeta) -> Generator[int, None, Messages]:
    bare, block, type_ = _without_headers(batch, meta), block_of(batch), type_of(meta)
    headers, at, count = block.stored_headers, meta.seq - block.header.base_seq, len(bare)
    parts = []
    for begin, end, work in steps_of(count, headers.counts[at : at + count]):
        split = map(split_headers, headers.between(at + begin, at + end))
        properties, keys, own_types = zip(*split, strict=True)
        types = [type_ if own is None else own for own in own_types]
        part = Messages(
            payloads=bare.payloads[begin:end],
            keys=[*keys] if any(keys) else (),
            properties=packed(properties) if any(properties) else (),
            types=types if any(types) else (),
        )
        parts.append(part)
        yield work
    return joined_columns(parts)


def type_of(meta: BatchMeta) -> str:
    """Return the type of those messages in the batch that have no type of their own."""
    body = meta.column.body
    return body.type if isinstance(body, Data | Broadcast) else ""
