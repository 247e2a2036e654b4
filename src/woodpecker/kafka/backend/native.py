"""Packs the messages of native producers into uncompressed record batches for Kafka clients.

Clients drop the records below the offset that they asked for, so a batch may begin anywhere.
"""

from __future__ import annotations

from collections.abc import Generator, Sequence

from woodpecker.streaming.codec.broadcast_origin import has_origin
from woodpecker.streaming.codec.kafka_records import (
    BROADCAST_EPOCH,
    Packer,
    Record,
    with_producer_epoch,
)
from woodpecker.streaming.core.steps import at_once
from woodpecker.streaming.core.values import TOMBSTONE, is_tombstone
from woodpecker.streaming.frames import Messages
from woodpecker.streaming.message_columns import pair_counts, steps_of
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
        packer.add(_records(messages, range(begin, end), ticks, deltas))
        yield work
    batch = packer.finish(offset, epoch)
    # A mirror keeps the header, by which its readers tell a broadcast from a forgery [C891].
    if len(messages.properties) == 1 and has_origin(messages.properties[0]):
        return with_producer_epoch(batch, BROADCAST_EPOCH)
    return batch


def _records(
    messages: Messages, indexes: range, ticks: Sequence[int], deltas: Sequence[int]
) -> list[Record]:
    records = []
    for index in indexes:
        payload = messages.payloads[index]
        headers = messages.properties[index] if messages.properties else ()
        value: bytes | None = payload
        if not payload and is_tombstone(payload, headers):
            value, headers = None, tuple(pair for pair in headers if pair[0] != TOMBSTONE)
        if messages.types and messages.types[index]:
            headers = (*headers, (TYPE_HEADER, messages.types[index].encode()))
        key = messages.keys[index] if messages.keys else b""
        delta = deltas[index] if deltas else index
        records.append(Record(delta, ticks[index] // 1000, key or None, value, headers))
    return records
