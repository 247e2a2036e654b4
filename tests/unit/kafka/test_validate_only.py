"""A request with ``validate_only`` gets the answer that the real request would get."""

import pytest
from tests.unit.kafka.service_kit import a_service

from woodpecker.kafka.wire import topics_api as api
from woodpecker.kafka.wire.errors import Error
from woodpecker.testing.virtual import on_virtual_time

OK, OVER = Error.NONE, Error.POLICY_VIOLATION


async def create(client, counts, validate_only):
    topics = [
        api.NewTopic(name=n, num_partitions=c, replication_factor=1) for n, c in counts.items()
    ]
    request = api.CreateTopicsRequest(topics=topics, validate_only=validate_only)
    return (await client.ask(request)).topics


async def grow(client, counts, validate_only):
    topics = [api.GrownTopic(name=name, count=count) for name, count in counts.items()]
    request = api.CreatePartitionsRequest(
        topics=topics, timeout_ms=30_000, validate_only=validate_only
    )
    return (await client.ask(request)).results


@pytest.mark.deep
@pytest.mark.parametrize(
    ("act", "counts", "codes"),
    [
        (create, {"q.new": 4}, [OK]),
        (create, {"q.new": 5, "free": 9}, [OK, OVER]),
        (create, {"q.new": 3, "q.newer": 3}, [OK, OVER]),
        (create, {"q.new": 9, "q.newer": 4}, [OK, OVER]),
        (create, {"exact": 3}, [OVER]),
        (create, {"q.a": 9}, [Error.TOPIC_ALREADY_EXISTS]),
        (create, {"free": 10_001}, [Error.INVALID_REQUEST]),
        (grow, {"q.a": 6}, [OK]),
        (grow, {"q.a": 7}, [OVER]),
        (grow, {"q.a": 5, "q.b": 4}, [OK, OVER]),
    ],
)
@on_virtual_time
async def test_quotas_on_channels_are_checked(act, counts, codes):
    async with a_service() as service:
        client = service.connect()
        await service.set_quota("q.*", channels=8)
        await service.set_quota("exact", channels=2)
        await create(client, {"q.a": 2, "q.b": 1}, False)
        # Kafka cannot see this name, but the channel counts.
        await service.native.create_channel("q.db:5432")

        tried = await act(client, counts, True)
        assert await service.native.list_channels() == ["q.a", "q.b", "q.db:5432"]
        real = await act(client, counts, False)

        for answers in (real, tried):
            assert sorted(one.error_code for one in answers) == codes
        assert all(
            "each partition counts" in one.error_message for one in tried if one.error_code == OVER
        )
