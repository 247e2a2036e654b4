"""A request that names a topic by id reaches that topic, and never another one of its name."""

import asyncio
import random
from dataclasses import replace

import pytest
from tests.kafka import raw
from tests.seeds import seeds
from tests.unit.kafka.acl_kit import acls
from tests.unit.kafka.service_kit import a_service, batch, produce_request
from tests.unit.kafka.test_fetch import change_rules, request
from tests.unit.kafka.test_fetch_sessions import SessionClient
from tests.unit.kafka.test_idle_topics import add_user, connect_as_user
from tests.unit.kafka.test_permissions import two_users
from tests.unit.kafka.txn_kit import a_cluster
from tests.unit.kafka.versions_kit import in_any_version, topic_ids

from woodpecker.kafka.backend.topics import ChannelTopics
from woodpecker.kafka.connection import frame_reader
from woodpecker.kafka.topics.topic_ids import topic_id
from woodpecker.kafka.wire import groups_api as groups
from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.kafka.wire.records_api import ForgottenTopic
from woodpecker.kafka.wire.topics_api import DeleteTopicsRequest
from woodpecker.streaming import requests
from woodpecker.streaming.core.access import users
from woodpecker.testing.virtual import on_virtual_time

UNKNOWN = Error.UNKNOWN_TOPIC_ID


async def produce(client, identity, index=0, value=b"v"):
    asked = in_any_version(produce_request("t", batch(value), index=index), {"t": identity})
    (topic,) = (await client.ask(asked, 13)).responses
    assert topic.topic_id == identity
    return topic.partition_responses[0]


async def fetch(client, identity, index=0, offset=0, **options):
    asked = in_any_version(request({index: offset}, **options), {"t": identity})
    (topic,) = (await client.ask(asked, 18)).responses
    assert topic.topic_id == identity
    return topic.partitions[0]


async def commit(client, identity, index=0):
    one = groups.CommittedPartition(partition_index=index, committed_offset=7)
    topics = [groups.CommittedTopic(topic_id=identity, partitions=[one])]
    (topic,) = (
        await client.ask(groups.OffsetCommitRequest(group_id="g", topics=topics), 10)
    ).topics
    assert topic.topic_id == identity
    return topic.partitions[0]


async def offsets(client, topics):
    group = groups.OffsetFetchGroup(group_id="g", topics=topics)
    return (await client.ask(groups.OffsetFetchRequest(groups=[group]), 10)).groups[0].topics


async def committed(client, identity, index=0):
    asked = groups.OffsetFetchTopic(topic_id=identity, partition_indexes=[index])
    (topic,) = await offsets(client, [asked])
    assert topic.topic_id == identity
    return topic.partitions[0]


async def delete(client, identity):
    asked = in_any_version(DeleteTopicsRequest(topic_names=["t"], timeout_ms=1), {"t": identity})
    return (await client.ask(asked, 6)).responses[0]


async def new_topic(client, name="t", partitions=1):
    await client.ask(DeleteTopicsRequest(topic_names=[name], timeout_ms=1))
    assert not (await client.create(name, partitions=partitions)).error_code
    return (await topic_ids(client))[name]


@on_virtual_time
async def test_records_and_offsets_by_id_are_those_of_the_name():
    async with a_service() as service:
        client = service.connect()
        identity = await new_topic(client, partitions=2)
        assert [(await produce(client, identity, 1)).base_offset for _ in range(2)] == [0, 1]
        assert await service.values("t", 1) == [b"v", b"v"]
        by_name = (await client.ask(request({1: 0}), 12)).responses[0].partitions[0]
        assert any(by_name.records)
        assert await fetch(client, identity, 1) == by_name
        assert not (await commit(client, identity, 1)).error_code
        assert (await committed(client, identity, 1)).committed_offset == 7
        (topic,) = await offsets(client, None)
        assert (topic.topic_id, topic.partitions[0].partition_index) == (identity, 1)
        assert not (await delete(client, identity)).error_code
        assert await topic_ids(client) == {}


@pytest.mark.parametrize("ask", [produce, fetch, commit])
@on_virtual_time
async def test_a_partition_is_unknown_until_it_is_added(ask):
    async with a_service() as service:
        client = service.connect()
        identity = await new_topic(client)
        for index in (-1, 1):
            assert (await ask(client, identity, index)).error_code not in (0, UNKNOWN)
        await service.context.topics.grow("t", 2)
        assert not (await ask(client, identity, 1)).error_code


@pytest.mark.parametrize("ask", [produce, fetch, commit, committed, delete])
@on_virtual_time
async def test_an_unknown_or_outdated_id_does_not_reach_a_topic(ask):
    async with a_service() as service:
        client = service.connect()
        deleted, old = await new_topic(client, "u"), await new_topic(client)
        for identity in (deleted, old, old):
            assert not (await produce(client, identity)).error_code
            assert not (await fetch(client, identity, offset=1)).error_code
        await client.ask(DeleteTopicsRequest(topic_names=["u"], timeout_ms=1))
        new = await new_topic(client, partitions=2)
        await client.produce("t", batch(b"new"))
        await commit(client, new)
        second = topic_id("test", (await service.context.partitions.open("t", 1)).vcid)
        for identity in (old, deleted, second, topic_id("test", 1 << 40), b"x" * 16, bytes(16)) * 2:
            # Without a name or an id, a deletion is not a valid request.
            if ask is not delete or any(identity):
                assert (await ask(client, identity)).error_code == UNKNOWN
        assert await service.values("t") == [b"new"]
        assert not (await ask(client, new)).error_code


@on_virtual_time
async def test_one_request_may_have_the_old_and_the_new_id_of_a_name():
    async with a_service() as service:
        client = service.connect()
        await produce(client, old := await new_topic(client))
        new = await new_topic(client)
        asked = produce_request("t", batch(b"v"))
        asked.topic_data = [replace(asked.topic_data[0], topic_id=one) for one in (new, old)]
        found = (await client.ask(asked, 13)).responses
        expected = [(new, 0), (old, UNKNOWN)]
        assert [(one.topic_id, one.partition_responses[0].error_code) for one in found] == expected
        asked = request([1])
        asked.topics = [replace(asked.topics[0], topic_id=one) for one in (new, old)]
        for _ in range(3):
            found = (await client.ask(asked, 13)).responses
            assert [(one.topic_id, one.partitions[0].error_code) for one in found] == expected


@on_virtual_time
async def test_a_waiting_fetch_is_woken_by_records_and_by_the_deletion():
    async with a_service() as service:
        client, admin = service.connect(), service.connect()
        identity = await new_topic(admin)
        for offset, change in enumerate((produce(admin, identity), new_topic(admin))):
            await fetch(client, identity, offset=offset)
            task = asyncio.ensure_future(fetch(client, identity, offset=offset, wait_ms=50_000))
            await asyncio.sleep(0.1)
            await change
            found = await task
            assert (found.error_code, any(found.records)) == (
                (UNKNOWN, False) if offset else (0, True)
            )


@on_virtual_time
async def test_an_outdated_id_is_unknown_where_the_new_topic_is_not_led():
    async with a_cluster() as cluster:
        client = (await cluster.leading("p1")).connect()
        old = (await topic_ids(client))["a"]
        assert not (await produce(client, old)).error_code
        await cluster.ask(requests.DeleteChannel(name="a", request="r"))
        await cluster.create("a", "p2")
        await cluster.runtime.sleep_ms(1_000)
        assert (await produce(client, old)).error_code == UNKNOWN
        new = (await topic_ids(client))["a"]
        assert (await produce(client, new)).error_code == Error.NOT_LEADER_OR_FOLLOWER
        assert await cluster.committed("a", "p2") == []


@on_virtual_time
async def test_a_deletion_by_id_spares_a_topic_that_takes_the_name_meanwhile(monkeypatch):
    async def overtaken(self, name, vcid=0):
        await real(self, name)
        await self.create(name, 1, {})
        await real(self, name, vcid)

    async with a_service() as service:
        client, real = service.connect(), ChannelTopics.delete
        identity = await new_topic(client)
        monkeypatch.setattr(ChannelTopics, "delete", overtaken)
        assert (await delete(client, identity)).error_code == UNKNOWN
        assert "t" in await topic_ids(client)


@on_virtual_time
async def test_no_batch_overtakes_one_whose_id_could_not_be_looked_up(monkeypatch):
    async def fail(*_, **__):
        raise KafkaRefusal(Error.LEADER_NOT_AVAILABLE, "there is no coordinator")

    async def send(sequence):
        data = raw.batch(producer=7, epoch=0, sequence=sequence, time_ms=1_000)
        answer = await client.ask(in_any_version(produce_request("t", data), ids), 13)
        return answer.responses[0].partition_responses[0].error_code

    async with a_service() as service:
        client = service.connect()
        ids = {"t": await new_topic(client)}
        with monkeypatch.context() as patch:
            patch.setattr(ChannelTopics, "list", fail)
            assert await send(0) == Error.LEADER_NOT_AVAILABLE
        assert [await send(one) for one in (1, 0, 1)] == [Error.LEADER_NOT_AVAILABLE, 0, 0]


@on_virtual_time
async def test_without_acks_a_batch_is_written_or_the_connection_is_closed():
    async with a_service() as service:
        client = service.connect()
        for identity in (await new_topic(client), b"x" * 16):
            assert not client.is_closed
            client.send(
                in_any_version(produce_request("t", batch(b"v"), acks=0), {"t": identity}), 13
            )
            await asyncio.sleep(2)
        assert client.is_closed
        assert await service.values("t") == [b"v"]


@on_virtual_time
async def test_an_oversized_request_is_refused_by_id(monkeypatch):
    monkeypatch.setattr(frame_reader, "FRAME_MAX_BYTES", 1_000)
    async with a_service() as service:
        client = service.connect()
        refused = await produce(client, await new_topic(client), value=bytes(3_000))
        assert refused.error_code == Error.MESSAGE_TOO_LARGE


@pytest.mark.parametrize("ask", [produce, fetch, commit, committed, delete])
@on_virtual_time
async def test_a_hidden_topic_has_an_unknown_id(ask):
    async with two_users() as (_, connect, events):
        identity = (await topic_ids(connect("pay")))["pay"]
        await produce(connect("pay"), identity)
        hidden, unknown = [await ask(connect("lee"), one) for one in (identity, b"x" * 16)]
        assert hidden.error_code == UNKNOWN
        assert hidden == (replace(unknown, topic_id=identity) if ask is delete else unknown)
        if ask is not delete:
            assert [(one.who, one.name) for one in events if one.refused] == [("user lee", "pay")]


@on_virtual_time
async def test_a_refusal_names_only_a_topic_that_the_user_sees():
    async with two_users() as (service, connect, _):
        shared = (await topic_ids(connect("lee")))["shared"]
        refused = await produce(connect("lee"), shared)
        assert refused.error_code == Error.TOPIC_AUTHORIZATION_FAILED
        assert "shared" in refused.error_message
        given = acls("ann", "allow write topic *; deny describe topic *; deny write topic pay")
        await change_rules(service, lambda old: users.with_acls(users.with_user(old, "ann"), given))
        pay = (await topic_ids(connect("pay")))["pay"]
        for identity, index, error in (
            (pay, 0, Error.TOPIC_AUTHORIZATION_FAILED), (shared, 0, Error.NONE), (shared, 5, UNKNOWN),
        ):  # fmt: skip
            answer = await produce(connect("ann"), identity, index)
            assert answer.error_code == error
            assert "pay" not in repr(answer.error_message)
            assert "shared" not in repr(answer.error_message)


@on_virtual_time
async def test_a_revoked_permission_applies_to_an_idle_topic():
    async with a_service() as service:
        identity = await new_topic(service.connect())
        await add_user(service, "t")
        client = connect_as_user(service)
        for right, error in ("read", Error.TOPIC_AUTHORIZATION_FAILED), ("manage", UNKNOWN):
            for _ in range(3):
                assert (await fetch(client, identity)).error_code != error
            grants = [users.make_grant(right, "t")]
            await change_rules(service, lambda old, g=grants: users.revoked(old, "shop", g))
            assert (await fetch(client, identity)).error_code == error


@pytest.mark.parametrize("seed", seeds(1, fast=1))
@on_virtual_time
async def test_a_session_and_a_cache_by_id_get_what_a_new_connection_gets_by_name(seed):
    def by_partition(topics):
        return {
            (one.topic_id, part.partition_index): part for one in topics for part in one.partitions
        }

    def fetch_of(offsets, **options):
        topics = [
            replace(request({at: offset}).topics[0], topic_id=one)
            for (one, at), offset in offsets.items()
        ]
        return replace(request([], **options), topics=topics)

    rng = random.Random(seed)
    async with a_service() as service:
        admin, plain = service.connect(), service.connect()
        session = SessionClient(service.connect(), 15)
        ids = {name: await new_topic(admin, name, 2) for name in "tu"}
        offsets = {(one, index): 0 for one in ids.values() for index in range(2)}
        told, known = {}, {}
        for step in range(30):
            name = rng.choice("tu")
            if step % 10 == 9:
                ids[name] = await new_topic(admin, name, 2)
                offsets |= {(ids[name], index): 0 for index in range(2)}
            elif rng.random() < 0.5:
                await admin.produce(name, batch(b"new"), rng.randrange(2))
            asked = {key: offset for key, offset in offsets.items() if rng.random() < 0.9}
            gone = [
                ForgottenTopic(topic_id=t, partitions=[i]) for t, i in told if (t, i) not in asked
            ]
            news = {key: offset for key, offset in asked.items() if told.get(key) != offset}
            known |= by_partition(await session.ask(fetch_of(news, forgotten_topics_data=gone)))
            found, told = by_partition((await plain.ask(fetch_of(asked), 13)).responses), asked
            assert found == {key: known[key] for key in asked}
            names = {identity: name for name, identity in ids.items()}
            for (identity, index), one in found.items():
                if identity not in names:
                    assert one.error_code == UNKNOWN
                    continue
                named = request({index: asked[identity, index]})
                named.topics[0].topic = names[identity]
                assert (await service.connect().ask(named)).responses[0].partitions == [one]
                offsets[identity, index] = one.high_watermark
