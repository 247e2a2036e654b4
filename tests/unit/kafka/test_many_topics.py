"""Requests about many topics take far fewer round trips to the store than they have topics."""

import pytest
from tests.unit.kafka.service_kit import a_service

from woodpecker.kafka.api.configs import SET, TOPIC
from woodpecker.kafka.backend.topics import ChannelTopics
from woodpecker.kafka.wire import topics_api as api
from woodpecker.kafka.wire.errors import Error
from woodpecker.log.metadata.memory import MemoryMetadata
from woodpecker.streaming.codec.records import VCHANNELS
from woodpecker.testing.virtual import on_virtual_time

TRIP_MS = 30
NAMES = [f"t{number}" for number in range(100)]


@pytest.fixture
def within(monkeypatch):
    """Delays the store, and fails a request that takes one round trip or more for each topic."""

    async def run(service, request):
        def delayed(call):
            async def later(*args, **more):
                await service.runtime.sleep_ms(TRIP_MS)
                return await call(*args, **more)

            return later

        with monkeypatch.context() as patch:
            for name in ("get", "put", "list"):
                patch.setattr(MemoryMetadata, name, delayed(getattr(MemoryMetadata, name)))
            began_ms = service.runtime.monotonic_ms()
            answer = await request
        assert (service.runtime.monotonic_ms() - began_ms) / TRIP_MS < len(NAMES)
        return answer

    return run


def creation(names, partitions):
    topics = [api.NewTopic(name=n, num_partitions=partitions, replication_factor=1) for n in names]
    return api.CreateTopicsRequest(topics=topics)


def outcomes(topics):
    return [(one.name, one.error_code) for one in topics]


@pytest.mark.deep
@on_virtual_time
async def test_topics_are_created_changed_and_deleted_together(within):
    async with a_service() as service:
        client, done = service.connect(), [(name, Error.NONE) for name in NAMES]
        assert outcomes((await within(service, client.ask(creation(NAMES, 2)))).topics) == done

        other_broker = ChannelTopics(service.native._env)
        assert len(await within(service, other_broker.find(NAMES))) == len(NAMES)

        grow = api.CreatePartitionsRequest(
            topics=[api.GrownTopic(name=n, count=3) for n in NAMES], timeout_ms=30_000
        )
        assert outcomes((await within(service, client.ask(grow))).results) == done

        hour = [api.SettingChange(name="retention.ms", value="3600000", config_operation=SET)]
        changed = [
            api.ChangedResource(resource_type=TOPIC, resource_name=n, configs=hour) for n in NAMES
        ]
        await within(service, client.ask(api.ChangeConfigsRequest(resources=changed)))
        asked = [
            api.AskedResource(
                resource_type=TOPIC, resource_name=n, configuration_keys=["retention.ms"]
            )
            for n in NAMES
        ]
        described = await within(service, client.ask(api.DescribeConfigsRequest(resources=asked)))
        assert [one.configs[0].value for one in described.results] == ["3600000"] * len(NAMES)

        delete = api.DeleteTopicsRequest(topic_names=NAMES, timeout_ms=30_000)
        assert outcomes((await within(service, client.ask(delete))).responses) == done
        assert await service.native.list_channels() == []


@on_virtual_time
async def test_missing_topics_are_created_together_when_a_client_asks_for_them(within):
    async with a_service() as service:
        await service.connect().create("t50")
        request = api.MetadataRequest(topics=[api.MetadataTopic(name=name) for name in NAMES])
        answer = await within(service, service.connect().ask(request))
        assert outcomes(answer.topics) == [(name, Error.NONE) for name in NAMES]


@on_virtual_time
async def test_the_partitions_of_a_topic_are_changed_and_deleted_together(within):
    async with a_service() as service:
        client = service.connect()
        await client.create("t", partitions=len(NAMES))
        assert not (await within(service, client.alter("t", {"retention.ms": "5000"}))).error_code
        answer = await within(
            service, client.ask(api.DeleteTopicsRequest(topic_names=["t"], timeout_ms=30_000))
        )
        assert outcomes(answer.responses) == [("t", Error.NONE)]


@on_virtual_time
async def test_topics_that_are_created_together_use_a_quota_up_exactly(within):
    async with a_service() as service:
        client = service.connect()
        await service.set_quota("t*", channels=141)
        await client.create("taken")
        answer = await within(service, client.ask(creation(NAMES, 2)))
        codes = sorted(one.error_code for one in answer.topics)
        assert codes == [Error.NONE] * 70 + [Error.POLICY_VIOLATION] * 30
        assert len(await service.native.list_channels()) == 71


@on_virtual_time
async def test_channels_are_not_listed_to_create_or_delete_a_small_topic(monkeypatch):
    """In a bucket, each listing goes through the names of all channels."""
    prefixes, listed = [], MemoryMetadata.list

    async def counted(store, prefix, **more):
        prefixes.append(prefix)
        return await listed(store, prefix, **more)

    async with a_service() as service:
        client = service.connect()
        monkeypatch.setattr(MemoryMetadata, "list", counted)
        await client.create("t", partitions=3)
        await client.ask(api.DeleteTopicsRequest(topic_names=["t"], timeout_ms=30_000))
        assert f"{VCHANNELS.prefix}t:" not in prefixes
        assert [one.record.state for one in await service.records.page(VCHANNELS)] == [
            "deleted"
        ] * 3
