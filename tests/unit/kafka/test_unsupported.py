"""What is not supported fails at once and is logged."""

import struct

import pytest
from tests.unit.kafka.service_kit import a_service

from woodpecker.kafka.wire.apis import APIS, REFUSED
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.frames import SIZE
from woodpecker.kafka.wire.session_api import ApiVersionsRequest
from woodpecker.testing.virtual import on_virtual_time


async def offered(client):
    answer = await client.ask(ApiVersionsRequest())
    return {one.api_key: one.max_version for one in answer.api_keys}


def send_raw(client, key, version):
    frame = struct.pack(">hhih", key, version, 1, 3) + b"raw\0" + b"\2g anything"
    data = SIZE.pack(len(frame)) + frame
    client._connection.get_buffer(-1)[: len(data)] = data
    client._connection.buffer_updated(len(data))


@on_virtual_time
async def test_every_request_is_offered_in_its_last_version():
    async with a_service() as service:
        wanted = {key: api.last for key, api in (APIS | REFUSED).items()}
        assert await offered(service.connect()) == wanted


@pytest.mark.parametrize("api", REFUSED.values(), ids=lambda api: api.name)
@on_virtual_time
async def test_refused_requests_get_a_response_that_kio_reads(api, caplog):
    goldens = pytest.importorskip("tests.unit.kafka.wire.test_goldens")
    async with a_service() as service:
        client = service.connect()
        for _ in range(3):
            send_raw(client, api.key, api.last)
            (size,) = SIZE.unpack(await client._answers.readexactly(SIZE.size))
            body = (await client._answers.readexactly(size))[5:]
            answer, end = goldens.entity_reader(goldens._theirs(api, api.last, "response"))(body, 0)
        assert (answer.error_code, end) == (Error.UNSUPPORTED_VERSION, len(body))
        assert caplog.text.count(answer.error_message) == 1


@on_virtual_time
async def test_an_unknown_request_closes_its_connection_and_is_logged_once(caplog):
    async with a_service() as service:
        for key, version in [(99, 0), (1, 98)] * 3:
            client = service.connect()
            send_raw(client, key, version)
            assert client.is_closed
        lines = [line for line in caplog.messages if "woodpecker docs from-kafka" in line]
        assert len(lines) == 2
        assert "'raw' at 127.0.0.1 got UNSUPPORTED_VERSION for Fetch version 98" in lines[1]
