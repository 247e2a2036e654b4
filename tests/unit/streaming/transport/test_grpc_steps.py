"""Frames that are encoded and decoded in steps mean the same as those that are handled at once."""

from __future__ import annotations

from tests.unit.streaming.node.test_dense_native import columns

from woodpecker.runtime.work_budget import at_once
from woodpecker.streaming import frames
from woodpecker.streaming.transport import grpc_bounds
from woodpecker.streaming.transport.grpc_frames import STREAMS
from woodpecker.streaming.transport.services import StreamKind


def test_a_dense_frame_is_counted_decoded_and_encoded_in_steps(monkeypatch):
    codec = STREAMS[StreamKind.PRODUCE].up
    messages = frames.Messages(payloads=[b"%d" % at for at in range(1_000)], **columns(1_000))
    batch = frames.Batch(session=1, sequence=2, vcid=3, messages=messages)
    data = codec.encode(batch)
    assert len(list(codec.encode_or_steps(batch))) == len(list(codec.reading(data))) == 4
    assert codec.read(at_once(codec.encode_or_steps(batch))) == codec.read(data)
    monkeypatch.setattr(grpc_bounds, "VALUES_MAX", 100_000)
    assert len(list(codec.reading(data))) > 5
    assert at_once(codec.reading(data)) == batch


def test_a_large_message_is_copied_into_its_frame_in_steps():
    codec = STREAMS[StreamKind.CONSUME].down
    messages = frames.Messages(payloads=[b"123456789" * (1 << 20)], keys=[b"k"])
    data = frames.Data(consumer=1, seqs=[2], ticks=[3], messages=messages)
    assert len(list(codec.encode_or_steps(data))) == 3
    assert at_once(codec.encode_or_steps(data)) == codec.encode(data)
