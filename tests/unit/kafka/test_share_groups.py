"""The members, settings and administration of share groups."""

import asyncio
from contextlib import asynccontextmanager

import pytest
from tests.unit.kafka import share_kit as kit
from tests.unit.kafka.consumer_kit import Consumer
from tests.unit.kafka.service_kit import a_service, a_store, batch, service_on
from tests.unit.kafka.share_kit import EARLIEST, Sharer, configure, progress, said
from tests.unit.kafka.test_permissions import two_users

from woodpecker.kafka.api.configs import GROUP, OF_GROUP
from woodpecker.kafka.groups import share_settings
from woodpecker.kafka.wire import groups_api, topics_api
from woodpecker.kafka.wire import share_groups_api as api
from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.kafka.wire.share_fetch_api import ACCEPT
from woodpecker.streaming.auth.authorizer import INSIDE
from woodpecker.streaming.core.access import users
from woodpecker.streaming.core.groups import share as share_groups
from woodpecker.streaming.metadata.access import AccessRecords
from woodpecker.testing.virtual import on_virtual_time

RESET, LOCK = "share.auto.offset.reset", "share.record.lock.duration.ms"


@asynccontextmanager
async def a_topic():
    """The topic t has one message."""
    async with a_service() as service:
        client = service.connect()
        await client.create("t")
        await client.produce("t", batch(b"old"))
        yield service, client


async def listed(client, **filters):
    answer = await client.ask(groups_api.ListGroupsRequest(**filters), 5)
    return [(one.group_id, one.group_type, one.group_state) for one in answer.groups]


async def settings_of(client):
    one = topics_api.AskedResource(resource_type=GROUP, resource_name="g")
    (result,) = (await client.ask(topics_api.DescribeConfigsRequest(resources=[one]))).results
    return {one.name: one.value for one in result.configs if one.config_source == OF_GROUP}


@pytest.mark.deep
@pytest.mark.parametrize(
    ("reset", "first"),
    [(None, 2), ("earliest", 0), ("by_duration:PT1M", 1), ("by_duration:P1D", 0)],
)
@on_virtual_time
async def test_a_group_begins_where_its_setting_says(reset, first):
    async with a_topic() as (_, client):
        await asyncio.sleep(70)
        await client.produce("t", batch(b"new"))
        await configure(client, {RESET: reset})
        await Sharer(client).heartbeat()
        assert await progress(client) == [(first, 2 - first)]


@on_virtual_time
async def test_partitions_that_are_added_are_read_from_their_start_even_after_a_restart():
    async with a_store() as store:
        async with service_on(store) as service:
            client = service.connect()
            await client.create("t")
            await Sharer(client).heartbeat()
            await service.context.topics.grow("t", 2)
            await client.produce("t", batch(b"early"), 1)
        async with service_on(store) as service:
            member = await Sharer(service.connect()).heartbeat()
            assert await member.take(max_wait_ms=9_000) == [(b"early", 1)]


@on_virtual_time
async def test_a_topic_grows_under_an_ordered_queue_once_its_jobs_are_finished():
    grown = [topics_api.GrownTopic(name="t", count=2)]
    request = topics_api.CreatePartitionsRequest(topics=grown, timeout_ms=9_000)
    async with a_topic() as (service, client):
        channel = await service.native.open_channel("t")
        async with channel.subscribe("g", shared=True, ordered="key") as jobs:
            assert (await client.ask(request)).results[0].error_code == Error.INVALID_REQUEST
            await jobs.ack(await anext(jobs))
        assert (await client.ask(request)).results[0].error_code == Error.NONE


@on_virtual_time
async def test_a_new_partition_of_a_native_queue_gets_its_settings_and_loses_nothing():
    async with a_topic() as (service, client):
        channel = await service.native.open_channel("t")
        async with channel.subscribe("g", shared=True, dead_letters="dead", ordered="key"):
            pass
        await service.native.alter_channel("t", partitions=2, force=True)
        await client.produce("t", batch(b"early"), 1)
        await Sharer(client).heartbeat()
        assert await progress(client) == [(0, 1), (0, 1)]
        folds = [one.serving.sequencer.fold for one in service.node.owners.values()]
        (settings,) = {row.settings for fold in folds for row in fold.queues.values()}
        assert (settings.dead_letters, settings.is_ordered, settings.holds) == ("dead", True, True)


@on_virtual_time
async def test_a_group_id_that_cannot_name_a_queue_creates_nothing():
    async with a_topic() as (_, client):
        assert (await Sharer(client, group="ä" * 128).send()).error_code == Error.INVALID_REQUEST
        assert await listed(client) == []
        assert (await Sharer(client, group="my jobs/ä").heartbeat()).assigned


@on_virtual_time
async def test_a_member_gets_new_topics_and_partitions_and_is_removed_when_it_is_silent():
    async with a_topic() as (service, client):
        await configure(client, {"share.session.timeout.ms": "9000"})
        member = await Sharer(client, topics=["t", "u"]).heartbeat()
        assert (await member.send()).assignment is None
        await client.create("u")
        await service.context.topics.grow("t", 2)
        await asyncio.sleep(8)
        assert list((await member.heartbeat()).assigned.values()) == [[0, 1], [0]]
        (shown,) = (await kit.described(client)).members
        assert [one.topic_name for one in shown.assignment.topic_partitions] == ["t", "u"]
        assert await listed(client) == [("g", "share", "Stable")]
        await asyncio.sleep(10)
        assert await listed(client, types_filter=["Share"]) == [("g", "share", "Empty")]
        assert await listed(client, types_filter=["consumer"]) == []


@on_virtual_time
async def test_settings_reach_the_queues_of_a_running_group_and_can_be_taken_back():
    async with a_topic() as (_, client):
        member = await Sharer(client).heartbeat()
        await configure(client, {LOCK: "2000", "share.heartbeat.interval.ms": "500"})
        assert (await member.send()).heartbeat_interval_ms == 500
        assert (await member.fetch()).acquisition_lock_timeout_ms == 2_000
        await configure(client, {LOCK: None})
        await member.heartbeat()
        assert (await member.fetch()).acquisition_lock_timeout_ms == 30_000
        assert await settings_of(client) == {"share.heartbeat.interval.ms": "500"}
        refused = await configure(client, {"consumer.session.timeout.ms": "50000"})
        assert refused.error_code == Error.INVALID_CONFIG


@pytest.mark.parametrize(
    ("name", "value"),
    [
        *((RESET, f"by_duration:{text}") for text in ("", "P", "PT", "P1DT", "-PT1H", "PT1H1D")),
        (RESET, "none"),
        (LOCK, "999"),
        (LOCK, "2000000000"),
        (LOCK, "1e4"),
        ("share.delivery.count.limit", "0"),
        ("share.isolation.level", ""),
        ("share.heartbeat.interval.ms", "45000"),
        ("share.partition.max.record.locks", "100"),
    ],
)
def test_a_wrong_setting_is_refused_by_name(name, value):
    with pytest.raises(KafkaRefusal, match=name):
        share_settings.check({name: value}, {})


def test_a_duration_counts_back_from_now():
    settings = {RESET: "by_duration:P1DT1H1M1.5S"}
    assert share_settings.start_of(settings, 100_000_000) == 100_000_000 - 90_061_500


@on_virtual_time
async def test_only_an_empty_group_is_reset_or_deleted():
    async with a_topic() as (service, client):
        assert await kit.reset(client, 0) == Error.NONE
        assert await kit.reset(client, 0, index=1) == Error.UNKNOWN_TOPIC_OR_PARTITION
        member = await Sharer(client).heartbeat()
        assert await member.take() == [(b"old", 1)]
        await member.acknowledge(said(0, 0, ACCEPT))
        without = api.DeleteShareOffsetsRequest(
            group_id="g", topics=[api.ShareTopicName(topic_name="t")]
        )
        assert await kit.reset(client, 0) == await kit.delete(client) == Error.NON_EMPTY_GROUP
        assert (await client.ask(without)).error_code == Error.NON_EMPTY_GROUP
        await member.leave()
        assert await progress(client) == [(1, 0)]
        assert await kit.reset(client, 0) == Error.NONE
        assert await progress(client) == [(0, 1)]
        assert (await client.ask(without)).responses[0].error_code == Error.NONE
        assert await progress(client) == []
        await configure(client, EARLIEST)
        await (await Sharer(client).heartbeat()).leave()
        assert await kit.delete(client) == Error.NONE
        assert (await listed(client), await settings_of(client)) == ([], {})
        assert not any(one.serving.sequencer.fold.queues for one in service.node.owners.values())
        assert (await Consumer(client, "c").heartbeat()).indexes == [0]


@on_virtual_time
async def test_a_group_whose_topic_is_gone_can_be_described_and_deleted():
    async with a_topic() as (service, client):
        await (await Sharer(client).heartbeat()).leave()
        await service.context.topics.delete("t")
        assert await progress(client) == []
        assert await kit.delete(client) == Error.NONE


@on_virtual_time
async def test_kinds_of_groups_do_not_mix(caplog):
    async with a_topic() as (_, client):
        await (await Sharer(client).heartbeat()).leave()
        consumer = Consumer(client, "c")
        assert (await consumer.send()).error_code == Error.GROUP_ID_NOT_FOUND
        assert await consumer.commit(epoch=-1) == Error.GROUP_ID_NOT_FOUND
        join = groups_api.JoinGroupRequest(
            group_id="g",
            session_timeout_ms=10_000,
            member_id="",
            protocol_type="consumer",
            protocols=[groups_api.Protocol(name="range", metadata=b"")],
        )
        assert (await client.ask(join)).error_code == Error.INCONSISTENT_GROUP_PROTOCOL
        assert caplog.text.count("it is a share group") == 2
        assert await Consumer(client, "c", group="h").commit(epoch=-1) == Error.NONE
        refused = await Sharer(client, group="h").send()
        assert refused.error_code == Error.GROUP_ID_NOT_FOUND
        assert "is a consumer group" in refused.error_message


@on_virtual_time
async def test_the_name_of_an_ordinary_subscription_is_refused(caplog):
    async with a_topic() as (service, client):
        async with (await service.native.open_channel("t")).subscribe("g"):
            await Sharer(client).send()
            refused = await Sharer(client).send()
        assert refused.error_code == Error.INVALID_REQUEST
        assert "`woodpecker subscription delete CHANNEL g`" in refused.error_message
        # librdkafka does not show the message, so the server logs it.
        assert caplog.text.count("is an ordinary subscription") == 1


@on_virtual_time
async def test_a_group_is_hidden_from_users_who_may_not_read_its_topics():
    async with two_users() as (_, connect, _):
        pay, lee = connect("pay"), connect("lee")
        member = await Sharer(pay, topics=["pay"]).heartbeat()
        stranger = Sharer(lee, "b", topics=["shared"])
        assert (await stranger.send()).error_code == Error.GROUP_AUTHORIZATION_FAILED
        stranger.assigned = member.assigned
        (topic,) = (await stranger.fetch()).responses
        assert topic.partitions[0].error_code == Error.UNKNOWN_TOPIC_ID
        await member.leave()
        assert (await listed(lee), await progress(lee)) == ([], [])
        assert (await kit.described(lee)).error_code == Error.GROUP_ID_NOT_FOUND
        assert await kit.delete(lee) == Error.GROUP_ID_NOT_FOUND
        assert (await configure(lee, EARLIEST)).error_code == Error.GROUP_AUTHORIZATION_FAILED
        assert (await configure(pay, EARLIEST)).error_code == Error.NONE


@pytest.mark.parametrize("grant", [("use", "g"), ("manage", "shared")])
@on_virtual_time
async def test_changing_anothers_share_group_needs_a_grant_for_its_name_or_manage(grant):
    async with two_users() as (service, connect, _):
        lee = connect("lee")
        offsets = api.DeleteShareOffsetsRequest(
            group_id="g", topics=[api.ShareTopicName(topic_name="shared")]
        )

        async def start():
            member = service.connect()
            member._connection.session.principal = INSIDE
            await (await Sharer(member, topics=["shared"]).heartbeat()).leave()

        async def changes():
            errors = [
                await kit.reset(lee, 0, topic="shared"),
                (await configure(lee, {LOCK: "20000"})).error_code,
                (await lee.ask(offsets)).error_code,
            ]
            # A group without topics has no manager.
            await start()
            return [*errors, await kit.delete(lee)]

        # The setting would reach a native queue of this name as soon as the group reads its topic.
        assert (
            await configure(lee, {LOCK: "20000"})
        ).error_code == Error.GROUP_AUTHORIZATION_FAILED
        assert (await configure(lee, EARLIEST)).error_code == Error.NONE
        await start()
        assert await changes() == [Error.GROUP_AUTHORIZATION_FAILED] * 4
        rules = await AccessRecords(service.records, service.runtime).change(
            lambda old: users.with_user(old, "lee", grants=[users.make_grant(*grant)])
        )
        service.context.authorizer.follow(rules)
        lee = connect("lee")
        assert await changes() == [Error.NONE] * 4


@on_virtual_time
async def test_unused_names_are_limited_and_leave_room_for_groups_that_read(monkeypatch):
    monkeypatch.setattr(share_groups, "GROUPS_MAX", 2)
    monkeypatch.setattr("woodpecker.kafka.backend.groups.home_of", lambda *_: 0)
    async with a_topic() as (_, client):
        assert (await configure(client, EARLIEST)).error_code == Error.NONE
        assert "group delete" in (await configure(client, EARLIEST, "h")).error_message
        idle = await Sharer(client, group="h", topics=["missing"]).send()
        assert "group delete" in idle.error_message
        await (await Sharer(client, group="h").heartbeat()).leave()
        assert "group delete" in (await Sharer(client, group="i").send()).error_message
        assert await kit.reset(client, 0, group="i") == Error.INVALID_REQUEST
        assert (await configure(client, {LOCK: "5000"})).error_code == Error.NONE
        assert await (await Sharer(client).heartbeat()).take() == [(b"old", 1)]
        assert await kit.delete(client, "h") == Error.NONE
        await Sharer(client, group="i").heartbeat()


@on_virtual_time
async def test_the_members_of_an_abandoned_group_do_not_stay_in_memory():
    async with a_topic() as (service, client):
        await Sharer(client).heartbeat()
        state = service.context.share_states.of(service.context.groups.log_of("g"), "g")
        assert state.members
        await asyncio.sleep(120)
        await Sharer(client, group="h").heartbeat()
        assert not state.members


@pytest.mark.parametrize("value", [" 5000\r\n", "\xa05000", "\x1c5000"])
def test_a_number_may_have_any_white_space_around_it(value):
    share_settings.check({LOCK: value}, {})
    assert share_settings.number_of({LOCK: value}, LOCK) == 5000
