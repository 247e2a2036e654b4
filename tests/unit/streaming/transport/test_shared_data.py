"""A batch is encoded once for its consumers, and each of them gets its own frame."""

import asyncio
from dataclasses import replace
from itertools import combinations

import pytest
from msgspec import msgpack, structs
from tests.unit.streaming.node.test_dense_native import columns

from woodpecker.streaming import frames
from woodpecker.streaming.core.refusals import Refused
from woodpecker.streaming.core.steps import at_once
from woodpecker.streaming.message_columns import StoredPayloads
from woodpecker.streaming.transport import grpc_bounds, shared_data
from woodpecker.streaming.transport.grpc_frames import STREAMS
from woodpecker.streaming.transport.services import StreamKind
from woodpecker.testing.virtual import on_virtual_time

CODEC = STREAMS[StreamKind.CONSUME].down
CONSUMERS = (7, 7, 0, 1, 300, -1, 1 << 62)


class Counting:
    def __init__(self):
        self.calls = 0

    def encode_or_steps(self, frame):
        self.calls += 1
        return CODEC.encode_or_steps(frame)


def a_frame(count, size_bytes, **more):
    messages = frames.Messages(payloads=[b"%*d" % (size_bytes, at) for at in range(count)], **more)
    return frames.Data(
        consumer=7, seqs=range(500, 500 + count), ticks=range(count), messages=messages,
        cost_bytes=count * (size_bytes + 64),
    )  # fmt: skip


def as_received(frame):
    return CODEC.read(CODEC.encode(frame))


@pytest.mark.parametrize("size_bytes", [100, 3_000])
@on_virtual_time
async def test_each_consumer_gets_its_number_and_the_frame_is_soon_dropped(size_bytes):
    shared, frame = shared_data.SharedData(codec := Counting()), a_frame(256, size_bytes)
    for consumer in CONSUMERS:
        own = replace(frame, consumer=consumer)
        assert CODEC.read(shared.encode(own)) == as_received(own)
    assert codec.calls == 1
    await asyncio.sleep(2 * shared_data.KEPT_S)
    assert shared._last is None


@on_virtual_time
async def test_the_same_messages_at_another_place_are_encoded_again():
    shared, frame = shared_data.SharedData(CODEC), a_frame(256, 100)
    for change in ({}, {"more": True}, {"term": 2}, {"seqs": range(256)}, {"offset": 3}):
        assert CODEC.read(shared.encode(own := replace(frame, **change))) == as_received(own)
    shared.forget()


@on_virtual_time
async def test_streams_share_the_steps_of_a_dense_batch():
    shared, frame = shared_data.SharedData(CODEC), a_frame(1_000, 1, **columns(1_000))
    first, second = shared.encode(frame), shared.encode(other := replace(frame, consumer=8))
    next(first)
    assert CODEC.read(at_once(second)) == as_received(other)
    with pytest.raises(StopIteration) as end:
        next(first)
    assert CODEC.read(end.value.value) == as_received(frame)
    shared.forget()


@on_virtual_time
async def test_every_stream_meets_the_error_of_shared_steps():
    shared, frame = shared_data.SharedData(CODEC), a_frame(3_000, 1, types=[1] * 3_000)
    for steps in [shared.encode(frame), shared.encode(frame)]:
        with pytest.raises(TypeError):
            at_once(steps)
    shared.forget()


def test_the_values_of_a_merged_batch_are_not_counted(monkeypatch):
    monkeypatch.setattr(grpc_bounds, "_count", None)
    codec, messages = STREAMS[StreamKind.PRODUCE].up, a_frame(1_024, 4_096).messages
    data = codec.encode(frames.Batch(session=1, sequence=2, vcid=3, messages=messages))
    assert list(at_once(codec.reading(data)).messages.payloads) == messages.payloads


def as_stored(frame, data=None):
    payloads = frame.messages.payloads
    stored = StoredPayloads(data or msgpack.encode(payloads), len(payloads))
    return replace(frame, messages=structs.replace(frame.messages, payloads=stored))


def listed(frame):
    own = frame.messages
    lists = frame.seqs, frame.ticks, own.payloads, own.keys, own.properties, own.types
    return replace(frame, seqs=(), ticks=(), messages=None), [*map(list, lists)]


@pytest.mark.parametrize("count", [2, 256, 3_000])
@pytest.mark.parametrize("has_keys", [False, True])
def test_stored_payloads_are_passed_on_without_a_copy(count, has_keys):
    frame = a_frame(count, 100, keys=[b"%d" % at for at in range(count * has_keys)])
    if has_keys:
        frame = replace(frame, seqs=[9] * count, indexes=tuple(range(count)))
    stored = as_stored(frame)
    encoded = shared_data.SharedData(CODEC).encode(stored)
    assert encoded.parts[1] is stored.messages.payloads.data
    data = memoryview(bytes(encoded))
    assert len(data) == len(encoded)
    assert CODEC.message.FromString(data).stored_payloads == encoded.parts[1]
    assert listed(CODEC.decode(*CODEC.parse(data))) == listed(frame)
    assert listed(at_once(CODEC.decoding(*CODEC.parse(data)))) == listed(frame)


def test_any_part_of_stored_payloads_has_their_sizes_and_arrives_without_being_unpacked():
    sizes = [0, 1, 255, 256, 65_535, 65_536, *range(2, 14)]
    rows = [bytes([at]) * size for at, size in enumerate(sizes)]
    whole = StoredPayloads(msgpack.encode(rows), len(rows))
    for begin, end in combinations(range(len(rows) + 1), 2):
        part = whole.part(begin, len(rows)).part(0, end - begin)
        assert list(part.sizes()) == sizes[begin:end]
        frame = replace(a_frame(end - begin, 1), messages=frames.Messages(payloads=part))
        encoded = shared_data.SharedData(CODEC).encode(frame)
        assert encoded.parts[1].obj is whole.data
        assert listed(CODEC.decode(*CODEC.parse(bytes(encoded)))) == listed(frame)
        assert list(part) == rows[begin:end]
    assert list(whole) == rows
    assert (list(whole.sizes()), whole.part(1, 3)) == (sizes, rows[1:3])


def test_stored_payloads_that_were_unpacked_or_have_many_properties_are_sent_as_usual():
    shared, frame = shared_data.SharedData(CODEC), a_frame(3, 100)
    assert (stored := as_stored(frame)).messages.payloads[1] == frame.messages.payloads[1]
    assert shared.encode(stored) == CODEC.encode(frame)
    dense = a_frame(1_000, 1, **columns(1_000))
    assert CODEC.read(at_once(shared.encode(as_stored(dense)))) == as_received(dense)


@pytest.mark.parametrize("data", [b"\x92\xc4\x01a", b"\x92\x01\x02", b"\x91\xc4\x01a"])
def test_malformed_stored_payloads_are_refused(data):
    frame = as_stored(a_frame(2, 1, keys=[b"k", b"l"]), data)
    with pytest.raises(Refused):
        CODEC.decode(*CODEC.parse(bytes(shared_data.SharedData(CODEC).encode(frame))))
