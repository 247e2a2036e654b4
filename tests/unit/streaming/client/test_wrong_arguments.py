"""What cannot be meant is InvalidRequest at once, before anybody is asked."""

from typing import Any

import pytest

from woodpecker.errors import InvalidRequest, Unavailable
from woodpecker.streaming.client.channel import Channel
from woodpecker.streaming.client.client import StreamingClient
from woodpecker.streaming.client.messages import as_message, item_of
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.requests import Channel as ChannelInfo
from woodpecker.streaming.transport.memory import MemoryNetwork
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time


def a_client() -> StreamingClient:
    runtime = VirtualRuntime()
    network = MemoryNetwork(runtime)
    return StreamingClient(network.dialer("client"), ["nowhere"], runtime=runtime)


@pytest.mark.parametrize("name", [3, None, "", "a b", "\udcff", "x" * 1000])
@on_virtual_time
async def test_a_channel_name(name: Any):
    async with a_client() as client:
        with pytest.raises(InvalidRequest, match="channel name"):
            await client.create_channel(name)
        with pytest.raises(InvalidRequest, match="channel name"):
            await client.open_channel(name)
        with pytest.raises(InvalidRequest, match="channel name"):
            await client.create_channels(["orders", name])


@on_virtual_time
async def test_one_name_for_many():
    async with a_client() as client:
        with pytest.raises(InvalidRequest, match="several names"):
            await client.create_channels("orders")


@pytest.mark.parametrize("seconds", [0, -1, 1.5, "60", True, 2**70])
@on_virtual_time
async def test_a_retention(seconds: Any):
    async with a_client() as client:
        with pytest.raises(InvalidRequest, match="retention_age_s"):
            await client.create_channel("orders", retention_age_s=seconds)


@pytest.mark.parametrize("attributes", [{"a": 1}, {1: "a"}, {"a": "\udcff"}, ["a"]])
@on_virtual_time
async def test_attributes(attributes: Any):
    async with a_client() as client:
        with pytest.raises(InvalidRequest, match="attributes"):
            await client.create_channel("orders", attributes=attributes)


@pytest.mark.parametrize("where", ["x", None, {"type": "x"}])
@on_virtual_time
async def test_a_filter(where: Any):
    async with a_client() as client:
        channel = Channel(client._env, None, ChannelInfo(name="orders", vcid=1, pchannel="p0"))
        with pytest.raises(InvalidRequest, match="where="):
            channel.consume(where=where)


@on_virtual_time
async def test_an_address_where_nobody_is():
    async with a_client() as client:
        with pytest.raises(Unavailable, match=r"nowhere.*does `woodpecker up`.*WOODPECKER_TLS_CA"):
            await client.list_channels()
        assert "nowhere" in client.trouble


@on_virtual_time
async def test_a_server_that_answers_is_not_said_to_be_missing(monkeypatch):
    async def refuse(*_, **__):
        raise Refused(Refusal(kind=ErrorCode.UNAVAILABLE, message="the issuer is unreachable"))

    async with a_client() as client:
        monkeypatch.setattr(type(client._env.dialer.endpoint("nowhere")), "call", refuse)
        with pytest.raises(Unavailable, match=r"the issuer is unreachable$"):
            await client.list_channels()


@pytest.mark.parametrize("payload", [b"", bytearray()])
@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"key": 0}, "a key must be bytes or str, not 0"),
        ({"key": False, "properties": {"a": "b"}}, "a key must be bytes or str, not False"),
        ({"key": (), "type": "t"}, "a key must be bytes or str"),
        ({"key": "k", "properties": 0}, "properties must be a mapping or pairs"),
        ({"properties": {1: "a"}}, "a property's name must be bytes or str, not 1"),
        ({"properties": {"a": "", "b": None}}, "the property 'b' must be bytes or str, not None"),
        ({"properties": {"a": "", "b": "", b"b": ""}}, "the property b'b' appears twice"),
    ],
)
def test_a_part_of_a_message_is_not_dropped_because_it_is_false(payload, options, text):
    with pytest.raises(InvalidRequest, match=text):
        item_of(payload, options.get("key"), options.get("properties"), options.get("type"))


@pytest.mark.parametrize("key", [b"", "", bytearray()])
@pytest.mark.parametrize("properties", [None, {}, [], {"a": "b"}])
def test_an_empty_key_is_no_key(key, properties):
    assert as_message(item_of(b"paid", key, properties, None)).key is None
