"""A topic's policy reaches the log of every partition, and only when somebody asks for it [C65]."""

import asyncio
from dataclasses import replace

import pytest
from tests.unit.kafka.service_kit import a_service, a_store, batch, service_on

from woodpecker.errors import InvalidRequest
from woodpecker.kafka.topics.topic_settings import caveats_of, inactive_settings
from woodpecker.kafka.wire import topics_api
from woodpecker.kafka.wire.errors import Error
from woodpecker.streaming import Compaction, Message
from woodpecker.streaming.client.connection.calls import ask_owner
from woodpecker.streaming.codec import kafka_records
from woodpecker.streaming.codec.kafka_records import Record, pack
from woodpecker.streaming.codec.records import CATALOG_HEAD, FEATURES, VCHANNELS
from woodpecker.streaming.coordinator import changing
from woodpecker.streaming.coordinator.changing import Changes
from woodpecker.streaming.core.archive.records import DEFAULT_POLICY
from woodpecker.streaming.core.channels.topic_attributes import PREFIX
from woodpecker.streaming.core.records import Features
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.requests import GetReadPoint
from woodpecker.testing.virtual import on_virtual_time

KEYLESS = pack([Record(0, 1_000, b"k", b"v"), Record(1, 1_000, None, b"v")], base_offset=0)


def in_logs(service, *fields):
    """The fields of the policy that each channel has in its log."""
    folds = [owner.serving.sequencer.fold for owner in service.node.owners.values()]
    policies = [fold.policies.of(vcid) for fold in folds for vcid in fold.vchannels]
    return [tuple(getattr(one, name) for name in fields) for one in policies]


def kept(service):
    return in_logs(service, "compact", "retention_bytes")


async def record_of(service):
    return (await service.records.load(VCHANNELS.key("t"))).record


@on_virtual_time
async def test_kafkas_requests_set_the_policy_of_every_partition():
    async with a_service() as service:
        client = service.connect()
        settings = {
            "cleanup.policy": "compact",
            "retention.bytes": "99",
            "delete.retention.ms": "5",
        }
        assert not (await client.create("t", settings, partitions=3)).error_code
        assert (
            in_logs(service, "compact", "delete", "delete_retention_ms") == [(True, False, 5)] * 3
        )
        assert kept(service) == [(True, None)] * 3, "size deletes nothing under compact alone"
        await client.alter("t", {"cleanup.policy": "delete,compact"})
        grown = topics_api.GrownTopic(name="t", count=5)
        await client.ask(topics_api.CreatePartitionsRequest(topics=[grown], timeout_ms=9_000))
        assert kept(service) == [(True, 99)] * 5
        assert caveats_of(await record_of(service)) == {}
        only = [topics_api.TopicSetting(name="retention.bytes", value="7")]
        whole = topics_api.AlteredResource(resource_type=2, resource_name="t", configs=only)
        await client.ask(topics_api.AlterConfigsRequest(resources=[whole]))
        assert kept(service) == [(False, 7)] * 5
        await client.alter("t", {"retention.bytes": None})
        assert kept(service) == [(False, None)] * 5
        assert (await record_of(service)).attributes == (("kafka-default.retention.ms", "-1"),)


@on_virtual_time
async def test_native_options_change_only_what_they_name():
    async with a_service() as service:
        native, client = service.native, service.connect()
        channel = await native.create_channel("t", partitions=2, compact=Compaction(min_lag_ms=9))
        assert channel.compaction == Compaction(
            min_lag_ms=9, max_lag_ms=0, min_dirty_ratio=0.5, delete_retention_ms=86_400_000
        )
        assert (await client.settings("t"))["cleanup.policy"] == "compact"
        with pytest.raises(InvalidRequest, match="size deletes nothing"):
            await native.alter_channel("t", retention_bytes=50)
        channel = await native.alter_channel("t", compact=True, retention_bytes=50)
        assert (channel.retention_bytes, channel.compaction.min_lag_ms) == (50, 9)
        assert kept(service) == [(True, 50)] * 2
        await native.alter_channel("t", compact=False, retention_age_s=60)
        assert kept(service) == [(False, 50)] * 2
        channel = await native.alter_channel("t", compact=True, retention_bytes=0)
        assert (channel.retention_age_s, kept(service)) == (60, [(True, None)] * 2)


@on_virtual_time
async def test_turning_compaction_off_natively_starts_no_retention():
    async with a_service() as service:
        dormant = {"cleanup.policy": "compact", "retention.ms": "1000", "retention.bytes": "1"}
        await service.connect().create("t", dormant)
        channel = await service.native.alter_channel("t", compact=False)
        assert (channel.retention_age_s, kept(service)) == (None, [(False, None)])


@pytest.mark.parametrize(
    "options", [{"compact": "yes"}, {"retention_bytes": -1}, {"retention_bytes": "1GB"}]
)
@on_virtual_time
async def test_a_wrong_option_is_refused_by_name(options):
    async with a_service() as service:
        with pytest.raises(InvalidRequest, match=next(iter(options))):
            await service.native.create_channel("t", **options)


@on_virtual_time
async def test_settings_that_an_older_release_has_only_stored_stay_inactive():
    settings = {"cleanup.policy": "compact,delete", "retention.bytes": "10"}
    async with a_store() as store:
        async with service_on(store) as service:
            await service.native.create_channel("t", partitions=2)
        # Below feature level 3, settings got no mark and the logs no policy.
        stored = tuple((PREFIX + name, value) for name, value in settings.items())
        await service.records.change(
            VCHANNELS.key("t"), lambda old: replace(old, attributes=stored)
        )
        await service.records.change(CATALOG_HEAD, lambda old: replace(old, pages=None))
        await service.records.change(FEATURES, lambda _: Features(level=2))
        async with service_on(store) as service:
            client = service.connect()
            channel = await service.native.open_channel("t")
            await service.native.alter_channel("t", partitions=3, attributes=channel.attributes)
            assert not (await client.produce("t", KEYLESS)).error_code
            assert kept(service) == [(False, None)] * 3
            assert inactive_settings(await record_of(service)) == settings
            await client.alter("t", {"cleanup.policy": "compact,delete"})
            assert kept(service) == [(True, None)] * 3
            assert inactive_settings(await record_of(service)) == {"retention.bytes": "10"}


@on_virtual_time
async def test_a_size_that_was_stored_natively_stays_inactive():
    async with a_service() as service:
        await service.native.create_channel("t")
        await service.records.change(VCHANNELS.key("t"), lambda r: replace(r, retention_bytes=10))
        channel = await service.native.alter_channel("t", compact=True)
        assert (channel.retention_bytes, kept(service)) == (None, [(True, None)])
        assert inactive_settings(await record_of(service)) == {"retention.bytes": "10"}
        await service.native.alter_channel("t", retention_bytes=0)
        assert inactive_settings(await record_of(service)) == {}


@on_virtual_time
async def test_an_inactive_setting_counts_only_where_it_keeps_more():
    async with a_service() as service:
        await service.native.create_channel("t")
        stored = {"min.compaction.lag.ms": "77", "delete.retention.ms": "1"}
        await service.store_attributes("t", stored)
        await service.native.alter_channel("t", compact=True)
        assert in_logs(service, "min_compaction_lag_ms", "delete_retention_ms") == [
            (77, 86_400_000)
        ]


@pytest.mark.parametrize("is_restarted", [False, True])
@on_virtual_time
async def test_an_interrupted_change_is_finished_in_every_partition(monkeypatch, is_restarted):
    send_policy, delayed = changing.send_policy, []

    async def crash_half_way(owners, partitions, policy):
        await send_policy(owners, partitions[:1], policy)
        delayed.append((owners, partitions, policy))
        raise Refused(Refusal(kind=ErrorCode.INVALID, message="the coordinator has crashed"))

    async def check(service):
        await asyncio.sleep(10)
        assert kept(service) == [(True, None)] * 2
        assert (await service.native.open_channel("t")).compaction is not None
        assert not (await record_of(service)).is_policy_unsettled

    async with a_store() as store:
        async with service_on(store) as service:
            client = service.connect()
            await client.create("t", partitions=2)
            with monkeypatch.context() as patch:
                patch.setattr(changing, "send_policy", crash_half_way)
                assert (await client.alter("t", {"cleanup.policy": "compact"})).error_code
            assert sorted(kept(service)) == [(False, None), (True, None)]
            if not is_restarted:
                await check(service)
                with pytest.raises(Refused, match="later change"):
                    await send_policy(*delayed[0])
                await check(service)
                return
            monkeypatch.setattr(Changes, "repair", lambda *_: asyncio.sleep(0))
        monkeypatch.undo()
        async with service_on(store) as service:
            await check(service)


@on_virtual_time
async def test_setting_a_policy_again_corrects_a_log_that_was_restored_from_another_moment():
    async with a_service() as service:
        await service.native.create_channel("t", compact=True)
        earlier, unchanged = await record_of(service), in_logs(service, "version")
        await service.native.alter_channel("t", compact=True, partitions=2)
        assert in_logs(service, "version") == unchanged * 2, "a running compaction goes on"
        for size in (1, 2, 3):
            await service.native.alter_channel("t", compact=False, retention_bytes=size)
        await service.records.change(VCHANNELS.key("t"), lambda _: replace(earlier, partitions=2))
        await asyncio.sleep(1)
        await service.native.alter_channel("t", compact=True)
        assert kept(service) == [(True, None)] * 2


@on_virtual_time
async def test_a_topic_without_a_policy_writes_none():
    async with a_service() as service:
        client = service.connect()
        await client.create("t", {"cleanup.policy": "delete", "retention.bytes": "-1"})
        await client.alter("t", {"delete.retention.ms": "5"})
        assert in_logs(service, "version", "delete") == [(DEFAULT_POLICY.version, True)]


@on_virtual_time
async def test_a_message_without_a_key_is_refused_while_compaction_is_on():
    async with a_service() as service:
        client = service.connect()
        channel = await service.native.create_channel("t")
        async with channel.producer() as producer:
            assert not (await client.produce("t", KEYLESS)).error_code
            await service.native.alter_channel("t", compact=True)
            assert (await client.produce("t", KEYLESS)).error_code == Error.INVALID_RECORD
            assert not (await client.produce("t", batch(b"v"))).error_code
            large = bytes(5 << 20)
            for payload in (b"v", large):
                with pytest.raises(InvalidRequest, match="every message needs a key"):
                    await producer.send(payload)
                await producer.send(payload, key="k")
            await service.native.alter_channel("t", compact=False)
            await producer.send(b"v")
            assert not (await client.produce("t", KEYLESS)).error_code


@on_virtual_time
async def test_both_kinds_of_consumers_tell_a_tombstone_from_an_empty_value():
    async with a_service() as service:
        channel = await service.native.create_channel("t", compact=True)
        async with channel.producer() as producer:
            await producer.delete("k")
            await producer.send(b"", key="k")
            with pytest.raises(InvalidRequest, match="needs a key"):
                await producer.delete("")
            async with producer.transaction() as transaction:
                await transaction.send(Message.tombstone("k"))
        await service.connect().produce("t", batch(None, b""))
        assert await service.values("t") == [None, b"", None, None, b""]
        found = [message.is_tombstone async for message in channel.consume(end="tail")]
        assert found == [True, False, True, True, False]


@on_virtual_time
async def test_words_are_appended_to_and_subtracted_from_the_cleanup_policy():
    async def change(operation, value, name="cleanup.policy"):
        one = topics_api.SettingChange(name=name, value=value, config_operation=operation)
        topic = topics_api.ChangedResource(resource_type=2, resource_name="t", configs=[one])
        answer = await client.ask(topics_api.ChangeConfigsRequest(resources=[topic]))
        return answer.responses[0].error_code, (await client.settings("t"))["cleanup.policy"]

    append, subtract = 2, 3
    async with a_service() as service:
        client = service.connect()
        await client.create("t")
        assert await change(append, "compact") == (0, "delete,compact")
        assert await change(append, "compact, delete") == (0, "delete,compact")
        assert await change(subtract, "delete") == (0, "compact")
        assert in_logs(service, "compact", "delete") == [(True, False)]
        for wrong in [(append, "x"), (append, "1", "retention.ms")]:
            assert await change(*wrong) == (Error.INVALID_CONFIG, "compact")
        assert await change(subtract, "compact") == (0, "")
        assert in_logs(service, "compact", "retention_bytes") == [(False, None)]


@on_virtual_time
async def test_the_keys_of_a_large_batch_are_checked_while_other_requests_are_served(monkeypatch):
    monkeypatch.setattr(kafka_records, "STEP_RECORDS", 1)
    monkeypatch.setattr(kafka_records, "PART_WORK", 250)
    records = [Record(at, 1_000, b"k" if at < 999 else None, b"") for at in range(1_000)]
    read, turns = kafka_records._read_part, []

    def counting(*args):
        if not turns or turns[-1].done():
            turns.append(asyncio.ensure_future(asyncio.sleep(0)))
        return read(*args)

    monkeypatch.setattr(kafka_records, "_read_part", counting)
    async with a_service() as service:
        client = service.connect()
        await client.create("t", {"cleanup.policy": "compact"})
        answer = await client.produce("t", pack(records, base_offset=0))
        assert answer.error_code == Error.INVALID_RECORD
        assert len(turns) > 50


@on_virtual_time
async def test_a_minimum_lag_above_the_maximum_is_refused_unless_it_was_stored():
    lags = {"min.compaction.lag.ms": "9", "max.compaction.lag.ms": "5"}
    async with a_service() as service:
        native, client = service.native, service.connect()
        assert (await client.create("t", lags)).error_code == Error.INVALID_CONFIG
        with pytest.raises(InvalidRequest, match="lower the minimum"):
            await native.create_channel("t", compact=Compaction(min_lag_ms=9, max_lag_ms=5))
        # Plain attributes are stored without being activated, as release 81fc9c8 stored settings.
        await native.create_channel("t", attributes={f"kafka.{k}": v for k, v in lags.items()})
        assert not (await client.alter("t", lags | {"retention.ms": "5000"})).error_code
        await native.alter_channel("t", compact=True)
        await native.alter_channel("t", compact=Compaction(max_lag_ms=9))
        refused = await client.alter("t", {"max.compaction.lag.ms": "8"})
        assert refused.error_code == Error.INVALID_CONFIG
        with pytest.raises(InvalidRequest, match="lower the minimum"):
            await native.alter_channel("t", compact=Compaction(min_lag_ms=10))


@on_virtual_time
async def test_expired_messages_that_a_subscription_holds_are_counted():
    async with a_service() as service:
        channel = await service.native.create_channel("t", retention_age_s=2)
        async with channel.producer() as producer:
            for _ in range(5):
                await producer.send(b"1234")
        async with channel.subscribe("slow") as messages:
            await messages.ack(await anext(aiter(messages)))
        await asyncio.sleep(5)
        assert (await channel.count()).messages == 4
        request = GetReadPoint(pchannel=channel.pchannel, vcid=channel.vcid)
        point = await ask_owner(service.native.environment, channel.pchannel, request, "size")
        assert point.stored_bytes >= 20
        assert (await channel.trim("latest", dry_run=True)).messages == 0
        for dry_run in (True, False):
            report = await channel.trim("latest", dry_run=dry_run, force=True)
            assert (report.messages, report.bytes, report.behind) == (4, 16, ("slow",))
        assert (await channel.trim("latest")).messages == 0
