"""Whatever bytes come: a request, or Malformed; never another error, never much memory."""

import contextlib
import random
import struct
import tracemalloc

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from tests.unit.kafka.wire.examples import example

from woodpecker.kafka.wire.apis import APIS, REFUSED
from woodpecker.kafka.wire.frames import (
    UnknownVersion,
    read_request,
    versions_offered,
    write_request,
    write_response,
)
from woodpecker.kafka.wire.tables import Malformed, decode, encode, layout_of
from woodpecker.kafka.wire.topics_api import MetadataRequest, MetadataTopic
from woodpecker.kafka.wire.varints import varint

HEAD = struct.Struct(">hhih")


@pytest.mark.deep
@settings(max_examples=500, deadline=None)
@given(st.sampled_from(sorted(APIS)), st.integers(0, 18), st.binary(max_size=80))
def test_any_bytes_are_a_request_or_malformed(key, step, body):
    api = APIS[key]
    version = min(api.accepted[0] + step, api.accepted[-1])
    with contextlib.suppress(Malformed):
        read_request(memoryview(HEAD.pack(key, version, 1, -1) + body))


@pytest.mark.deep
@pytest.mark.parametrize("api", APIS.values(), ids=lambda api: api.name)
def test_each_generated_reader_notices_a_cut_and_survives_any_damaged_byte(api):
    rng = random.Random(api.name)
    for version in api.accepted:
        form = {"is_flexible": version >= api.flexible_from}
        for cls in api.request, api.response:
            value = example(layout_of(cls, version), rng, nulls=0.3)
            data = b"".join(encode(value, version, **form))
            decoded = decode(cls, version, memoryview(data), **form)
            assert b"".join(encode(decoded, version, **form)) == data
            for at in range(len(data)):
                with pytest.raises(Malformed):
                    decode(cls, version, memoryview(data[:at]), **form)
                damaged = data[:at] + rng.choice([b"\xff", b"\x7f", b"\x80"]) + data[at + 1 :]
                with contextlib.suppress(Malformed):
                    decode(cls, version, memoryview(damaged), **form)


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


def offset_fetch(header_tags=b"\0", group=b"\2g", tags=b"\0"):
    """A flexible request, version 7, for all topics and with ``require_stable``."""
    return memoryview(HEAD.pack(9, 7, 1, -1) + header_tags + group + b"\0\1" + tags)


def test_unknown_tagged_fields_are_skipped():
    two = b"\2" + b"\5\3abc" + varint(70_000) + varint(200) + bytes(200)
    body = read_request(offset_fetch(header_tags=two, tags=two)).body
    assert (body.group_id, body.topics, body.require_stable) == ("g", None, True)


@pytest.mark.parametrize(
    "parts",
    [
        {"group": b"\xff" * 5 + b"\1"},
        {"group": b"\x82\x80\x80\x80\x10g"},
        {"group": b"\0"},
        {"group": varint(40_001) + b"g" * 40_000},
        {"tags": b"\1\5\4abc"},
        {"tags": b"\xff" * 9},
        {"tags": varint(600_000) + bytes(1_200_000)},
        {"header_tags": b"\1\5" + varint(2**31)},
    ],
    ids=range(8),
)
def test_impossible_varints_and_tags_are_malformed(parts):
    with pytest.raises(Malformed):
        read_request(offset_fetch(**parts))


def test_what_was_not_offered_is_named():
    with pytest.raises(UnknownVersion, match="Fetch version 99 of client 'rdkafka'"):
        read_request(memoryview(HEAD.pack(1, 99, 1, 7) + b"rdkafka" + random.randbytes(9)))
    with pytest.raises(UnknownVersion, match="request 99"):
        read_request(memoryview(HEAD.pack(99, 0, 1, -1)))


def test_newer_clients_are_told_the_versions_in_the_oldest_form():
    request = read_request(memoryview(HEAD.pack(18, 99, 77, 2) + b"me\0\5flex\0"))
    answer = b"".join(write_response(request, versions_offered(request)))
    size, correlation, error, count = struct.unpack_from(">iihi", answer)
    assert (size, correlation, error, count) == (len(answer) - 4, 77, 35, len(APIS | REFUSED))
    ranges = [struct.unpack_from(">hhh", answer, 14 + 6 * n) for n in range(count)]
    assert (18, 0, 2) in ranges
    assert (0, 0, 8) in ranges  # librdkafka compresses only where Produce begins at 0


def test_a_login_without_its_handshake_is_named():
    with pytest.raises(Malformed, match="without a SaslHandshake"):
        read_request(memoryview(b"n,,n=shop,r=nonce-of-a-client"))
