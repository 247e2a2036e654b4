"""What is not supported, or not at the store's feature level, fails at once and is logged."""

from __future__ import annotations

import asyncio
import struct

import pytest
from tests.unit.kafka.consumer_kit import Consumer
from tests.unit.kafka.service_kit import a_service, a_store, service_on

from woodpecker.kafka.wire.apis import APIS, REFUSED
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.frames import SIZE
from woodpecker.kafka.wire.session_api import ApiVersionsRequest
from woodpecker.streaming.codec.records import FEATURES
from woodpecker.streaming.core.records import Features
from woodpecker.streaming.metadata.features import KnownLevel, raise_level
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.testing.virtual import on_virtual_time

# The highest version of each API key in release 81fc9c8.
RELEASED = {
    0: 8, 1: 11, 2: 5, 3: 8, 8: 7, 9: 5, 10: 2, 11: 5, 12: 3, 13: 3, 14: 3, 15: 4, 16: 2, 17: 1,
    18: 2, 19: 4, 20: 3, 21: 1, 22: 1, 23: 3, 29: 1, 32: 3, 33: 1, 36: 1, 37: 1, 42: 1, 44: 0, 47: 0,
}  # fmt: skip
ONLY_TO_REFUSE = {55: 2, 68: 1, 76: 1, 88: 0}
FOR_TOOLS = {30: 1, 31: 1, 35: 4, 43: 2, 45: 1, 46: 0, 48: 1, 49: 1, 50: 0, 51: 0, 60: 2, 74: 0}
FOR_TOOLS |= {75: 0}


async def offered(client):
    answer = await client.ask(ApiVersionsRequest())
    return {one.api_key: one.max_version for one in answer.api_keys}


def send_raw(client, key, version):
    frame = struct.pack(">hhih", key, version, 1, 3) + b"raw\0" + b"\2g anything"
    data = SIZE.pack(len(frame)) + frame
    client._connection.get_buffer(-1)[: len(data)] = data
    client._connection.buffer_updated(len(data))


@on_virtual_time
async def test_new_versions_are_offered_once_the_level_is_raised_without_a_restart(caplog):
    async with a_store() as store:
        records = StreamRecords(store.environment.catalog.store, store.environment.runtime)
        await records.change(FEATURES, lambda _: Features(level=2))
        async with service_on(store) as service:
            client = service.connect()
            await client.create("t")
            assert await offered(client) == RELEASED | ONLY_TO_REFUSE | FOR_TOOLS
            assert (await Consumer(client, "a").send()).error_code == Error.UNSUPPORTED_VERSION
            assert "woodpecker cluster upgrade" in caplog.text
            await raise_level(records)
            await service.runtime.sleep_ms(1_000)
            assert await offered(client) == {k: api.last for k, api in (APIS | REFUSED).items()}
            assert (await Consumer(client, "a").heartbeat()).indexes == [0]


@on_virtual_time
async def test_the_last_known_level_is_offered_while_the_store_hangs(monkeypatch):
    async with a_store() as store:
        runtime = store.environment.runtime
        records = StreamRecords(store.environment.catalog.store, runtime)
        await records.change(FEATURES, lambda _: Features(level=2))
        level, reads = KnownLevel(records, runtime), []
        await level.load()

        async def hang(key):
            reads.append(key)
            await asyncio.Event().wait()

        monkeypatch.setattr(records, "load", hang)
        assert await asyncio.gather(*(level.get() for _ in range(10))) == [2] * 10
        assert len(reads) == 1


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
