"""Whatever bytes come: a request, or Malformed; never another error, never much memory."""

from __future__ import annotations

import contextlib
import random
import struct
import tracemalloc

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from tests.unit.kafka.wire.examples import example

from woodpecker.kafka.wire.apis import APIS
from woodpecker.kafka.wire.frames import (
    UnknownVersion,
    read_request,
    versions_offered,
    write_request,
    write_response,
)
from woodpecker.kafka.wire.tables import Malformed, decode, encode, layout_of
from woodpecker.kafka.wire.topics_api import MetadataRequest, MetadataTopic

HEAD = struct.Struct(">hhih")


@settings(max_examples=500, deadline=None)
@given(st.sampled_from(sorted(APIS)), st.integers(0, 3), st.binary(max_size=80))
def test_any_bytes_are_a_request_or_malformed(key, step, body):
    api = APIS[key]
    version = min(api.first + step, api.last)
    with contextlib.suppress(Malformed):
        read_request(memoryview(HEAD.pack(key, version, 1, -1) + body))


@pytest.mark.parametrize("api", APIS.values(), ids=lambda api: api.name)
def test_each_generated_reader_notices_a_cut_and_survives_any_damaged_byte(api):
    rng = random.Random(api.name)
    for version in range(api.first, api.last + 1):
        for cls in api.request, api.response:
            data = b"".join(encode(example(layout_of(cls, version), rng, nulls=0.3), version))
            assert b"".join(encode(decode(cls, version, memoryview(data)), version)) == data
            for at in range(len(data)):
                with pytest.raises(Malformed):
                    decode(cls, version, memoryview(data[:at]))
                damaged = data[:at] + rng.choice([b"\xff", b"\x7f", b"\x80"]) + data[at + 1 :]
                with contextlib.suppress(Malformed):
                    decode(cls, version, memoryview(damaged))


@pytest.mark.parametrize("size", [-2, 1])
def test_a_client_id_with_an_impossible_length_is_malformed(size):
    with pytest.raises(Malformed):
        read_request(memoryview(HEAD.pack(18, 0, 1, size)))


def test_cut_requests_are_malformed():
    body = MetadataRequest(topics=[MetadataTopic(name="orders"), MetadataTopic(name="bills")])
    whole = write_request(3, 8, 9, "test", body)[4:]
    assert read_request(memoryview(whole)).body == body
    for size in range(len(whole)):
        with pytest.raises(Malformed):
            read_request(memoryview(whole[:size]))


@pytest.mark.parametrize("count", [0x7FFFFFFF, -2, 600_000])
def test_an_array_that_cannot_be_there_takes_no_memory(count):
    data = HEAD.pack(3, 8, 1, -1) + struct.pack(">i", count) + bytes(800_000)
    tracemalloc.start()
    with pytest.raises(Malformed):
        read_request(memoryview(data))
    assert tracemalloc.get_traced_memory()[1] < 1_000_000
    tracemalloc.stop()


def test_what_was_not_offered_is_named():
    with pytest.raises(UnknownVersion, match="Fetch version 12 of client 'rdkafka'"):
        read_request(memoryview(HEAD.pack(1, 12, 1, 7) + b"rdkafka" + random.randbytes(9)))
    with pytest.raises(UnknownVersion, match="request 99"):
        read_request(memoryview(HEAD.pack(99, 0, 1, -1)))


def test_newer_clients_are_told_the_versions_in_the_oldest_form():
    request = read_request(memoryview(HEAD.pack(18, 4, 77, 2) + b"me\0\5flex\0"))
    answer = b"".join(write_response(request, versions_offered(request)))
    size, correlation, error, count = struct.unpack_from(">iihi", answer)
    assert (size, correlation, error, count) == (len(answer) - 4, 77, 35, len(APIS))
    ranges = [struct.unpack_from(">hhh", answer, 14 + 6 * n) for n in range(count)]
    assert (18, 0, 2) in ranges
    assert (0, 0, 8) in ranges  # librdkafka compresses only where Produce begins at 0
