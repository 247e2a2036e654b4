"""The cluster's default retention reaches the topics that follow it, and no others [C180]."""

import asyncio

import pytest
from tests.unit.kafka.service_kit import a_service, a_store, batch, service_on
from tests.unit.kafka.test_permissions import two_users
from tests.unit.tools.backup.kit import back_up, restored

from woodpecker.kafka.api.configs import BROKER, DELETE, SET
from woodpecker.kafka.wire import topics_api as api
from woodpecker.kafka.wire.errors import Error
from woodpecker.streaming.codec.records import TOPIC_DEFAULTS
from woodpecker.streaming.coordinator.owners import Owners
from woodpecker.streaming.core.access import users
from woodpecker.streaming.core.records import TopicDefaults
from woodpecker.streaming.requests import CreateChannel
from woodpecker.testing.virtual import on_virtual_time


async def set_default(client, value, name="log.retention.ms", broker="", **more):
    change = api.SettingChange(name=name, value=value, config_operation=SET if value else DELETE)
    one = api.ChangedResource(resource_type=BROKER, resource_name=broker, configs=[change])
    return (await client.ask(api.ChangeConfigsRequest(resources=[one], **more))).responses[0]


def ages(service):
    """Return the age that the logs apply to each partition."""
    folds = [owner.serving.sequencer.fold for owner in service.node.owners.values()]
    return {one.name: one.retention_age_s for fold in folds for one in fold.vchannels.values()}


@on_virtual_time
async def test_only_kafka_topics_without_a_retention_expire():
    async with a_service() as service:
        client, native = service.connect(), service.native
        await client.create("before")
        await client.create("forever", {"retention.ms": "-1"})
        await client.create("compacted", {"cleanup.policy": "compact"})
        await client.create("unlimited")
        await native.alter_channel("unlimited", retention_age_s=0)
        await native.create_channel("native")
        assert (await set_default(client, "5000")).error_code == Error.NONE
        await client.ask(api.MetadataRequest(topics=[api.MetadataTopic(name="automatic")]))
        attributes = (await native.open_channel("before")).attributes
        await native.create_channel("copy", attributes=attributes)
        await set_default(client, "4000")
        names = list(ages(service))
        for name in names:
            await client.produce(name, batch(b"x"))
        await asyncio.sleep(20)
        assert {name for name in names if not await service.values(name)} == {"before", "automatic"}


@on_virtual_time
async def test_a_topic_follows_every_change_unless_it_has_its_own_retention():
    async with a_service() as service:
        client = service.connect()
        await set_default(client, "5000")
        await client.create("t")
        await service.native.alter_channel("t", partitions=2)
        await set_default(client, "9000")
        assert (ages(service), await client.settings("t")) == ({"t": 9, "t:1": 9}, {})
        for change, age_s in [
            ({"cleanup.policy": "compact"}, None),
            ({"cleanup.policy": None}, 9),
            ({"retention.ms": "-1"}, None),
            ({"retention.ms": None}, 9),
        ]:
            await client.alter("t", change)
            assert ages(service) == {"t": age_s, "t:1": age_s}
        await set_default(client, None)
        assert ages(service) == {"t": None, "t:1": None}


@on_virtual_time
async def test_topics_that_are_being_created_or_changed_get_a_new_default(monkeypatch):
    call = Owners.call

    async def slow_call(*arguments):
        await asyncio.sleep(0.5)
        return await call(*arguments)

    async with a_service() as service:
        client = service.connect()
        await set_default(client, "5000")
        await client.create("old", {"retention.ms": "1000"})
        monkeypatch.setattr(Owners, "call", slow_call)
        running = asyncio.gather(
            service.connect().create("new"), service.connect().alter("old", {"retention.ms": None})
        )
        await asyncio.sleep(0.2)
        await set_default(client, "9000")
        await running
        await asyncio.sleep(5)
        assert ages(service) == {"old": 9, "new": 9}


@pytest.mark.usefixtures("no_threads")
@on_virtual_time
async def test_an_interrupted_change_is_finished_after_a_restore(tmp_path):
    async with a_store() as store:
        async with service_on(store) as service:
            await set_default(service.connect(), "5000")
            await service.connect().create("t", partitions=2)
            await service.records.change(TOPIC_DEFAULTS, lambda _: TopicDefaults(retention_ms=9000))
            await back_up(store, tmp_path)
        async with restored(store, tmp_path) as copy, service_on(copy) as service:
            await asyncio.sleep(5)
            assert ages(service) == {"t": 9, "t:1": 9}


@on_virtual_time
async def test_topics_from_before_the_upgrade_keep_their_messages():
    async with a_store() as store, service_on(store) as service:
        client = service.connect()
        # Below feature level 5, no topic was marked as following the default.
        await service._coordinator.assign(CreateChannel(name="old", request="r"))
        await client.create("new")
        await set_default(client, "5000")
        assert ages(service) == {"old": None, "new": 5}


@on_virtual_time
async def test_refused_and_validated_changes_set_nothing():
    async with a_service() as service:
        client = service.connect()
        for arguments, text in [
            (("-2",), "a whole number from -1"),
            (("1", "log.retention.hours"), "log.retention.hours cannot be changed"),
            (("1", "log.retention.ms", "1"), "--entity-default"),
        ]:
            assert text in (await set_default(client, *arguments)).error_message
        assert (await set_default(client, "1", validate_only=True)).error_code == Error.NONE
        assert await service.context.admin.default_retention_ms() is None


@on_virtual_time
async def test_only_an_operator_who_manages_all_topics_sets_the_default():
    operate, everything = users.make_grant("operate", "*"), users.make_grant("manage", "*")
    async with two_users() as (service, connect, _):
        authorizer = service.context.authorizer
        for name, grants, code in [
            ("a", [operate, users.make_grant("manage", "p*")], Error.CLUSTER_AUTHORIZATION_FAILED),
            ("b", [everything], Error.CLUSTER_AUTHORIZATION_FAILED),
            ("c", [operate, everything], Error.NONE),
        ]:
            authorizer.follow(users.with_user(authorizer.rules, name, grants=grants))
            assert (await set_default(connect(name), "5000")).error_code == code
            assert ages(service)["pay"] == (None if code else 5)
