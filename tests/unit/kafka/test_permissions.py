"""Permissions and the audit log on Kafka's less common paths."""

from contextlib import asynccontextmanager

import pytest
from tests.unit.kafka.service_kit import a_service
from tests.unit.kafka.test_group_admin import commit, join_as_consumer

from woodpecker.kafka.wire import topics_api as api
from woodpecker.kafka.wire.errors import Error
from woodpecker.streaming.auth.authorizer import Principal
from woodpecker.streaming.codec.kafka_records import Record, pack
from woodpecker.streaming.core.access import users
from woodpecker.streaming.core.access.grants import Who
from woodpecker.streaming.metadata.access import AccessRecords
from woodpecker.testing.virtual import on_virtual_time


@asynccontextmanager
async def two_users():
    """The user pay may do everything with the topic pay; lee may only read the topic shared."""
    async with a_service() as service:
        for topic in ("pay", "shared"):
            await service.connect().create(topic)
        pay = [users.make_grant(right, "pay") for right in ("read", "write", "manage")]
        lee = [users.make_grant("read", "shared*")]
        rules = await AccessRecords(service.records, service.runtime).change(
            lambda old: users.with_user(users.with_user(old, "pay", grants=pay), "lee", grants=lee)
        )
        authorizer, events = service.context.authorizer, []
        authorizer.follow(rules)
        authorizer.on_event = events.append

        def connect(user):
            client = service.connect()
            client._connection.session.principal = Principal(who=Who(user=user))
            return client

        yield service, connect, events


async def create(client, topic, validate_only):
    return await client.create(f"{topic}2", validate_only=validate_only)


async def alter(client, topic, validate_only):
    return await client.alter(topic, {"retention.ms": "1000"}, validate_only=validate_only)


async def grow(client, topic, validate_only):
    topics = [api.GrownTopic(name=topic, count=2)]
    request = api.CreatePartitionsRequest(
        topics=topics, timeout_ms=30_000, validate_only=validate_only
    )
    return (await client.ask(request)).results[0]


async def delete(client, topic, _):
    return (
        await client.ask(api.DeleteTopicsRequest(topic_names=[topic], timeout_ms=30_000))
    ).responses[0]


@pytest.mark.parametrize("change", [create, alter, grow, delete])
@on_virtual_time
async def test_each_change_needs_manage_even_to_be_validated_and_its_refusal_is_audited(change):
    errors = {"shared": Error.TOPIC_AUTHORIZATION_FAILED, "pay": Error.UNKNOWN_TOPIC_OR_PARTITION}
    if change is create:
        # That the topic does not exist would be no reason to refuse its creation.
        errors["pay"] = Error.TOPIC_AUTHORIZATION_FAILED
    async with two_users() as (_, connect, events):
        for topic, error in errors.items():
            for validate_only in (True, False):
                assert (await change(connect("lee"), topic, validate_only)).error_code == error
                event = events.pop()
                assert (event.who, event.name[:3], bool(event.refused)) == (
                    "user lee",
                    topic[:3],
                    True,
                )


@on_virtual_time
async def test_a_reset_is_audited_and_the_routine_commits_of_consumers_are_not():
    async with two_users() as (_, connect, events):
        tool = connect("pay")
        for offset, count in ((5, 1), (6, 1), (7, 1), (2, 2)):
            assert await commit(tool, "g", "pay", offset) == Error.NONE
            assert len(events) == count
        await commit(connect("pay"), "g", "pay", 9)
        member = connect("pay")
        joined = await join_as_consumer(member, "g", ["pay"])
        assert await commit(member, "g", "pay", 1, joined) == Error.NONE
        told = [(event.who, event.what, event.name) for event in events]
        assert told == [("user pay", "set offsets in pay of group", "g")] * 3


@on_virtual_time
async def test_an_outsider_cannot_commit_in_a_running_group_that_is_hidden():
    async with two_users() as (service, connect, _):
        await join_as_consumer(connect("pay"), "g", ["pay"])
        assert await commit(connect("lee"), "g", "shared", 1) == Error.GROUP_AUTHORIZATION_FAILED
        assert await service.context.groups.committed("g") == {}


@pytest.mark.parametrize("count", [1, 20_000])
@on_virtual_time
async def test_a_letter_needs_the_permission_to_write_to_the_topic_that_it_names(count):
    def letters(topic):
        headers = (("a" * 70).encode(), b""), (b"woodpecker.dead.channel", topic)
        plain = [Record(at, 1_000, b"k", b"v") for at in range(count - 1)]
        return pack([*plain, Record(count - 1, 1_000, b"k", b"v", headers)], base_offset=0)

    async with two_users() as (_, connect, _):
        pay = connect("pay")
        assert (await pay.produce("pay", letters(b"pay"))).base_offset == 0
        refused = await pay.produce("pay", letters(b"shared"))
        assert refused.error_code == Error.INVALID_RECORD
        assert "may not write to 'shared'" in refused.error_message
        assert (await pay.produce("pay", letters(b"pay"))).base_offset == count
