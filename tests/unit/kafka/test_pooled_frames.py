"""Large frames arrive in reused buffers, and no request gets the bytes of another [L60] [L61]."""

import random
from collections import deque

import pytest
from tests.unit.kafka.service_kit import produce_request

from woodpecker.base.host.buffer_pool import BufferPool
from woodpecker.kafka.connection import frame_reader
from woodpecker.kafka.connection.frame_reader import BUFFER_BYTES, FrameReader
from woodpecker.kafka.connection.session import KafkaConnectionState
from woodpecker.kafka.wire.frames import SIZE, write_request
from woodpecker.kafka.wire.tables import Malformed


@pytest.fixture
def pool(monkeypatch):
    monkeypatch.setattr(frame_reader, "BUFFERS", pool := BufferPool(overwrites=True))
    return pool


class Connection:
    def __init__(self, shared, data):
        self.unsent, self.calls = memoryview(data), deque()
        self._reader = FrameReader(KafkaConnectionState(listener="", host=""), shared, {}, 0)

    def receive(self, most_bytes):
        space = self._reader.free_space()
        count = min(most_bytes, len(space), len(self.unsent))
        space[:count], self.unsent = self.unsent[:count], self.unsent[count:]
        self._reader.read(count, self.calls)


def frame_of(records, version=7):
    return write_request(0, version, 1, "c", produce_request("t", records))


@pytest.mark.parametrize("version", [7, 9])
def test_connections_that_take_turns_get_their_own_bytes(pool, version):
    chance, shared = random.Random(1), memoryview(bytearray(BUFFER_BYTES))
    sent = [[chance.randbytes(chance.randrange(700_000)) for _ in range(8)] for _ in range(3)]
    connections = [
        Connection(shared, b"".join(frame_of(records, version) for records in own)) for own in sent
    ]
    while busy := [one for one in connections if one.unsent]:
        chance.choice(busy).receive(chance.choice((3, 20_000, 300_000)))
    assert [[call.batches[0] for call in one.calls] for one in connections] == sent
    assert 0 < pool.new_bytes < sum(len(records) for own in sent for records in own)


def test_records_that_claim_more_than_their_frame_do_not_get_the_rest_of_its_buffer(pool):
    shared, frame = memoryview(bytearray(BUFFER_BYTES)), frame_of(bytes(300_000))
    short = SIZE.pack(len(frame) - SIZE.size - 100) + frame[SIZE.size : -100]
    connection = Connection(shared, frame + short)
    with pytest.raises(Malformed):  # noqa: PT012 it takes several reads
        while connection.unsent:
            connection.receive(100_000)
    assert len(connection.calls) == 1
    assert pool.size_bytes
