"""Builds the commit marker that moves a Kafka consumer past offsets that hold no message.

Clients never show a control batch to the application, but they advance their position beyond it.
This one names no producer, so it ends no transaction.
"""

import struct
from functools import cache

from woodpecker.streaming.codec.kafka_compression import crc32c
from woodpecker.streaming.codec.kafka_records import CONTROL, TRANSACTIONAL, Record, pack

_KEY = struct.pack(">hh", 0, 1)  # version 0, type COMMIT
_VALUE = struct.pack(">hi", 0, 0)  # version 0, coordinator epoch 0
_CRC_AT, _ATTRIBUTES_AT = 17, 21


@cache
def commit_marker() -> bytes:
    """Return a control batch that takes one offset. The sender sets the offset in its header."""
    batch = bytearray(pack([Record(0, 0, _KEY, _VALUE)], base_offset=0))
    struct.pack_into(">h", batch, _ATTRIBUTES_AT, TRANSACTIONAL | CONTROL)
    struct.pack_into(">I", batch, _CRC_AT, crc32c(memoryview(batch)[_ATTRIBUTES_AT:]))
    return bytes(batch)
