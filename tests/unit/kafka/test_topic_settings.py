"""Each topic setting is applied, harmless, shown as not enforced, or refused by name."""

import asyncio

import pytest
from tests.unit.kafka.service_kit import a_service, a_store, batch, service_on

from woodpecker.kafka.api.configs import TOPIC
from woodpecker.kafka.wire import topics_api
from woodpecker.kafka.wire.errors import Error
from woodpecker.streaming.codec import kafka_records
from woodpecker.testing.virtual import on_virtual_time

HOUR_MS = 3_600_000
STRICT = {"max.message.bytes": "1000", "message.timestamp.type": "LogAppendTime"}


async def caveats(client, topic="t"):
    described = await client.described(topic)
    return {name for name, one in described.items() if "ot enforced" in (one.documentation or "")}


async def errors(client, data):
    return [(await client.produce("t", data, index)).error_code for index in (0, 1)]


@pytest.mark.parametrize(
    ("name", "value", "hint"),
    [
        ("retention.msec", "1000", "retention.ms?"),
        ("log.retention.ms", "1000", "retention.ms?"),
        ("retention.ms", str(2**63), "9223372036854775807"),
        ("retention.ms", "7d", "number"),
        ("retention.ms", "9" * 5_000, "number"),
        ("retention.bytes", "1GB", "number"),
        ("cleanup.policy", "shred", "compact"),
        ("cleanup.policy", ",", "compact"),
        ("max.message.bytes", "-1", "number"),
        ("message.timestamp.type", "Now", "LogAppendTime"),
        ("min.cleanable.dirty.ratio", "nan", "0 to 1"),
        ("woodpecker.own.log", "yes", "true"),
        ("confluent.value.schema.validation", "true", "Unknown topic config name"),
        ("min.insync.replicas", "many", "number"),
        ("message.timestamp.difference.max.ms", "1000", "message.timestamp.before.max.ms"),
    ],
    ids=lambda value: value[:20],
)
@on_virtual_time
async def test_a_setting_that_cannot_mean_what_was_intended_is_refused(name, value, hint):
    async with a_service() as service:
        client = service.connect()
        await client.create("old")
        for validate_only in (True, False):
            created = await client.create("t", {name: value}, validate_only=validate_only)
            altered = await client.alter("old", {name: value}, validate_only=validate_only)
            for answer in created, altered:
                assert answer.error_code == Error.INVALID_CONFIG
                assert name in answer.error_message
                assert hint in answer.error_message
        assert await service.native.list_channels() == ["old"]
        assert await client.settings("old") == {}


@on_virtual_time
async def test_what_an_older_version_stored_without_enforcing_it_is_shown_so(caplog):
    stored = {
        "message.timestamp.difference.max.ms": "1000",
        "confluent.value.schema.validation": "true",
        "min.insync.replicas": "many",
    }
    given = {"max.message.bytes": "100000000", "retention.ms": " 5000", "compression.type": "zstd"}
    async with a_service() as service:
        client = service.connect()
        assert not (await client.create("t", given)).error_code
        assert {name for name in given if name in caplog.text} == {"max.message.bytes"}
        await service.store_attributes("t", stored)
        assert await client.settings("t") == stored | given
        assert await caveats(client) == {*stored, "max.message.bytes"}
        assert not (await client.alter("t", stored | {"max.message.bytes": "1000"})).error_code
        assert await caveats(client) == set(stored)


@on_virtual_time
async def test_the_size_limit_applies_to_every_partition_as_soon_as_it_is_changed():
    async with a_service() as service:
        client, large = service.connect(), batch(bytes(2_000))
        await client.create("t", {"max.message.bytes": str(len(large) - 1)}, partitions=2)
        assert await errors(client, large) == [Error.MESSAGE_TOO_LARGE] * 2
        assert "max.message.bytes" in (await client.produce("t", large)).error_message
        await client.alter("t", {"max.message.bytes": str(len(large))})
        assert await errors(client, large) == [Error.NONE] * 2
        await client.alter("t", {"max.message.bytes": "100"})
        assert await errors(client, large) == [Error.MESSAGE_TOO_LARGE] * 2
        await service.native.delete_channel("t")
        await client.create("t", partitions=2)
        assert await errors(client, large) == [Error.NONE] * 2


@on_virtual_time
async def test_log_append_time_replaces_the_times_of_the_producer():
    async with a_service() as service:
        client = service.connect()
        await client.create("t", {"message.timestamp.type": "LogAppendTime"})
        now_ms = service.runtime.now_us() // 1000
        times = []
        for sent_ms in 1_000, now_ms + 2 * HOUR_MS:
            answer = await client.produce("t", batch(b"a", b"b", time_ms=sent_ms))
            times += [answer.log_append_time_ms] * 2
            await asyncio.sleep(1)
        assert now_ms <= times[0] < times[2] < now_ms + 2_000
        assert [record.time_ms for record in await service.read("t")] == times
        assert (await client.offset("t", times[0] + 1)).offset == 2
        partition = await service.context.partitions.open("t", 0)
        stored = (await partition.fetch(0, 1, 0)).batches[0].data
        assert kafka_records.check(memoryview(stored)).attributes == 0x08, "with a right checksum"


@pytest.mark.parametrize(
    ("settings", "shift_ms", "error"),
    [
        ({}, 2 * HOUR_MS, Error.INVALID_TIMESTAMP),
        ({}, -2 * HOUR_MS, Error.NONE),
        ({"message.timestamp.after.max.ms": str(2**63 - 1)}, 2 * HOUR_MS, Error.NONE),
        ({"message.timestamp.after.max.ms": "1000"}, 5_000, Error.INVALID_TIMESTAMP),
        ({"message.timestamp.before.max.ms": "60000"}, -5_000, Error.NONE),
        ({"message.timestamp.before.max.ms": "1000"}, -5_000, Error.INVALID_TIMESTAMP),
    ],
)
@on_virtual_time
async def test_the_bounds_on_timestamps_apply_to_every_record(settings, shift_ms, error):
    async with a_service() as service:
        client = service.connect()
        await client.create("t", settings)
        now_ms = service.runtime.now_us() // 1000
        both = [kafka_records.Record(at, now_ms + at * shift_ms, None, b"v") for at in (0, 1)]
        assert (
            await client.produce("t", kafka_records.pack(both, base_offset=0))
        ).error_code == error


@on_virtual_time
async def test_what_the_release_stored_stays_inactive_until_it_is_set_again():
    async with a_store() as store:
        async with service_on(store) as service:
            await service.connect().create("t", partitions=2)
            await service.store_attributes("t", STRICT)
        async with service_on(store) as service:
            client = service.connect()
            await client.alter("t", {"retention.ms": "-1"})
            assert await errors(client, batch(bytes(2_000))) == [Error.NONE] * 2
            assert [record.time_ms for record in await service.read("t")] == [1_000]
            assert await caveats(client) == set(STRICT)
            await client.alter("t", {"max.message.bytes": "1000"})
            assert await errors(client, batch(bytes(2_000))) == [Error.MESSAGE_TOO_LARGE] * 2
            assert await caveats(client) == {"message.timestamp.type"}


@on_virtual_time
async def test_a_tool_may_send_back_whatever_the_release_stored():
    stored = {"retention.msec": "5", "max.message.bytes": "lots", "woodpecker.own.log": "false"}
    async with a_service() as service:
        client = service.connect()
        await client.create("t", STRICT)
        await service.store_attributes("t", stored)
        configs = [topics_api.TopicSetting(name=k, value=v) for k, v in stored.items()]
        one = topics_api.AlteredResource(resource_type=TOPIC, resource_name="t", configs=configs)
        answer = await client.ask(topics_api.AlterConfigsRequest(resources=[one]))
        assert not answer.responses[0].error_code
        assert await client.settings("t") == stored
        assert (await client.produce("t", batch(bytes(2_000)))).log_append_time_ms == -1
        assert await service.values("t") == [bytes(2_000)]
        refused = await client.alter("t", {"woodpecker.own.log": "true"})
        assert "when the topic is created" in refused.error_message
