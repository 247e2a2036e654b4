"""Frames with payloads are joined by hand: protobuf must read, and write, the same."""

from itertools import combinations_with_replacement

import pytest

from woodpecker.streaming import frames
from woodpecker.streaming.transport import grpc_frames
from woodpecker.streaming.transport.grpc_frames import STREAMS
from woodpecker.streaming.transport.services import StreamKind

PRODUCE, CONSUME = STREAMS[StreamKind.PRODUCE], STREAMS[StreamKind.CONSUME]
SIZES = (0, 1, 127, 128, 300, 20_000, 130_000)  # with lengths of one, two and three bytes


@pytest.mark.parametrize("sizes", list(combinations_with_replacement(SIZES, 3)))
def test_a_batch_reads_as_it_was(sizes, monkeypatch) -> None:
    monkeypatch.setattr(grpc_frames, "JOINED_FROM_BYTES", 1)
    payloads = tuple(bytes([number]) * size for number, size in enumerate(sizes))
    messages = frames.Messages(
        payloads=payloads,
        keys=(b"", b"k", b"\xff"),
        types=("", "t", "é"),
        properties=((), ((b"a", b"b"),), ((b"c", b""), (b"", b"d"))),
    )
    batch = frames.Batch(session=1, sequence=2, vcid=3, messages=messages, commit=True)
    data = frames.Data(
        consumer=7, seqs=(5, 6, 7), ticks=(1, 2, 1 << 60), messages=messages, ephemeral=True
    )
    for codec, frame in ((PRODUCE.up, batch), (CONSUME.down, data)):
        wire = codec.encode(frame)
        message = codec.message.FromString(wire)
        assert codec.decode(message) == frame
        # each field stands once: parsers that do not merge what stands twice read it too
        assert len(message.SerializeToString()) == len(wire)


@pytest.mark.parametrize("first", [-5, 0, 127, 128, 16_300, (1 << 51) - 70, (1 << 63) - 300])
@pytest.mark.parametrize("count", [1, 31, 32, 128, 129, 300])
def test_consecutive_numbers_have_the_bytes_that_protobuf_gives_them(first, count):
    def encoded(column):
        messages = frames.Messages(payloads=[b""] * count)
        frame = frames.Data(consumer=1, seqs=column, ticks=column, messages=messages)
        return STREAMS[StreamKind.CONSUME].down.encode(frame)

    assert encoded(range(first, first + count)) == encoded(list(range(first, first + count)))
