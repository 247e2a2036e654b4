"""What the producers of the archive's model write, and what readers should get of it."""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from msgspec import structs

from woodpecker.streaming.core.archive.records import Slice
from woodpecker.streaming.core.batch_meta import BatchMeta, Body, Data, Records, TxnRecords
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.read.assembly import Assembly
from woodpecker.streaming.core.txn.records import Marker
from woodpecker.streaming.core.values import Position

VCID = 1
FIRST_SEQ = 2  # after the term record and the channel's creation
TOMBSTONE_MS = 1  # the model marks a tombstone by this create time; all messages have one key

_VALUE = Records(count=1, size_bytes=1, newest_ms=0)
_BEGIN = Data(producer="a", epoch=0, sequence=0, txn=FIRST_SEQ, number=0, begin=True)
_COMMIT = structs.replace(_BEGIN, sequence=1, begin=False, commit=True, hollow=True, entries=1)
_IN_TXN = TxnRecords(
    count=1, size_bytes=1, newest_ms=0, producer=1, epoch=0, sequence=0, number=1, transactional_id="t"
)  # fmt: skip
_ABORT = Marker(producer=1, number=1, is_commit=False)

STORIES: dict[str, Sequence[Body]] = {
    "one message": (_VALUE,),
    "two messages": (_VALUE, _VALUE),
    "three messages": (_VALUE, _VALUE, _VALUE),
    "a native transaction around two messages": (_BEGIN, _VALUE, _VALUE, _COMMIT),
    "a native transaction around a message": (_BEGIN, _VALUE, _COMMIT),
    "an aborted transaction": (_IN_TXN, _VALUE, _ABORT),
    "a message before an aborted transaction": (_VALUE, _IN_TXN, _ABORT),
    "a value and its tombstone": (_VALUE, structs.replace(_VALUE, newest_ms=TOMBSTONE_MS)),
}


class Message(NamedTuple):
    """What one batch delivers."""

    offset: int
    seq: int
    is_tombstone: bool


def deliveries(batches: Sequence[BatchMeta], read_from: int, start: int) -> Iterator[BatchMeta]:
    """Yield the batches that deliver something at or above ``start``, for a reader at ``read_from``."""
    assembly = Assembly[None](VCID, start=Position(start), read_from=read_from, assembly_bytes=0)
    for meta in batches[read_from:]:
        if assembly.feed(meta, None) is not None:
            yield meta


def message_of(meta: BatchMeta) -> Message:
    """Return what a batch delivers."""
    body = meta.column.body
    is_tombstone = isinstance(body, Records) and body.newest_ms == TOMBSTONE_MS
    return Message(meta.column.offset, meta.seq, is_tombstone)


def committed(batches: Sequence[BatchMeta]) -> list[Message]:
    """Return all messages that were ever committed. The only Kafka transaction never commits."""
    found = deliveries(batches, 0, 0)
    return [message_of(meta) for meta in found if not isinstance(meta.column.body, TxnRecords)]


def stable_seq(fold: Fold) -> int:
    """Return the seq of the oldest open Kafka transaction, or else the end of the log."""
    txns = fold.open_txns.get(VCID)
    return txns[0].seq if txns else fold.next_seq


def slice_of(token: int, messages: Sequence[Message], tombstones_us: int = 0) -> Slice:
    """Return a slice that fills its object. Its digest has one bit for the seq of each message."""
    first, last = messages[0], messages[-1]
    return Slice(
        token, 0, 1, 0, sum(1 << one.seq for one in messages), first.offset, last.offset + 1,
        first.seq, last.seq + 1, 0, 0, 0, len(messages), 1, tombstones_us, end_index=1,
    )  # fmt: skip


def messages_in(slices: Sequence[Slice], batches: Sequence[BatchMeta]) -> list[Message]:
    """Return what the slices hold."""
    return [message_of(meta) for one in slices for meta in batches if one.digest >> meta.seq & 1]
