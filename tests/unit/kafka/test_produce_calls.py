"""A request that is recognized by its envelope means what the parser would have made of it."""

from collections import deque

import pytest
from hypothesis import given
from hypothesis import strategies as st
from tests.unit.kafka.service_kit import produce_request

from woodpecker.kafka.connection.frame_reader import FrameReader
from woodpecker.kafka.connection.produce_calls import KnownEnvelopes
from woodpecker.kafka.connection.session import KafkaConnectionState
from woodpecker.kafka.wire.apis import APIS
from woodpecker.kafka.wire.frames import SIZE, read_request, read_response, write_request

PRODUCE = APIS[0]
VERSIONS = range(PRODUCE.first, PRODUCE.last + 1)


def calls_in(*frames):
    reader = FrameReader(
        KafkaConnectionState(listener="", host=""), memoryview(bytearray(1 << 16)), {}, 0
    )
    calls = deque()
    for frame in frames:
        reader.free_space()[: len(frame)] = frame
        reader.read(len(frame), calls)
    return calls


@st.composite
def frames(draw):
    records = draw(st.sampled_from([None, b"", b"a", b"b", b"\0\0\0\1a", bytes(128)]))
    topic, index = draw(st.sampled_from(["t", "u", "tt"])), draw(st.sampled_from([0, -1, -2]))
    request = produce_request(topic, records, index=index, acks=draw(st.sampled_from([0, -1])))
    version, client = draw(st.sampled_from([3, 8, 9])), draw(st.sampled_from(["", "c"]))
    frame = write_request(0, version, draw(st.integers(0, 2)), client, request)[SIZE.size :]
    # Kafka ignores what follows a request, and this looks like the records of one.
    frame += draw(st.sampled_from([b"", b"", b"\0\0\0\1z", b"z"]))
    return SIZE.pack(len(frame)) + frame


@given(st.lists(frames(), max_size=12))
def test_known_and_new_envelopes_give_the_same_calls(sent):
    for frame, call in zip(sent * 2, calls_in(*sent * 2), strict=True):
        request, envelope = read_request(memoryview(frame)[SIZE.size :]), call.envelope
        (topic,) = request.body.topic_data
        (partition,) = topic.partition_data
        assert (envelope.header.version, envelope.header.client) == (
            request.version,
            request.client,
        )
        assert (call.correlation, envelope.acks) == (request.correlation, request.body.acks)
        assert (envelope.names, call.batches) == (
            [(topic.name, partition.index)],
            [partition.records or b""],
        )


@pytest.mark.parametrize("version", VERSIONS)
@pytest.mark.parametrize("index", [0, 7, -2])
def test_the_prepared_response_is_the_usual_one(version, index):
    frame = write_request(0, version, 1, "c", produce_request("t", b"records", index=index))
    success = calls_in(frame)[0].envelope.success
    data = success.pack(5, success.before, 1 << 40, 17, 9, success.after)
    assert data[:8] == SIZE.pack(len(data) - SIZE.size) + SIZE.pack(5)
    (topic,) = read_response(PRODUCE, version, memoryview(data)[SIZE.size :]).responses
    (written,) = topic.partition_responses
    assert (topic.name, written.index, written.error_code) == ("t", index, 0)
    assert (written.base_offset, written.log_append_time_ms) == (1 << 40, 17)
    assert (written.log_start_offset, written.error_message) == (9 if version >= 5 else -1, None)


def test_a_second_request_for_a_partition_is_not_decoded(monkeypatch):
    learnt, learn = [], KnownEnvelopes.learn
    monkeypatch.setattr(KnownEnvelopes, "learn", lambda *all_: learnt.append(learn(*all_)))
    requests = [produce_request(topic, bytes(size)) for size in (1, 2, 3) for topic in ("a", "bb")]
    calls_in(*(write_request(0, 7, at, "c", one) for at, one in enumerate(requests)))
    assert len(learnt) == 2
