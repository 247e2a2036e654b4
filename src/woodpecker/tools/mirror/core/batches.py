"""Picks the committed batches out of a Fetch response, without opening any of them."""

import struct
from collections.abc import Iterable

from msgspec import Struct

from woodpecker.errors import Corrupt, InvalidRequest
from woodpecker.kafka.wire.records_api import FetchPartitionResponse
from woodpecker.streaming.codec.kafka_records import (
    BATCH_MAX_BYTES,
    CONTROL,
    HEAD,
    MAGIC,
    TRANSACTIONAL,
)

# Every format that Kafka has had begins with an offset and a length, and has its number here.
_PREFIX = struct.Struct(">qi4xb")
_LENGTH_FROM = 12
LONGEST_WAIT_MS = 10_000
SKIP = "delete the messages up to it in the source, or wait until they expire, and then run the mirror with `--allow gaps:TOPIC`"


class Picked(Struct, kw_only=True):
    """Holds what one response says about the offsets below ``end``.

    Attributes:
        leader_epoch: That of the last batch, or -1.
        has_holes: Whether some offset had no record at all, as happens after compaction.
    """

    batches: list[bytes]
    end: int
    leader_epoch: int = -1
    has_holes: bool = False


def longer_wait(wait_ms: int) -> int:
    """Return the wait for the Fetch after one that brought nothing, although the source has more.

    Kafka 3.6 and 3.7 give up a read from tiered storage when the wait ends, and report no error.
    """
    return min(2 * wait_ms, LONGEST_WAIT_MS)


def aborts_in(answer: FetchPartitionResponse) -> list[tuple[int, int]]:
    """Return the ``aborts`` of a response for ``pick_committed``."""
    return [
        (transaction.first_offset, transaction.producer_id)
        for transaction in answer.aborted_transactions or ()
    ]


def pick_committed(data: bytes, offset: int, aborts: Iterable[tuple[int, int]]) -> Picked:
    """Leave out markers, empty and aborted batches, and a last batch that is cut off.

    Args:
        data: The records that a Fetch from ``offset`` with ``read_committed`` has returned.
        aborts: The first offset and the producer id of each aborted transaction that it lists.

    Raises:
        InvalidRequest: A batch is too large or in an old format.
        Corrupt: A header is damaged.
    """
    picked, at = Picked(batches=[], end=offset), 0
    waiting, aborting = sorted(aborts, reverse=True), set[int]()
    while size := _size_at(data, at):
        base, _, epoch, _, _, flags, last, _, _, producer, _, _, count = HEAD.unpack_from(data, at)
        if not 0 <= count <= last + 1:
            raise Corrupt(f"the source sent a damaged batch at offset {base}")
        begin, at = at, at + size
        while waiting and waiting[-1][0] <= base + last:
            aborting.add(waiting.pop()[1])
        if flags & CONTROL:
            aborting.discard(producer)
        if base + last < picked.end:
            continue
        # A Woodpecker fills the last offset of a gap with a marker that has no epoch.
        closes_gap = bool(flags & CONTROL) and epoch < 0
        picked.has_holes |= base > picked.end or count <= last or closes_gap
        picked.end, picked.leader_epoch = base + last + 1, epoch
        if flags & CONTROL or not count or (flags & TRANSACTIONAL and producer in aborting):
            continue
        if size > BATCH_MAX_BYTES:
            raise InvalidRequest(
                f"the batch at offset {base} has {size} bytes, and the limit is {BATCH_MAX_BYTES}: "
                f"{SKIP}"
            )
        picked.batches.append(data[begin:at])
    return picked


def _size_at(data: bytes, at: int) -> int:
    """Return the size of the batch that begins here, or 0 unless all of it is there."""
    if at + _PREFIX.size > len(data):
        return 0
    offset, length, magic = _PREFIX.unpack_from(data, at)
    size: int = _LENGTH_FROM + length
    if at + size > len(data):
        return 0
    if magic < MAGIC:
        raise InvalidRequest(
            f"offset {offset} is in the message format from before Kafka 0.11: {SKIP}"
        )
    if magic > MAGIC or size < HEAD.size:
        raise Corrupt(f"the source sent a damaged batch at offset {offset}")
    return size
