"""Partitions that are added through Kafka inherit subscriptions too."""

from tests.unit.kafka.service_kit import a_service, batch
from tests.unit.kafka.share_kit import Sharer, configure, progress

from woodpecker.testing.virtual import on_virtual_time


@on_virtual_time
async def test_partitions_that_kafka_adds_inherit_share_groups_and_subscriptions():
    async with a_service() as service:
        client = service.connect()
        await client.create("t")
        await configure(client, {"share.delivery.count.limit": "2"})
        await Sharer(client).heartbeat()
        channel = await service.native.open_channel("t")
        async with channel.subscribe("s", start="latest") as reader:
            await service.context.topics.grow("t", 2)
            await client.produce("t", batch(b"early"), 1)
            assert (await anext(reader)).payload == b"early"
        assert await progress(client) == [(0, 0), (0, 1)]
        assert (await channel.partition(1).describe_queue("g")).max_deliveries == 2
