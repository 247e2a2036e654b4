"""The stored batches that a queue has read, and the parts of them that it hands to workers."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from hashlib import blake2b
from operator import attrgetter

from msgspec import Struct

from woodpecker.streaming.codec.slices import KAFKA, Entry
from woodpecker.streaming.core.batch_meta import Records
from woodpecker.streaming.core.queues.spans import Ranges, merged
from woodpecker.streaming.core.read.assembly import Delivery
from woodpecker.streaming.core.values import Where
from woodpecker.streaming.frames import Messages
from woodpecker.streaming.node.read.log_batch import ENTRY_OVERHEAD_BYTES, LogBatch
from woodpecker.streaming.node.read.outgoing_batches import (
    OutgoingBatch,
    cost_of,
    passes,
    whole_of,
    whole_of_entry,
)

_CONTENT, _SIZE = attrgetter("content"), attrgetter("size_bytes")


class Chunk:
    """The messages of one batch, transaction or archive entry. They are unpacked on first use.

    Attributes:
        offset, end: the range of its offsets.
        seq: the seq from which the log must be read to find it again.
        record_batch: Kafka's batch as it is stored, or None for native messages.
        present: the offsets that hold a message for the queue. Unpacking may reveal fewer.
        is_whole: whether those are all of its offsets, as far as is known.
    """

    __slots__ = (
        "_offsets", "_source", "_whole", "end", "is_whole", "offset", "present", "record_batch",
        "seq", "size_bytes", "term",
    )  # fmt: skip

    def __init__(self, source: Delivery[LogBatch] | Entry, seq: int) -> None:
        self.offset, self.term, self.seq = source.offset, source.term, seq
        self.record_batch: bytes | memoryview | None = None
        if isinstance(source, Entry):
            self.end, has_gaps = source.end_offset, source.messages < source.span
            self.size_bytes = source.size_bytes + ENTRY_OVERHEAD_BYTES * len(source.payloads)
            if source.kind == KAFKA:
                self.record_batch = source.payloads[0]
        else:
            self.end, has_gaps = source.offset + source.count, False
            self.size_bytes = sum(map(_SIZE, filter(None, map(_CONTENT, source.pieces))))
            first = source.pieces[0]
            if isinstance(first.meta.column.body, Records) and first.content is not None:
                self.record_batch = first.content.messages.payloads[0]
                has_gaps = first.content.has_gaps
        self.present: Ranges = ((self.offset, self.end),)
        self.is_whole = True
        self._source = source
        self._whole: OutgoingBatch | None = None
        self._offsets: Sequence[int] = ()
        if has_gaps:
            self.unpack()

    def unpack(self) -> OutgoingBatch:
        """Return all its messages in columns."""
        if self._whole is None:
            source = self._source
            whole = whole_of_entry(source) if isinstance(source, Entry) else whole_of(source)
            self._whole, count = whole, len(whole.seqs)
            self.size_bytes = max(self.size_bytes, whole.cost_bytes)
            if count >= self.end - self.offset:
                self._offsets = range(self.offset, self.end)
            else:
                # Compaction has left gaps, or an unreadable batch is delivered as one message.
                self._offsets = [whole.offset_at(number) for number in range(count)]
                self._keep(self._offsets)
        return self._whole

    def bytes_of(self, count: int) -> int:
        """Return the share of so many messages in its stored size, which is what quotas count."""
        source = self._source
        if isinstance(source, Entry):
            size_bytes = source.size_bytes
        else:
            size_bytes = sum([piece.meta.size_bytes for piece in source.pieces])
        return -(-size_bytes * count // (self.end - self.offset))

    def hide_below(self, offset: int) -> None:
        """Leave out the messages below ``offset``, which were trimmed."""
        if offset > self.offset:
            self.present = tuple((max(a, offset), b) for a, b in self.present if b > offset)
            self.is_whole = False

    def select(self, where: Where) -> None:
        """Leave out the messages that do not pass a filter."""
        messages = self.unpack().messages
        self._keep([at for n, at in enumerate(self._offsets) if passes(where, messages, n)])

    def _keep(self, offsets: Sequence[int]) -> None:
        lowest = self.present[0][0] if self.present else self.end
        self.present = merged([(at, at + 1) for at in offsets if at >= lowest])
        self.is_whole = self.present == ((self.offset, self.end),)

    def keys(self, first: int, end: int) -> list[int | None]:
        """Return a digest of the key at each offset of a range, or None where there is no key."""
        keys = self.unpack().messages.keys
        digests: list[int | None] = [None] * (end - first)
        low, high = bisect_left(self._offsets, first), bisect_left(self._offsets, end)
        for offset, key in zip(self._offsets[low:high], keys[low:high], strict=False):
            if key:
                digests[offset - first] = int.from_bytes(blake2b(key, digest_size=8).digest())
        return digests

    def part(self, first: int, end: int) -> OutgoingBatch:
        """Return the messages of a range that lies within ``present``."""
        whole = self._whole or self.unpack()
        if end - first == len(whole.seqs):
            return whole
        low, high = bisect_left(self._offsets, first), bisect_left(self._offsets, end)
        all_ = whole.messages
        messages = Messages(
            payloads=all_.payloads[low:high],
            keys=all_.keys[low:high],
            properties=all_.properties[low:high],
            types=all_.types[low:high],
        )
        return OutgoingBatch(
            seqs=whole.seqs[low:high],
            indexes=whole.indexes[low:high],
            ticks=whole.ticks[low:high],
            messages=messages,
            cost_bytes=cost_of(messages),
            low=whole.low,
            term=whole.term,
            offset=first,
        )


class Handout(Struct, frozen=True):
    """Messages at consecutive offsets of one chunk, which all have the same delivery count.

    Attributes:
        deliveries: 1 for their first delivery.
        cost_bytes: what they take of the worker's credit. It goes by the chunk's average size.
        is_suspect: whether it is one message that may have caused its workers' failures [C87].
    """

    chunk: Chunk
    first: int
    end: int
    deliveries: int
    generation: int
    cost_bytes: int
    is_suspect: bool = False

    def outgoing(self) -> OutgoingBatch:
        """Return exactly these messages in columns."""
        return self.chunk.part(self.first, self.end)
