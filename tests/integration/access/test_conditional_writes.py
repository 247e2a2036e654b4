"""Conditional writes and their refusals, over the real transports of a secured service."""

import pytest
import pytest_asyncio
from tests.integration.access.access_kit import PAYLOAD, TOPIC, Secured
from tests.unit.streaming.test_conditions import bookmark, outcomes, payloads, rows

import woodpecker as wp

pytestmark = pytest.mark.asyncio(loop_scope="module")

GRANTS = {"write": [("write", "pay.*")], "both": [("read", "pay.*"), ("write", "pay.*")]}


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def service(tmp_path_factory):
    secured = Secured(tmp_path_factory.mktemp("conditions"))
    try:
        await secured.start(GRANTS)
        yield secured
    finally:
        secured.process.cleanup()


async def test_a_writer_who_may_not_read_loses_only_the_calls_with_conditions(service):
    async with service.client("write") as client, service.client("both") as reader:
        async with (await client.open_channel(TOPIC)).producer() as producer:
            since = await producer.send(b"1", key="a")
            _, refused, _ = await outcomes(
                producer.send(b"2", key="b"),
                producer.send(b"lost", key="a", unchanged_since=since),
                producer.send(b"3", key="b"),
            )
            assert type(refused) is wp.InvalidRequest
            assert "unchanged_since also needs the permission to read" in str(refused)
            await producer.send(b"4", key="a")
        found = await payloads(await reader.open_channel(TOPIC))
        assert found == [PAYLOAD] * 3 + [b"1", b"2", b"3", b"4"]


async def test_each_call_gets_its_own_verdict_or_refusal(service):
    async with service.client() as admin, service.client("both") as client:
        await admin.create_channel(name := service.fresh("pay."), partitions=2)
        channel, foreign = (
            await client.open_channel(name),
            await bookmark(await admin.create_channel(service.fresh("other"), partitions=2)),
        )
        keys, since = [f"{number}" for number in range(20)], await bookmark(channel)
        (a, b, *_), (c, *_) = ([k for k in keys if channel.partition_of(k) == n] for n in (1, 0))
        async with channel.producer() as producer:
            several, other, many, (won, _), lost, large = await outcomes(
                producer.send_many(rows(a, c), unchanged_since=since),
                producer.send(b"", key=a, unchanged_since=foreign),
                producer.send(b"", key=a, unchanged_since=since, reads=[b] * 10_000),
                producer.send_many(rows(a, b), unchanged_since=since, reads=[b] * 9_998),
                producer.delete(a, unchanged_since=since),
                producer.send(bytes(4 << 20), key=c, unchanged_since=since, reads="all"),
            )
        assert {type(error) for error in (several, other, many)} == {wp.InvalidRequest}
        assert "must belong to one partition" in str(several)
        assert f"does not belong to '{name}:1'" in str(other)
        assert "the limit is 10000" in str(many)
        assert (lost.position, lost.position.partition, large.partition) == (won, 1, 0)
        assert await payloads(channel.partition(1)) == [a.encode(), b.encode()]
