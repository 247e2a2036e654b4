"""The stored batches that a queue has read, and the parts of them that it hands to workers."""

import re
from bisect import bisect_left, bisect_right
from collections.abc import Generator, Sequence
from hashlib import blake2b
from operator import attrgetter

from msgspec import Struct, msgpack, structs

from woodpecker.streaming.codec.kafka_records import (
    HELD_RECORDS,
    STEP_RECORDS,
    has_doubtful_count,
    read_head,
)
from woodpecker.streaming.codec.slices import KAFKA, PLAIN, Entry
from woodpecker.streaming.core.batch_meta import Records
from woodpecker.streaming.core.queues.dead_letters import original
from woodpecker.streaming.core.queues.delays import DELIVER_AFTER, any_delayed, due_ms_of
from woodpecker.streaming.core.queues.records import Content, Copy
from woodpecker.streaming.core.queues.rules import NO_SEQ, Suspicion
from woodpecker.streaming.core.queues.spans import Ranges, merged
from woodpecker.streaming.core.read.assembly import Delivery
from woodpecker.streaming.core.read.filters import passing
from woodpecker.streaming.core.values import ANYTHING, Where
from woodpecker.streaming.message_columns import (
    STEP_VALUES,
    cut,
    pair_counts,
    steps_of,
    values_of,
)
from woodpecker.streaming.node.read.log_batch import ENTRY_OVERHEAD_BYTES, LogBatch
from woodpecker.streaming.node.read.outgoing_batches import (
    OutgoingBatch,
    cost_of,
    unpack_part,
    whole_of,
    whole_of_entry,
)
from woodpecker.streaming.unpacking import Unpacker

# The messages that wait in an ordered queue lie scattered, so one part would not be enough.
KEPT_PARTS = HELD_RECORDS // STEP_RECORDS

_CONTENT, _SIZE = attrgetter("content"), attrgetter("size_bytes")
_find_delay = re.compile(re.escape(DELIVER_AFTER)).search


class Part:
    """The unpacked messages in a range of a chunk's offsets.

    Attributes:
        present: the offsets that hold a message for the queue.
        is_whole: whether those are all of its offsets.
        each_bytes: the average size of a message.
    """

    __slots__ = (
        "_offsets", "_whole", "each_bytes", "end", "is_whole", "offset", "present", "size_bytes",
    )  # fmt: skip

    def __init__(self, whole: OutgoingBatch, offset: int, end: int, size_bytes: int) -> None:
        self.offset, self.end, self.size_bytes = offset, end, size_bytes
        self._whole, count = whole, len(whole.seqs)
        self.each_bytes = -(-size_bytes // count)
        self.present: Ranges = ((offset, end),)
        self.is_whole = True
        self._offsets: Sequence[int] = range(offset, end)
        if count < end - offset:
            # Compaction has left gaps, or an unreadable batch is delivered as one message.
            self._offsets = [whole.offset_at(number) for number in range(count)]
            self.narrow(offset, ANYTHING)

    def narrow(self, lowest: int, where: Where) -> None:
        """Leave out the messages below an offset, and those that do not pass a filter."""
        offsets = self._offsets
        kept = range(bisect_left(offsets, lowest), len(offsets))
        chosen = map(offsets.__getitem__, passing(where, self._whole.messages, kept))
        self.present = merged((at, at + 1) for at in chosen)
        self.is_whole = self.present == ((self.offset, self.end),)

    def keys(self, first: int, end: int) -> list[int | None]:
        """Return a digest of the key at each offset of a range, or None where there is no key."""
        keys = self._whole.messages.keys
        digests: list[int | None] = [None] * (end - first)
        low, high = bisect_left(self._offsets, first), bisect_left(self._offsets, end)
        for offset, key in zip(self._offsets[low:high], keys[low:high], strict=False):
            if key:
                digests[offset - first] = int.from_bytes(blake2b(key, digest_size=8).digest())
        return digests

    def due_times(self, first: int, end: int) -> Sequence[int]:
        """Return the time or 0 for each offset of a range, or nothing if none has a delay."""
        whole = self._whole
        if not whole.messages.properties:
            return ()
        low, high = bisect_left(self._offsets, first), bisect_left(self._offsets, end)
        properties = whole.messages.properties[low:high]
        if not any_delayed(properties):
            return ()
        times = [0] * (end - first)
        ticks = whole.ticks[low:high]
        for offset, pairs, tick in zip(self._offsets[low:high], properties, ticks, strict=True):
            times[offset - first] = due_ms_of(pairs, tick)
        return times

    def cut(self, first: int, end: int) -> OutgoingBatch:
        """Return the messages of a range that lies within ``present``."""
        whole = self._whole
        if end - first == len(whole.seqs):
            return whole
        return _between(whole, bisect_left(self._offsets, first), bisect_left(self._offsets, end))


def _between(whole: OutgoingBatch, low: int, high: int) -> OutgoingBatch:
    messages = cut(whole.messages, low, high)
    return OutgoingBatch(
        seqs=whole.seqs[low:high],
        indexes=whole.indexes[low:high],
        ticks=whole.ticks[low:high],
        messages=messages,
        cost_bytes=cost_of(messages),
        low=whole.low,
        term=whole.term,
        offset=whole.offset_at(low),
    )


class _Divided:
    """Native messages that are too many for one part.

    Attributes:
        first_indexes: how far each part begins from ``offset``.
    """

    def __init__(self, whole: OutgoingBatch, offset: int) -> None:
        self._whole = whole
        self._steps = list(steps_of(len(whole.seqs), pair_counts(whole.messages)))
        self.first_indexes = [whole.offset_at(begin) - offset for begin, _, _ in self._steps]

    def part(self, number: int) -> tuple[int, OutgoingBatch]:
        """Return the work and the messages of one part."""
        begin, end, work = self._steps[number]
        return work, _between(self._whole, begin, end)


class Chunk:
    """The messages of one batch, transaction or archive entry.

    Native messages form one part, unless they are too many for one step. A Kafka batch is unpacked
    part by part, and only where it must be.

    Attributes:
        offset, end: the range of its offsets.
        seq: the seq from which the log must be read to find it again.
        record_batch: Kafka's batch as it is stored, or None for native messages.
        native: the only part of native messages, or None.
        present: the offsets that may hold a message for the queue. The parts tell exactly.
        is_whole: whether all of its offsets can be taken to hold one, without a look at the parts.
    """

    __slots__ = (
        "_divided", "_has_gaps", "_lowest", "_parts", "_source", "_unpacker", "_where", "end", "is_whole",
        "native", "offset", "present", "record_batch", "seq", "size_bytes", "term",
    )  # fmt: skip

    def __init__(self, source: Delivery[LogBatch] | Entry, seq: int) -> None:
        self.offset, self.term, self.seq = source.offset, source.term, seq
        self._source, self._lowest, self._where = source, source.offset, ANYTHING
        self.record_batch: bytes | memoryview | None = None
        self.native: Part | None = None
        if isinstance(source, Entry):
            self.end = source.end_offset
            self.size_bytes = source.size_bytes + ENTRY_OVERHEAD_BYTES * len(source.payloads)
            if source.kind == KAFKA:
                self.record_batch = source.payloads[0]
        else:
            self.end = source.offset + source.count
            self.size_bytes = sum(map(_SIZE, filter(None, map(_CONTENT, source.pieces))))
            first = source.pieces[0]
            if isinstance(first.meta.column.body, Records) and first.content is not None:
                self.record_batch = first.content.messages.payloads[0]
        if self.record_batch is None:
            whole = whole_of_entry(source) if isinstance(source, Entry) else whole_of(source)
            self.size_bytes = max(self.size_bytes, whole.cost_bytes)
            if self.size_bytes < STEP_VALUES or values_of(whole.messages) <= STEP_VALUES:
                self.native = Part(whole, self.offset, self.end, self.size_bytes)
                self.present, self.is_whole = self.native.present, self.native.is_whole
                return
            self._divided = _Divided(whole, self.offset)
            self.is_whole = len(whole.seqs) == self.end - self.offset
        else:
            head = read_head(self.record_batch)
            self._has_gaps = head.count < self.end - self.offset
            self.is_whole = not (self._has_gaps or has_doubtful_count(head))
        self.present = ((self.offset, self.end),)
        self._unpacker: Unpacker | None = None
        self._parts: dict[int, Part] = {}  # by number, and the first is dropped first

    def narrow(self, lowest: int, where: Where) -> None:
        """Leave out the messages below ``lowest``, which were trimmed, and those a filter excludes."""
        if lowest <= self.offset and where == ANYTHING:
            return
        self._lowest, self._where = max(lowest, self.offset), where
        if self.native is None:
            self.present, self.is_whole = merged([(self._lowest, self.end)]), False
        else:
            self.native.narrow(lowest, where)
            self.present, self.is_whole = self.native.present, self.native.is_whole

    def unpack(self, offset: int) -> Generator[int, None, Part]:
        """Return the part with an offset, and yield the work of each step. No step is ever lost."""
        if self.native is not None:
            return self.native
        is_narrowed = self._lowest > self.offset or self._where != ANYTHING
        unpacker = None
        if self.record_batch is not None:
            unpacker = self._unpacker = self._unpacker or Unpacker(self.record_batch)
            # Unlike ``yield from``, this leaves the opening intact if the caller gives up for now.
            for work in unpacker.opening:
                yield work
            self.is_whole = unpacker.is_readable and not (self._has_gaps or is_narrowed)
        firsts = (unpacker or self._divided).first_indexes
        number = max(0, bisect_right(firsts, offset - self.offset) - 1)
        if (part := self._parts.pop(number, None)) is not None:
            self._parts[number] = part
            return part
        work, whole = (
            unpack_part(self._source, unpacker, number) if unpacker else self._divided.part(number)
        )
        first = self.offset + firsts[number] if number else self.offset
        end = self.offset + firsts[number + 1] if number + 1 < len(firsts) else self.end
        part = self._parts[number] = Part(whole, first, end, whole.cost_bytes)
        if is_narrowed:
            part.narrow(self._lowest, self._where)
        if len(self._parts) > KEPT_PARTS:
            del self._parts[next(iter(self._parts))]
        yield work
        return part

    @property
    def may_have_delays(self) -> bool:
        """Whether its parts must be searched. Compression hides the headers of Kafka's records."""
        batch = self.record_batch
        return batch is None or bool(read_head(batch).attributes & 7 or _find_delay(batch))

    @property
    def unpacked_bytes(self) -> int:
        """The memory that unpacking a Kafka batch has added."""
        plain_bytes = 0 if self._unpacker is None else self._unpacker.size_bytes
        return plain_bytes + sum([part.size_bytes for part in self._parts.values()])

    def forget_unpacked(self) -> None:
        """Keep only the Kafka batch as it is stored."""
        self._unpacker, self._parts = None, {}

    def bytes_of(self, count: int) -> int:
        """Return the share of so many messages in its stored size, which is what quotas count."""
        source = self._source
        if isinstance(source, Entry):
            size_bytes = source.size_bytes
        else:
            size_bytes = sum([piece.meta.size_bytes for piece in source.pieces])
        return -(-size_bytes * count // (self.end - self.offset))


def chunk_of_copy(offset: int, copy: Copy, term: int) -> Chunk:
    """Return the chunk of a redriven message that only its queue still has [C1603]."""
    content, size_bytes = msgpack.decode(copy.content, type=Content), len(copy.content)
    entry = Entry(
        kind=PLAIN, offset=offset, span=1, messages=1, seq=copy.seq, tick=copy.tick, low=copy.seq,
        term=term, newest_ms=copy.tick // 1000, size_bytes=size_bytes, payloads=[content.payload],
        keys=[content.key], properties=[original(content.properties)], types=[content.type],
    )  # fmt: skip
    chunk = Chunk(entry, NO_SEQ)
    whole = structs.replace(whole_of_entry(entry), indexes=[copy.index] if copy.index else ())
    chunk.native = Part(whole, offset, offset + 1, chunk.size_bytes)
    return chunk


class Handout(Struct, frozen=True):
    """Messages at consecutive offsets of one chunk, which all have the same delivery count.

    Attributes:
        part: holds the messages. It may be None for a worker that is sent the whole record batch.
        deliveries: 1 for their first delivery.
        cost_bytes: what they take of the worker's credit. It goes by the chunk's average size.
    """

    chunk: Chunk
    part: Part | None
    first: int
    end: int
    deliveries: int
    generation: int
    cost_bytes: int
    suspicion: Suspicion | None = None

    def outgoing(self) -> OutgoingBatch:
        """Return exactly these messages in columns."""
        assert self.part is not None
        return self.part.cut(self.first, self.end)
