"""The console's API with a schema registry."""

import asyncio
import json
from contextlib import nullcontext
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from tests.unit.tables.schemas.kit import ORDER, channel_with, record

import woodpecker as wp
from woodpecker.server.console import decoding, messages, search
from woodpecker.server.console.asked import Reading, Tailing
from woodpecker.streaming.core.access.grants import Rules

JSON = '{"id":77,"name":"a"}'


@pytest.fixture
def order(registry, monkeypatch):
    monkeypatch.setattr(decoding, "WAIT_S", 600)
    monkeypatch.setattr(decoding, "RETRY_MS", 0)
    return wp.Message(registry.avro(ORDER, {"id": 77, "name": "a"}), key=registry.avro("long", 5))


def backend_of(client, registry):
    runtime = client.environment.runtime
    found = decoding.Decoding(wp.SchemaRegistry(registry.url), runtime)
    return SimpleNamespace(
        runtime=runtime,
        decoding=found,
        rules=AsyncMock(return_value=Rules()),
        service=lambda: nullcontext(client),
    )


@pytest.mark.deep
@pytest.mark.parametrize("given", [{"key": "5"}, {"key": "5", "start": "earliest"}, {"text": "77"}])
async def test_a_search_reports_an_outage_and_finds_decoded_values_after_it(registry, order, given):
    async with channel_with(order, b"plain") as (client, _):
        backend, asked = backend_of(client, registry), Reading(name="orders", **given)
        registry.status = 503
        assert "status 503" in (await search.read_messages(backend, asked)).decode_error
        registry.status = 200
        page = await search.read_messages(backend, asked)
    assert [(one.decoded_key, one.decoded_payload) for one in page.messages] == [("5", JSON)]
    assert not page.decode_error


async def test_the_live_tail_filters_and_shows_decoded_messages(registry, order):
    async with (
        channel_with(b"old") as (client, channel),
        messages.tail(backend_of(client, registry), Tailing(name="orders", key="5")) as live,
        channel.producer() as producer,
    ):
        while (event := live.take()) is None:
            await producer.send_many([order, b"plain"])
            await asyncio.sleep(0.01)
    assert {one.decoded_payload for one in event.messages} == {JSON}


async def test_each_channel_has_its_own_schemas_and_record_names(registry, order):
    refund = registry.head(record("Refund", id="long")) + b"\x0e"
    registry.pages["/schemas/ids/1?subject=other-value"] = {
        "schema": json.dumps(record("Row", code="long", text="string"))
    }
    async with channel_with(order, refund) as (client, _):
        async with (await client.create_channel("other")).producer() as producer:
            await producer.send(order.payload)
        backend = backend_of(client, registry)
        pages = [await search.read_messages(backend, Reading(name=n)) for n in ("orders", "other")]
    assert [json.loads(one.decoded_payload) for page in pages for one in page.messages] == [
        {"_record_name": "shop.Order", "id": 77, "name": "a"},
        {"_record_name": "shop.Refund", "id": 7},
        {"code": 77, "text": "a"},
    ]
