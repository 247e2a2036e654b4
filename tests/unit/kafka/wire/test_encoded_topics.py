"""The topics of a Fetch stay encoded, and mean the same as if they had been decoded at once."""

import random
from dataclasses import replace

import pytest
from tests.seeds import seeds

from woodpecker.kafka.wire.generator import generate_reader
from woodpecker.kafka.wire.records_api import FetchPartition, FetchRequest, FetchTopic
from woodpecker.kafka.wire.tables import Malformed, encode, layout_of, reader

# Some of these names and counts are beyond what the regular expression knows.
NAMES = ["", "t", "a.b-c_9", "x" * 255, "x" * 256, "caf\N{LATIN SMALL LETTER E WITH ACUTE}", "\n"]
COUNTS = [0, 1, 1, 2, 10, 255, 256]


def outcome(read, data):
    try:
        found = read(memoryview(data), 0)
    except Malformed:
        return None
    return replace(found, topics=list(found.topics))


@pytest.mark.parametrize("version", [4, 11, 12, 13, 18])
@pytest.mark.parametrize("seed", seeds(1, fast=1))
def test_whole_and_damaged_requests_are_read_as_by_the_plain_reader(seed, version):
    rng, form = random.Random(seed), {"is_flexible": version >= 12}
    layout = layout_of(FetchRequest, version)
    fields = layout.fields | {"topics": replace(layout.fields["topics"], stays_encoded=False)}
    plain = generate_reader(replace(layout, fields=fields), version, **form)
    quick = reader(FetchRequest, version, **form)
    for _ in range(15):
        row = FetchPartition(partition=10, fetch_offset=rng.getrandbits(60), partition_max_bytes=1)
        topics = [
            FetchTopic(topic=rng.choice(NAMES), partitions=[row] * rng.choice(COUNTS))
            for _ in range(rng.randrange(6))
        ]
        if version >= 13:
            topics = [replace(one, topic="", topic_id=rng.randbytes(16)) for one in topics]
        sent = FetchRequest(max_wait_ms=0, min_bytes=1, topics=topics)
        data = b"".join(encode(sent, version, **form))
        assert outcome(quick, data) == outcome(plain, data)
        assert outcome(quick, data).topics == topics
        for _ in range(4):
            at = rng.randrange(min(len(data), rng.choice([50, 1 << 20])))
            for damaged in data[:at], data[:at] + rng.randbytes(1) + data[at + 1 :]:
                assert outcome(quick, damaged) == outcome(plain, damaged)
