"""An argument that no frame could carry is refused before it can break a shared stream."""

from itertools import count

import pytest
from tests.unit.streaming.client.kit import serving

import woodpecker as wp
from woodpecker.streaming import frames
from woodpecker.streaming.client.messages import FILTER_MAX_BYTES
from woodpecker.streaming.core.refusals import Refused
from woodpecker.streaming.requests import CreateChannel
from woodpecker.streaming.requests.broadcasts import SendBroadcast
from woodpecker.streaming.transport.grpc_bounds import LIST_VALUES_MAX
from woodpecker.streaming.transport.grpc_frames import UNARY
from woodpecker.testing.virtual import on_virtual_time

ENDLESS = ((b"%d" % number, b"") for number in count())


async def send(channel, name=None, **options):
    async with channel.producer(name) as producer:
        await producer.send(b"", **options)


async def read(channel, *start, **options):
    await anext(channel.consume(*start, **options))


@pytest.mark.parametrize(
    "call",
    [
        lambda _, channel: send(channel, type="t" * 257),
        lambda _, channel: send(channel, "p" * 201),
        lambda _, channel: send(channel, properties=ENDLESS),
        lambda _, channel: read(channel, where=wp.Where(key=bytes(FILTER_MAX_BYTES + 1))),
        lambda _, channel: read(channel, wp.Position(0, term=2**63)),
        lambda _, channel: read(channel, wp.Position(0, low=2**63)),
        lambda _, channel: read(channel, end=wp.Position(0, term=2**63)),
        lambda client, _: client.broadcast("orders", b"", properties=ENDLESS),
        lambda client, _: client.broadcast("orders", b"", properties={"name": bytes(40_000)}),
    ],
)
@on_virtual_time
async def test_the_client_sends_nothing(call):
    async with serving() as (service, client):
        with pytest.raises(wp.InvalidRequest):
            await call(client, await client.open_channel("orders"))
        sent = (frames.Batch, frames.Subscribe, SendBroadcast)
        assert not [frame for frame in service.seen if isinstance(frame, sent)]
        attaches = [frame for frame in service.seen if isinstance(frame, frames.Attach)]
        assert not any(attach.producer for attach in attaches)


@pytest.mark.parametrize(
    ("kind", "field"), [(SendBroadcast, "properties"), (CreateChannel, "attributes")]
)
def test_the_server_counts_a_list_before_it_converts_it(kind, field):
    method = UNARY[kind]
    message = method.request_message()
    getattr(message, field).add()
    item = message.SerializeToString()
    assert len(getattr(method.parse_request(item * LIST_VALUES_MAX), field)) == LIST_VALUES_MAX
    with pytest.raises(Refused, match="more than 100000 values"):
        method.parse_request(item * (LIST_VALUES_MAX + 1))
