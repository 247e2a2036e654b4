"""Packs the messages of native producers into uncompressed record batches for Kafka clients.

Clients drop the records below the offset that they asked for, so a batch may begin anywhere.
"""

from collections.abc import Generator, Sequence

from woodpecker.streaming.codec.broadcast_origin import has_origin
from woodpecker.streaming.codec.kafka_records import BROADCAST_EPOCH, Packer, with_producer_epoch
from woodpecker.streaming.codec.kafka_writing import RecordHeaders
from woodpecker.streaming.core.steps import at_once
from woodpecker.streaming.core.values import TOMBSTONE, is_tombstone
from woodpecker.streaming.frames import Messages
from woodpecker.streaming.message_columns import cut, pair_counts, steps_of
from woodpecker.streaming.unpacking import TYPE_HEADER


def batch_of(
    messages: Messages,
    *,
    offset: int,
    ticks: Sequence[int],
    leader_epoch: int,
    deltas: Sequence[int] = (),
) -> bytes:
    """Pack messages into one batch. ``ticks`` has the time of each in microseconds.

    Args:
        deltas: The distance of each message from ``offset``, if compaction has left gaps.

    Raises:
        Corrupt: The ``kafka`` extra is not installed.
    """
    return at_once(packing(messages, offset, ticks, leader_epoch, deltas))


def packing(
    messages: Messages, offset: int, ticks: Sequence[int], epoch: int, deltas: Sequence[int] = ()
) -> Generator[int, None, bytes]:
    """Do the same as ``batch_of``, and yield the work of each step."""
    packer = Packer(ticks[0] // 1000)
    for begin, end, work in steps_of(len(messages), pair_counts(messages)):
        part, times_ms = cut(messages, begin, end), [tick // 1000 for tick in ticks[begin:end]]
        keys = [key or None for key in part.keys]
        values, headers = _values_and_headers(part)
        packer.add(deltas[begin:end] or range(begin, end), times_ms, keys, values, headers)
        yield work
    batch = packer.finish(offset, epoch)
    # A mirror keeps the header, by which its readers tell a broadcast from a forgery [C891].
    if len(messages.properties) == 1 and has_origin(messages.properties[0]):
        return with_producer_epoch(batch, BROADCAST_EPOCH)
    return batch


def _values_and_headers(
    messages: Messages,
) -> tuple[Sequence[bytes | None], Sequence[RecordHeaders]]:
    """Make a null of each tombstone, and a header of each type."""
    if not (messages.properties or messages.types):
        return messages.payloads, ()
    values: list[bytes | None] = [*messages.payloads]
    headers = [*messages.properties] or [()] * len(values)
    for index, payload in enumerate(messages.payloads):
        if not payload and is_tombstone(payload, headers[index]):
            values[index] = None
            headers[index] = tuple(pair for pair in headers[index] if pair[0] != TOMBSTONE)
    for index, type_ in enumerate(messages.types):
        if type_:
            headers[index] = (*headers[index], (TYPE_HEADER, type_.encode()))
    return values, headers
