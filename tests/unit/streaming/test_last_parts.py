"""A reader that wants only the end of a Kafka batch skips its first parts."""

import pytest

from woodpecker.streaming.codec.kafka_records import STEP_RECORDS, Record, pack
from woodpecker.streaming.unpacking import Unpacker


@pytest.mark.parametrize("gap", [1, 1_000])
def test_the_last_parts_hold_enough_messages_even_after_compaction(gap):
    count = 4 * STEP_RECORDS + 1
    records = [Record(number * gap, 1_000, b"k", b"v") for number in range(count)]
    unpacker = Unpacker(pack(records, base_offset=0))
    list(unpacker.opening)
    wanted = STEP_RECORDS + 100
    skipped = unpacker.first_indexes[unpacker.last_parts(wanted)[0]] // gap
    assert count - skipped >= wanted
    assert bool(skipped) == (gap == 1)
