"""With ``cleanup.policy=compact`` alone, age deletes nothing [C37]."""

import asyncio

import pytest
from tests.unit.kafka.service_kit import a_service, a_store, batch, service_on
from tests.unit.kafka.test_fetch import delete_records

from woodpecker.errors import InvalidRequest
from woodpecker.kafka.api.configs import APPEND, SUBTRACT, TOPIC
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.topics_api import ChangeConfigsRequest, ChangedResource, SettingChange
from woodpecker.streaming.coordinator.changing import Changes
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.requests import CreateChannel
from woodpecker.testing.virtual import on_virtual_time

COMPACT = {"cleanup.policy": "compact", "retention.ms": "2000"}


async def fill(client, topic="t"):
    for index in (0, 1):
        assert not (await client.produce(topic, batch(b"old"), index)).error_code
    await asyncio.sleep(15)


async def values(service, topic="t"):
    return [await service.values(topic, index) for index in (0, 1)]


@pytest.mark.parametrize(
    ("policy", "kept"),
    [
        ("compact", [b"old"]),
        (" compact, compact", [b"old"]),
        ("", [b"old"]),
        ("compact,delete", []),
        ("delete", []),
    ],
)
@on_virtual_time
async def test_age_deletes_only_if_the_policy_includes_delete(policy, kept):
    async with a_service() as service:
        client = service.connect()
        settings = COMPACT | {"cleanup.policy": policy}
        assert not (await client.create("t", settings, partitions=2)).error_code
        await fill(client)
        assert await values(service) == [kept, kept]
        assert await client.settings("t") == settings


@on_virtual_time
async def test_a_change_of_policy_turns_retention_off_and_on_again():
    async with a_service() as service:
        client = service.connect()
        await client.create("t", {"retention.ms": "2000"}, partitions=2)
        await fill(client)
        assert await values(service) == [[], []]
        assert not (await client.alter("t", {"cleanup.policy": "compact"})).error_code
        assert await values(service) == [[], []], "the start does not move back"
        await fill(client)
        assert not (await client.alter("t", {"retention.ms": "1000"})).error_code
        await asyncio.sleep(15)
        assert await values(service) == [[b"old"], [b"old"]]
        assert not (await client.alter("t", {"cleanup.policy": None})).error_code
        await asyncio.sleep(15)
        assert await values(service) == [[], []]
        assert await client.settings("t") == {"retention.ms": "1000"}


@on_virtual_time
async def test_subtracting_the_only_policy_keeps_everything_until_it_is_added_again():
    async def change(operation):
        one = SettingChange(name="cleanup.policy", config_operation=operation, value="delete")
        topic = ChangedResource(resource_type=TOPIC, resource_name="t", configs=[one])
        (answer,) = (await client.ask(ChangeConfigsRequest(resources=[topic]))).responses
        assert not answer.error_code

    async with a_service() as service:
        client = service.connect()
        await client.create("t", {"retention.ms": "2000", "retention.bytes": "1"}, partitions=2)
        await change(SUBTRACT)
        await fill(client)
        await fill(client)
        await asyncio.sleep(300)
        assert await values(service) == [[b"old", b"old"]] * 2
        assert (await client.settings("t"))["cleanup.policy"] == ""
        await change(APPEND)
        await asyncio.sleep(15)
        assert await values(service) == [[], []]


@on_virtual_time
async def test_a_null_policy_is_not_taken_for_an_empty_one():
    async with a_service() as service:
        answer = await service.connect().create("t", {"cleanup.policy": None})
        assert answer.error_code == Error.INVALID_CONFIG


async def store_as_the_release_did(service):
    """A topic that has ``compact`` in its record and a retention age in its record and logs."""
    await service.native.create_channel("t", retention_age_s=2, partitions=2, own_log=True)
    await fill(service.connect())
    await service.store_attributes("t", {"cleanup.policy": "compact"})


@on_virtual_time
async def test_a_topic_stored_with_both_settings_is_repaired_after_an_upgrade():
    async with a_store() as store:
        async with service_on(store) as service:
            await store_as_the_release_did(service)
        async with service_on(store) as service:
            await asyncio.sleep(5)
            assert await values(service) == [[b"old"], [b"old"]]
            assert await service.connect().settings("t") == COMPACT
            assert (await service.native.open_channel("t")).retention_age_s is None
            leaders = [owner.serving for owner in service.node.owners.values()]
            channels = [
                one for leader in leaders for one in leader.sequencer.fold.vchannels.values()
            ]
            assert [one.retention_age_s for one in channels] == [None, None]


@pytest.mark.deep
@on_virtual_time
async def test_nothing_is_hidden_or_trimmed_before_the_repair():
    """The coordinator may be slow to find the topic, or still be of the older version."""
    async with a_service() as service:
        await store_as_the_release_did(service)
        await service.native.create_channel("plain", retention_age_s=2, own_log=True)
        client = service.connect()
        for _ in range(3):
            for topic, index in ("t", 0), ("t", 1), ("plain", 0):
                await client.produce(topic, batch(b"new"), index)
            await asyncio.sleep(62)
        trimmed = {
            channel.name: owner.serving.earliest > 0
            for owner in service.node.owners.values()
            for channel in owner.serving.sequencer.fold.vchannels.values()
        }
        assert trimmed == {"t": False, "t:1": False, "plain": True}
        # A broker of the new version has not seen the topic before.
        service.context.partitions._led.clear()
        assert await values(service) == [[b"old", b"new", b"new", b"new"]] * 2


@on_virtual_time
async def test_the_coordinator_corrects_what_an_older_broker_asks_for():
    async with a_service() as service:
        attributes = (("kafka.cleanup.policy", "compact"),)
        request = CreateChannel(
            name="t", request="r", retention_age_s=2, attributes=attributes, partitions=2
        )
        made = await service.context.topics.ask(request, "create")
        assert made.retention_age_s is None
        assert await service.connect().settings("t") == COMPACT


@on_virtual_time
async def test_a_retention_age_for_a_compacted_channel_is_refused_by_name():
    async with a_service() as service:
        await service.connect().create("t", COMPACT)
        with pytest.raises(InvalidRequest, match=r"kafka\.cleanup\.policy=compact,delete"):
            await service.native.alter_channel("t", retention_age_s=60)
        both = {"kafka.cleanup.policy": "compact,delete"}
        channel = await service.native.alter_channel("t", retention_age_s=60, attributes=both)
        assert channel.retention_age_s == 60
        assert (await service.connect().settings("t"))["retention.ms"] == "60000"


@pytest.mark.parametrize("value", ["-1", "0", "1500", str(2**63 - 1)])
@on_virtual_time
async def test_retention_is_described_exactly_as_it_was_given(value):
    async with a_service() as service:
        client = service.connect()
        await client.create("made", {"retention.ms": value})
        await client.create("changed", {"retention.ms": "5000"})
        await client.alter("changed", {"retention.ms": value})
        for topic in ("made", "changed"):
            assert await client.settings(topic) == {"retention.ms": value}


@on_virtual_time
async def test_the_longest_retention_that_the_release_stored_is_described_as_a_long():
    async with a_service() as service:
        request = CreateChannel(name="t", request="r", retention_age_s=9223372036854776)
        await service.context.topics.ask(request, "create")
        assert await service.connect().settings("t") == {"retention.ms": str(2**63 - 1)}


@on_virtual_time
async def test_setting_compact_undoes_an_interrupted_change_to_delete(monkeypatch):
    tell_leader = Changes._tell_leader

    async def crash_at_the_first_partition(self, record, age_s):
        if not record.topic:
            raise Refused(Refusal(kind=ErrorCode.INVALID, message="the coordinator has crashed"))
        await tell_leader(self, record, age_s)

    async with a_service() as service:
        client = service.connect()
        await client.create("t", COMPACT, partitions=2)
        with monkeypatch.context() as patch:
            patch.setattr(Changes, "_tell_leader", crash_at_the_first_partition)
            assert (await client.alter("t", {"cleanup.policy": "delete"})).error_code
        await client.alter("t", {"cleanup.policy": "compact"})
        leaders = [owner.serving for owner in service.node.owners.values()]
        channels = [one for leader in leaders for one in leader.sequencer.fold.vchannels.values()]
        assert [one.retention_age_s for one in channels] == [None, None]


@pytest.mark.deep
@pytest.mark.parametrize("change", [{"retention.ms": "86400000"}, {"cleanup.policy": "compact"}])
@on_virtual_time
async def test_a_longer_retention_saves_old_messages_that_the_start_has_not_passed(change):
    async with a_service() as service:
        client, sent = service.connect(), [b"%d" % number for number in range(100)]
        await client.create("t", {"retention.ms": "2000"})
        for value in sent:
            await client.produce("t", batch(value))
        await asyncio.sleep(15)
        await client.alter("t", change)
        await asyncio.sleep(15)
        async with asyncio.timeout(10):
            partition = await service.context.partitions.open("t", 0)
            assert (await partition.fetch(0, 1 << 20, 1_000)).batches
        assert await service.values("t") == sent


@pytest.mark.parametrize("policy", ["compact", " compact, compact", "compact,delete", "delete", ""])
@on_virtual_time
async def test_delete_records_spares_a_topic_that_is_only_compacted(policy):
    async with a_service() as service:
        client = service.connect()
        await client.create("t", {"cleanup.policy": policy}, partitions=2)
        await fill(client)
        error, kept = (Error.POLICY_VIOLATION, [b"old"]) if policy.endswith("compact") else (0, [])
        for index in (0, 1):
            assert (await delete_records(client, index, -1)).error_code == error
        assert await values(service) == [kept, kept]


@on_virtual_time
async def test_delete_records_follows_the_policy_which_a_native_trim_ignores():
    async with a_service() as service:
        client = service.connect()
        await client.create("t", partitions=2)
        await fill(client)
        channel = await service.native.alter_channel("t", compact=True)
        assert (await delete_records(client, 1, -1)).error_code == Error.POLICY_VIOLATION
        (message,) = [one async for one in channel.partition(0).consume("earliest", end="tail")]
        await channel.partition(0).trim(message.position.after())
        assert await values(service) == [[], [b"old"]]
        await service.native.alter_channel("t", compact=False)
        assert (await delete_records(client, 1, -1)).low_watermark == 1
