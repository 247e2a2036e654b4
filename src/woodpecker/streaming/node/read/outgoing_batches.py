"""Turns deliveries into Data frames, applying the consumer's filter, end bound and credit.

A plain batch without a filter is passed on unchanged. Single messages are inspected only when some
of them must be selected. Large native batches are decoded and filtered in steps, but sent
only after the last step. Kafka batches that the server unpacks are sent in parts.

[C800] Every part but the last has ``more`` set. A client that does not join
parts gets a native batch in one frame, unless it cannot fit into one.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Generator, Iterator, Sequence
from itertools import accumulate, chain, repeat, takewhile
from operator import add

from msgspec import Struct, structs

from woodpecker.streaming.codec.slices import KAFKA, PLAIN, Entry
from woodpecker.streaming.core.batch_meta import Records
from woodpecker.streaming.core.read.assembly import Delivery, join
from woodpecker.streaming.core.read.filters import passing
from woodpecker.streaming.core.values import (
    ANYTHING,
    TYPE_MAX_CHARS,
    EndForm,
    Position,
    Stop,
    Where,
)
from woodpecker.streaming.frames import Data, Messages
from woodpecker.streaming.message_columns import (
    WORK_VALUES,
    StoredPayloads,
    cut,
    cut_stored,
    joined_columns,
    parts_of,
    pick,
    values_of,
    with_packed,
)
from woodpecker.streaming.node.read.log_batch import (
    ENTRY_OVERHEAD_BYTES,
    LogBatch,
    size_of,
    sizes_of_pairs,
)
from woodpecker.streaming.node.read.outlines import Outlines
from woodpecker.streaming.unpacking import Unpacker

# Native messages up to this cost are handed over at once, without and with a filter.
SMALL_BYTES, SMALL_FILTERED_BYTES = 64 << 10, 4 << 10
FEW_PROPERTIES = 16  # in a filter
WORK_BYTES = 4 << 10  # sending this much is one unit of work
# Python clients accept frames of 80 MiB. The overheads in a message's cost exceed those of its encoding.
FRAME_MAX_BYTES = 79 << 20
_TYPE_MAX_BYTES = 4 * TYPE_MAX_CHARS


class OutgoingBatch(Struct, frozen=True, kw_only=True):
    """Messages on their way to one consumer, stored in columns.

    Attributes:
        packed: the number of messages if they are packed in one Kafka record batch, otherwise 0.
        offset: Kafka's offset of the first message, or -1 if it has none.
        more: further messages of the same batch may follow.
        unpacked: the messages are records of a Kafka batch.
    """

    seqs: Sequence[int]
    indexes: Sequence[int]  # empty if all indexes are 0
    ticks: Sequence[int]
    messages: Messages
    cost_bytes: int
    low: int
    term: int
    ephemeral: bool = False
    packed: int = 0
    offset: int = -1
    more: bool = False
    unpacked: bool = False

    @property
    def count(self) -> int:
        """The number of messages, including those inside a packed batch."""
        return self.packed or len(self.seqs)

    def frame(self, consumer: int, *, joins: bool = False) -> Data:
        """Build the Data frame for a consumer, which may be one that ``joins`` parts."""
        return Data(
            consumer=consumer,
            seqs=self.seqs,
            ticks=self.ticks,
            messages=self.messages,
            indexes=self.indexes,
            low=self.low,
            term=self.term,
            ephemeral=self.ephemeral,
            cost_bytes=self.cost_bytes,
            packed=bool(self.packed),
            offset=self.offset,
            more=self.more and joins,
            unpacked=self.unpacked,
        )

    def offset_at(self, number: int) -> int:
        """Return Kafka's offset of the message at this place in the columns, or -1."""
        if self.offset < 0:
            return -1
        column = self.indexes or self.seqs
        return self.offset + column[number] - column[0]

    def split(self, credit_bytes: int) -> tuple[OutgoingBatch | None, OutgoingBatch | None]:
        """Split into the messages that fit in ``credit_bytes`` and the rest."""
        if self.cost_bytes <= credit_bytes:
            return self, None
        costs = [0, *takewhile(credit_bytes.__ge__, accumulate(_costs(self.messages)))]
        return self.divide(len(costs) - 1, costs[-1])

    def first(self) -> tuple[OutgoingBatch, OutgoingBatch | None]:
        """Split into the first message, whatever its size, and the rest."""
        head, rest = self.divide(1, next(_costs(self.messages)))
        assert head is not None
        return head, rest

    def first_frame(self) -> tuple[OutgoingBatch, OutgoingBatch | None]:
        """Split into as much as fits into one frame, which is nearly always all, and the rest."""
        types = self.messages.types
        if self.cost_bytes + _TYPE_MAX_BYTES * len(types) <= FRAME_MAX_BYTES:
            return self, None
        # Types use no credit, but they do use room in a frame.
        costs = list(_costs(self.messages))
        sizes = map(add, costs, map(len, map(str.encode, types)), strict=False) if types else costs
        count = max(1, bisect_right(list(accumulate(sizes)), FRAME_MAX_BYTES))
        head, rest = self.divide(count, sum(costs[:count]))
        assert head is not None
        return head, rest

    def divide(
        self, count: int, cost_bytes: int
    ) -> tuple[OutgoingBatch | None, OutgoingBatch | None]:
        """Split into the first ``count`` messages, which cost ``cost_bytes``, and the rest."""
        if count == 0:
            return None, self
        if count == len(self.seqs):
            return self, None
        # The costs of single messages may add up to a little more than that of their batch.
        rest_bytes = max(self.cost_bytes - cost_bytes, ENTRY_OVERHEAD_BYTES)
        parts = [
            structs.replace(
                self,
                seqs=self.seqs[a:b],
                indexes=self.indexes[a:b],
                ticks=self.ticks[a:b],
                messages=cut_stored(self.messages, a, b),
                cost_bytes=cost,
                offset=self.offset_at(a),
                more=more,
            )
            for a, b, cost, more in (
                (0, count, cost_bytes, True),
                (count, len(self.seqs), rest_bytes, self.more),
            )
        ]
        return parts[0], parts[1]


# Ends a batch whose last part said that more may follow.
NO_MORE = OutgoingBatch(
    seqs=(), indexes=(), ticks=(), messages=Messages(payloads=()),
    cost_bytes=ENTRY_OVERHEAD_BYTES, low=-1, term=0,
)  # fmt: skip

# The work of each step, and the messages that it has produced.
Unpacking = Iterator[tuple[int, OutgoingBatch | None]]


def outgoing_of(
    delivery: Delivery[LogBatch],
    where: Where,
    stop: Stop,
    *,
    unpacks: bool = False,
    marks_nulls: bool = False,
    outlines: Outlines | None = None,
) -> OutgoingBatch | Unpacking | None:
    """Return the messages of a delivery that the consumer receives, or None if there are none.

    Every batch of the delivery must have its content loaded. A Kafka batch that is not sent as it
    is stored, or a large native one, is worked on only as the result is iterated.

    Args:
        unpacks: the client can unpack Kafka record batches, so they are sent as stored unless
            messages must be selected.
        marks_nulls: see ``Unpacker.messages``.

    Raises: Corrupt.
    """
    is_whole = not delivery.skip and _precedes(delivery.seq, delivery.tick, stop)
    if unpacks and is_whole and where == ANYTHING:
        packed = _packed(delivery)
        if packed is not None:
            return packed
    first = delivery.pieces[0]
    if isinstance(first.meta.column.body, Records) and first.content is not None:
        batch = first.content.messages.payloads[0]
        return _unpacking(
            delivery, batch, delivery.skip, where, stop, outlines, marks_nulls=marks_nulls
        )
    cost_bytes = sum(
        [piece.content.size_bytes for piece in delivery.pieces if piece.content is not None]
    )
    # A server has joined a large message already, in ``ChannelReader.complete``.
    if _is_small(cost_bytes, where) or delivery.is_joined:
        return _selected(whole_of(delivery), delivery.skip, where, stop)
    return _in_steps(delivery, delivery.position(delivery.skip), where, stop)


def outgoing_of_entry(
    entry: Entry,
    start: Position,
    where: Where,
    stop: Stop,
    *,
    unpacks: bool = False,
    marks_nulls: bool = False,
    takes_stored: bool = False,
    outlines: Outlines | None = None,
) -> OutgoingBatch | Unpacking | None:
    """Do the same as ``outgoing_of`` for the messages of an archive's entry from ``start`` on.

    Args:
        takes_stored: the client can unpack ``StoredPayloads``.
    """
    if not takes_stored and type(entry.payloads) is StoredPayloads:
        entry = structs.replace(entry, payloads=entry.payloads.unpacked())
    is_whole = (entry.seq, 0) >= (start.seq, start.index)
    is_unfiltered = is_whole and where == ANYTHING and _precedes(entry.seq, entry.tick, stop)
    # The records of a packed batch have the indexes 0, 1, ..., which is untrue after compaction.
    if unpacks and is_unfiltered and entry.kind == KAFKA and entry.messages == entry.span:
        messages = Messages(payloads=entry.payloads)
        return OutgoingBatch(
            seqs=[entry.seq],
            indexes=(),
            ticks=[entry.tick],
            messages=messages,
            cost_bytes=cost_of(messages),
            low=entry.low,
            term=entry.term,
            packed=entry.messages,
            offset=entry.offset,
        )
    if entry.kind == KAFKA:
        if entry.seq < start.seq:
            return None
        index = 0 if is_whole else start.index
        return _unpacking(
            entry, entry.payloads[0], index, where, stop, outlines, marks_nulls=marks_nulls
        )
    if not _is_small(entry.size_bytes + ENTRY_OVERHEAD_BYTES * entry.messages, where):
        return _in_steps(entry, start, where, stop)
    whole = whole_of_entry(entry)
    skip = 0 if is_whole else _count_below(whole, start.seq, start.index)
    return _selected(whole, skip, where, stop)


def _is_small(cost_bytes: int, where: Where) -> bool:
    if cost_bytes <= SMALL_FILTERED_BYTES:
        return len(where.properties) <= FEW_PROPERTIES
    return cost_bytes <= SMALL_BYTES and where == ANYTHING


def _in_steps(
    source: Delivery[LogBatch] | Entry, start: Position, where: Where, stop: Stop
) -> Unpacking:
    """Yield the steps for native messages. Only the last one has a result."""
    if isinstance(source, Entry):
        columns = [messages_of_entry(source)]
    else:
        yield from zip(decoding(source), repeat(None))
        columns = [piece.content.messages for piece in source.pieces if piece.content is not None]
    if where == ANYTHING:
        whole = whole_of_entry(source) if isinstance(source, Entry) else whole_of(source)
    else:
        parts, indexes, first = list[Messages](), list[int](), 0
        for _, part, work in chain.from_iterable(map(parts_of, columns)):
            if chosen := passing(where, part, range(len(part))):
                parts.append(with_packed(pick(part, chosen)))
                indexes += [first + number for number in chosen]
            first += len(part)
            yield work + len(where.properties) // WORK_VALUES, None
        if not parts:
            return
        if isinstance(source, Entry) and source.indexes:
            indexes = [source.indexes[number] for number in indexes]
        messages = joined_columns(parts)
        whole = _placed(source, messages, indexes, cost_of(messages))
    work = values_of(whole.messages) // WORK_VALUES + whole.cost_bytes // WORK_BYTES
    yield work, _selected(whole, _count_below(whole, start.seq, start.index), ANYTHING, stop)


def decoding(delivery: Delivery[LogBatch]) -> Generator[int]:
    """Yield the work of each step that a server takes before ``whole_of``. Raises: Corrupt."""
    for piece in delivery.pieces:
        if piece.content is not None and not piece.content.is_ready:
            yield from piece.content.decode()


def _unpacking(
    source: Delivery[LogBatch] | Entry,
    batch: bytes,
    first_index: int,
    where: Where,
    stop: Stop,
    outlines: Outlines | None,
    *,
    marks_nulls: bool,
) -> Unpacking:
    unpacker = Unpacker(batch)
    opening = unpacker.opening
    if outlines is not None:
        opening = outlines.open(unpacker, source.seq, source.tick, batch)
    yield from zip(opening, repeat(None))
    numbers = unpacker.parts_from(first_index)
    for number in numbers:
        work, part = unpack_part(source, unpacker, number, marks_nulls=marks_nulls)
        part = structs.replace(part, more=number != numbers[-1], unpacked=True)
        skip = bisect_left(part.indexes or (0,), first_index)
        yield work + len(where.properties) // WORK_VALUES, _selected(part, skip, where, stop)
        if _end(part, stop) < part.count:
            return


def unpack_part(
    source: Delivery[LogBatch] | Entry,
    unpacker: Unpacker,
    number: int,
    *,
    marks_nulls: bool = False,
) -> tuple[int, OutgoingBatch]:
    """Return the work and the messages of one part of an opened Kafka batch."""
    messages, indexes, work = unpacker.messages(number, marks_nulls=marks_nulls)
    return work, OutgoingBatch(
        seqs=[source.seq] * len(indexes),
        indexes=indexes if indexes[-1] else (),
        ticks=[source.tick] * len(indexes),
        messages=messages,
        cost_bytes=cost_of(messages),
        low=source.low,
        term=source.term,
        offset=source.offset + indexes[0] if source.offset >= 0 else -1,
    )


def messages_of_entry(entry: Entry) -> Messages:
    """Return the columns of a native entry."""
    return Messages(
        payloads=entry.payloads, keys=entry.keys, properties=entry.properties, types=entry.types
    )


def whole_of_entry(entry: Entry) -> OutgoingBatch:
    """Return all messages of a native entry, at the positions that they had in the log [C50]."""
    messages, count = messages_of_entry(entry), len(entry.payloads)
    cost_bytes = entry.size_bytes + ENTRY_OVERHEAD_BYTES * count
    return _placed(entry, messages, entry.indexes or range(count), cost_bytes)


def _placed(
    source: Delivery[LogBatch] | Entry, messages: Messages, indexes: Sequence[int], cost_bytes: int
) -> OutgoingBatch:
    """Give positions to the native messages that have these indexes in their source."""
    count = len(indexes)
    is_plain = source.kind == PLAIN if isinstance(source, Entry) else not source.is_txn
    return OutgoingBatch(
        seqs=_shifted(indexes, source.seq) if is_plain else [source.seq] * count,
        indexes=indexes if indexes[-1] and not is_plain else (),
        ticks=_shifted(indexes, source.tick) if is_plain else [source.tick] * count,
        messages=messages,
        cost_bytes=cost_bytes,
        low=source.low,
        term=source.term,
        offset=source.offset + indexes[0] if source.offset >= 0 else -1,
    )


def _shifted(indexes: Sequence[int], first: int) -> Sequence[int]:
    if isinstance(indexes, range):
        return range(first, first + len(indexes))
    return [first + index for index in indexes]


def _selected(whole: OutgoingBatch, skip: int, where: Where, stop: Stop) -> OutgoingBatch | None:
    """Leave out the first ``skip`` messages, and those that the filter or the end bound excludes."""
    count = len(whole.seqs)
    begin, end = min(skip, count), _end(whole, stop)
    if begin >= end:
        return None
    if where == ANYTHING and begin == 0 and end == count:
        return whole
    messages = whole.messages
    chosen = passing(where, messages, range(begin, end))
    if len(chosen) == count:
        return whole
    if not chosen:
        return None
    picked = pick(messages, chosen)
    return structs.replace(
        whole,
        seqs=[whole.seqs[index] for index in chosen],
        indexes=[whole.indexes[index] for index in chosen] if whole.indexes else (),
        ticks=[whole.ticks[index] for index in chosen],
        messages=picked,
        cost_bytes=cost_of(picked),
        offset=whole.offset_at(chosen[0]),
    )


def _precedes(seq: int, tick: int, stop: Stop) -> bool:
    """Return whether all records of a Kafka batch, which share a seq and a tick, precede an end."""
    match stop.form:
        case EndForm.POSITION:
            return seq < stop.value
        case EndForm.TICK:
            return tick < stop.value
    return stop.form is EndForm.NEVER


def _packed(delivery: Delivery[LogBatch]) -> OutgoingBatch | None:
    """Return a Kafka record batch as it is stored, or None unless it is one without gaps."""
    (piece, *_) = delivery.pieces
    if not isinstance(piece.meta.column.body, Records) or piece.content is None:
        return None
    if piece.content.has_gaps:
        return None
    return OutgoingBatch(
        seqs=[delivery.seq],
        indexes=(),
        ticks=[delivery.tick],
        messages=piece.content.messages,
        cost_bytes=cost_of(piece.content.messages),
        low=delivery.low,
        term=delivery.term,
        packed=delivery.count,
        offset=delivery.offset,
    )


def cost_of(messages: Messages) -> int:
    """Return how much of a consumer's credit the messages use."""
    return size_of(messages) + ENTRY_OVERHEAD_BYTES * len(messages.payloads)


def _costs(messages: Messages) -> Iterator[int]:
    """Return the credit that each message uses."""
    payloads = messages.payloads
    sizes = payloads.sizes() if type(payloads) is StoredPayloads else map(len, payloads)
    costs = map(add, sizes, repeat(ENTRY_OVERHEAD_BYTES))
    if messages.keys:
        costs = map(add, costs, map(len, messages.keys), strict=False)
    if messages.properties:
        costs = map(add, costs, sizes_of_pairs(messages.properties), strict=False)
    return costs


def whole_of(delivery: Delivery[LogBatch]) -> OutgoingBatch:
    """Return all messages of a native delivery, unfiltered."""
    if not delivery.is_txn and (batch := delivery.pieces[0].content) is not None:
        seq, tick, count = delivery.seq, delivery.tick, delivery.count
        return OutgoingBatch(
            seqs=range(seq, seq + count), indexes=(), ticks=range(tick, tick + count),
            messages=batch.messages, cost_bytes=batch.size_bytes, low=delivery.low,
            term=delivery.term, offset=delivery.offset,
        )  # fmt: skip
    contents = [piece.content for piece in delivery.pieces if piece.content is not None]
    messages = joined_columns([content.messages for content in contents])
    cost_bytes = sum([content.size_bytes for content in contents])
    if delivery.is_joined:
        messages = structs.replace(cut(messages, 0, 1), payloads=[join(messages.payloads)])
        cost_bytes = cost_of(messages)
    return _placed(delivery, messages, range(len(messages)), cost_bytes)


def _end(outgoing: OutgoingBatch, stop: Stop) -> int:
    """Return how many of the messages lie before the end bound."""
    count = len(outgoing.seqs)
    match stop.form:
        case EndForm.POSITION if outgoing.seqs[-1] >= stop.value:
            return _count_below(outgoing, stop.value, stop.index)
        case EndForm.TICK if outgoing.ticks[-1] >= stop.value:
            return bisect_left(outgoing.ticks, stop.value)
    return count


def _count_below(outgoing: OutgoingBatch, seq: int, index: int) -> int:
    low, high = bisect_left(outgoing.seqs, seq), bisect_right(outgoing.seqs, seq)
    if outgoing.indexes:
        return bisect_left(outgoing.indexes, index, low, high)
    return high if index > 0 else low
