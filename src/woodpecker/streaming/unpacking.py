"""Unpacks the record batches of Kafka producers for native readers, one message per record.

The records in a batch are not validated when it is written. A batch that cannot be unpacked is
delivered as one marked message, because readers must be able to get past it.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from dataclasses import replace

from woodpecker.codec.kafka_columns import RecordHeaders
from woodpecker.codec.kafka_records import Record, read_head, unpack
from woodpecker.errors import Corrupt
from woodpecker.streaming.core.values import TOMBSTONE, Properties
from woodpecker.streaming.frames import Data, Messages

TYPE_HEADER = b"woodpecker.type"
TIME = b"kafka.timestamp"  # create time, milliseconds since 1970
UNREADABLE = b"kafka.unreadable"  # holds the reason; the payload is the whole batch

_log = logging.getLogger("woodpecker.streaming")


def spread(data: Data) -> Data:
    """Turn a frame that holds one packed batch into a frame with one message per record."""
    messages, indexes = indexed(data.messages.payloads[0])
    count = len(messages)
    return replace(
        data,
        seqs=[*data.seqs] * count,
        ticks=[*data.ticks] * count,
        indexes=indexes,
        messages=messages,
        packed=False,
    )


def unpacked(batch: bytes | memoryview) -> Messages:
    """Return the messages of a record batch, in order."""
    return indexed(batch)[0]


def indexed(batch: bytes | memoryview) -> tuple[Messages, Sequence[int]]:
    """Return the messages of a record batch and the index of each, which compaction keeps [C64]."""
    try:
        records = unpack(batch)
    except Corrupt as error:
        _log.warning(
            "a Kafka batch is delivered unopened, as one message with the property "
            "kafka.unreadable; a Kafka client may be able to read it: %s",
            error,
        )
        mark = ((UNREADABLE, str(error).encode()),)
        return Messages(payloads=[bytes(batch)], properties=[mark]), range(1)
    types = [type_of(record.headers) for record in records]
    messages = Messages(
        payloads=[record.value or b"" for record in records],
        keys=[record.key or b"" for record in records],
        properties=[_properties_of(record) for record in records],
        types=types if any(types) else (),
    )
    # The offset deltas in a producer's batch are not validated, but those in a compacted one are.
    if read_head(batch).span == len(records):
        return messages, range(len(records))
    return messages, [record.offset_delta for record in records]


def own_headers(headers: RecordHeaders) -> RecordHeaders:
    """Return the headers of a record without the one that holds its type."""
    return tuple(header for header in headers if header[0] != TYPE_HEADER)


def _properties_of(record: Record) -> Properties:
    own = [(name, value or b"") for name, value in record.headers if name != TYPE_HEADER]
    told = (TIME, b"%d" % record.time_ms)
    return (*own, told) if record.value is not None else (*own, told, (TOMBSTONE, b""))


def type_of(headers: RecordHeaders) -> str:
    """Return the type that the headers of a record name, or ""."""
    for name, value in headers:
        if name == TYPE_HEADER and value:
            return value.decode(errors="replace")
    return ""
