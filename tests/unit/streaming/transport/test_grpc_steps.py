"""Frames that are encoded and decoded in steps mean the same as those that are handled at once."""

from tests.unit.streaming.node.test_dense_native import columns

from woodpecker.streaming import frames
from woodpecker.streaming.codec.kafka_records import HEADERS_MAX_COUNT
from woodpecker.streaming.core.steps import at_once
from woodpecker.streaming.core.values import Where
from woodpecker.streaming.transport import grpc_frames
from woodpecker.streaming.transport.grpc_frames import STREAMS
from woodpecker.streaming.transport.services import StreamKind


def test_a_dense_frame_is_counted_decoded_and_encoded_in_steps(monkeypatch):
    codec = STREAMS[StreamKind.PRODUCE].up
    messages = frames.Messages(payloads=[b"%d" % at for at in range(1_000)], **columns(1_000))
    batch = frames.Batch(session=1, sequence=2, vcid=3, messages=messages)
    data = codec.encode(batch)
    assert len(list(codec.encode_or_steps(batch))) == len(list(codec.reading(data))) == 4
    assert codec.read(at_once(codec.encode_or_steps(batch))) == codec.read(data)
    monkeypatch.setattr(codec._parse, "_most", 100_000)
    assert len(list(codec.reading(data))) > 5
    assert at_once(codec.reading(data)) == batch


def test_a_large_message_is_copied_into_its_frame_in_steps():
    codec = STREAMS[StreamKind.CONSUME].down
    messages = frames.Messages(payloads=[b"123456789" * (1 << 20)], keys=[b"k"])
    data = frames.Data(consumer=1, seqs=[2], ticks=[3], messages=messages)
    assert len(list(codec.encode_or_steps(data))) == 3
    assert at_once(codec.encode_or_steps(data)) == codec.encode(data)


def test_a_forwarded_frame_is_decoded_in_steps():
    codec = STREAMS[StreamKind.CONSUME].down
    messages = frames.Messages(payloads=[b"x"] * 1_000, **columns(1_000))
    data = codec.encode(
        frames.Data(consumer=1, seqs=[2] * 1_000, ticks=[3] * 1_000, messages=messages)
    )
    assert len(list(codec.reading(data))) == 4
    assert codec.encode(at_once(codec.reading(data))) == data


def test_a_huge_filter_is_shortened_without_changing_what_it_matches():
    def received(values):
        message = codec.message()
        message.subscribe.start.form = message.subscribe.stop.form = 1
        for value in values:
            message.subscribe.where.properties.add(name=b"n", value=b"%d" % value)
        return at_once(codec.decoding(message)).where

    codec, most = STREAMS[StreamKind.CONSUME].up, grpc_frames.UNMATCHED_PROPERTIES
    assert received([0] * most + [1]) == Where(properties=((b"n", b"0"), (b"n", b"1")))
    assert HEADERS_MAX_COUNT + 100 < len(set(received(range(most + 9)).properties)) == most
