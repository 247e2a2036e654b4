"""Groups with ``group.protocol=consumer``, on a whole service and on virtual time."""

import asyncio
import sys
from dataclasses import replace

import pytest
from tests.unit.kafka.consumer_kit import Consumer, described, settle
from tests.unit.kafka.service_kit import a_service, a_store, service_on
from tests.unit.kafka.test_large_groups import join
from tests.unit.kafka.test_permissions import two_users

from woodpecker.kafka.backend import groups as backend
from woodpecker.kafka.group_coordinator import coordinator, topic_matching
from woodpecker.kafka.groups import consumer as rules
from woodpecker.kafka.groups.subscriptions import topics_in
from woodpecker.kafka.wire import groups_api, topics_api
from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.streaming.core.groups import records as stored
from woodpecker.testing.virtual import on_virtual_time


async def pair(service, **more):
    """Return two members that share four partitions."""
    await service.connect().create("t", partitions=4)
    a, b = (Consumer(service.connect(), name, **more) for name in "ab")
    assert await settle(a, b) == [2, 2]
    return a, b


async def keep_alive(service, seconds, *members):
    for _ in range(seconds // 3):
        await service.runtime.sleep_ms(3_000)
        for member in members:
            await member.heartbeat()


async def listed(client, **filters):
    answer = await client.ask(groups_api.ListGroupsRequest(**filters), 5)
    return [(one.group_id, one.group_type, one.group_state) for one in answer.groups]


async def delete_group(client):
    answer = await client.ask(groups_api.DeleteGroupsRequest(groups_names=["g"]))
    return answer.results[0].error_code


async def committed(client):
    group = groups_api.OffsetFetchGroup(group_id="g")
    (found,) = (await client.ask(groups_api.OffsetFetchRequest(groups=[group]), 9)).groups
    return [one.committed_offset for topic in found.topics for one in topic.partitions]


@on_virtual_time
async def test_a_partition_moves_only_after_its_release_which_fences_older_commits():
    async with a_service() as service:
        await service.connect().create("t", partitions=4)
        a, b = (Consumer(service.connect(), name) for name in "ab")
        assert (await a.heartbeat()).indexes == [0, 1, 2, 3]
        assert (await b.heartbeat()).indexes == []
        assert (await a.heartbeat()).indexes == [0, 1]
        assert (await b.heartbeat()).indexes == []
        assert (await described(b.client)).group_state == "Reconciling"
        old_a, old_b = a.epoch, b.epoch
        assert await a.commit() == Error.NONE
        await a.heartbeat()
        assert (await b.heartbeat()).indexes == [2, 3]
        assert await a.commit(epoch=old_a) == Error.STALE_MEMBER_EPOCH
        # b has only gained partitions since its old epoch.
        assert await b.commit(epoch=old_b) == Error.NONE
        may_commit = service.context.coordinator.find("g").may_commit
        assert may_commit("a", "", old_a, is_transactional=True) == Error.ILLEGAL_GENERATION
        assert may_commit("a", "", a.epoch, is_transactional=True) == Error.NONE
        assert may_commit("", "", -1, is_transactional=True) == Error.NONE
        assert may_commit("", "", -1) == Error.UNKNOWN_MEMBER_ID


@on_virtual_time
async def test_a_lost_response_is_repeated_and_any_other_old_epoch_is_fenced():
    async with a_service() as service:
        a, b = await pair(service)
        await b.heartbeat(member_epoch=rules.LEAVE)
        lost = await a.send()
        assert await a.send() == lost
        assert (await a.send(member_epoch=a.epoch - 1)).error_code == Error.FENCED_MEMBER_EPOCH
        assert (await b.send(member_epoch=5)).error_code == Error.UNKNOWN_MEMBER_ID
        assert (await a.heartbeat()).indexes == [0, 1, 2, 3]


@on_virtual_time
async def test_steady_heartbeats_write_nothing_and_a_silent_member_is_removed():
    async with a_service() as service:
        a, _ = await pair(service)
        log = service.context.groups.log_of("g")
        before = log.groups["g"].tick
        await keep_alive(service, 39, a)
        assert log.groups["g"].tick == before
        await keep_alive(service, 9, a)
        assert a.indexes == [0, 1, 2, 3]


@on_virtual_time
async def test_a_member_that_does_not_release_in_time_is_removed():
    async with a_service() as service:
        await service.connect().create("t", partitions=2)
        a, b = [await Consumer(service.connect(), name).heartbeat() for name in "ab"]
        errors = []
        for _ in range(5):
            errors.append((await a.send()).error_code)
            await keep_alive(service, 3, b)
        assert errors == [Error.NONE] * 4 + [Error.UNKNOWN_MEMBER_ID]
        assert b.indexes == [0, 1]


@on_virtual_time
async def test_the_next_coordinator_continues_with_members_larger_than_a_record():
    names = ["t", *(f"{number:0200}" for number in range(400))]
    async with a_store() as store:
        async with service_on(store) as service:
            a, b = await pair(service, topics=names)
            before = await described(a.client)
        async with service_on(store) as service:
            a.client = b.client = service.connect()
            assert await described(a.client) == before
            assert len(before.members[0].subscribed_topic_names) == 401
            # The timers run although nobody has asked for the group.
            await keep_alive(service, 48, a)
            assert a.indexes == [0, 1, 2, 3]


@on_virtual_time
async def test_members_that_join_together_share_a_write(monkeypatch):
    writes, record = [], backend.LedGroupLog.record_members

    async def counted(self, records):
        writes.append(len(records))
        await record(self, records)

    monkeypatch.setattr(backend.LedGroupLog, "record_members", counted)
    async with a_service() as service:
        await service.connect().create("t", partitions=4)
        members = [Consumer(service.connect(), f"m{number}") for number in range(50)]
        await asyncio.gather(*(one.heartbeat() for one in members))
        assert sum(writes) == 50
        assert len(writes) <= 3
        assert sorted(await settle(*members))[-5:] == [0, 1, 1, 1, 1]
        # They have shared a target too, so no partition moves afterwards.
        assert sum(writes) == 50


@on_virtual_time
async def test_a_static_member_keeps_its_partitions_over_a_restart():
    async with a_service() as service:
        await service.connect().create("t", partitions=4)
        a, b, again = (
            Consumer(service.connect(), name, instance_id=instance)
            for name, instance in (("a", "1"), ("b", "2"), ("again", "1"))
        )
        await settle(a, b)
        assert (await again.send()).error_code == Error.UNRELEASED_INSTANCE_ID
        owned, epoch = a.owned, b.epoch
        await a.heartbeat(member_epoch=rules.AWAY, instance_id="1")
        await keep_alive(service, 9, b)
        assert ((await again.heartbeat()).owned, b.epoch) == (owned, epoch)
        assert (
            await a.send(member_epoch=1, instance_id="1")
        ).error_code == Error.FENCED_INSTANCE_ID
        leaving = [groups_api.LeavingMember(member_id="", group_instance_id="1")]
        await a.client.ask(groups_api.LeaveGroupRequest(group_id="g", members=leaving))
        assert (await b.heartbeat()).indexes == [0, 1, 2, 3]


@on_virtual_time
async def test_the_next_coordinator_waits_one_session_for_a_static_member_that_has_stopped():
    async with a_store() as store:
        async with service_on(store) as service:
            await service.connect().create("t", partitions=4)
            a, b = (Consumer(service.connect(), name, instance_id=name) for name in "ab")
            await settle(a, b)
            await a.heartbeat(member_epoch=rules.AWAY, instance_id="a")
            await keep_alive(service, 30, b)
        async with service_on(store) as service:
            b.client = service.connect()
            await keep_alive(service, 39, b)
            assert len(b.indexes) == 2
            await keep_alive(service, 9, b)
            assert b.indexes == [0, 1, 2, 3]


@on_virtual_time
async def test_members_follow_topics_that_appear_grow_and_are_recreated(monkeypatch):
    async with a_service() as service:
        admin, a = service.connect(), await Consumer(service.connect(), "a").heartbeat()
        await admin.create("t")
        await keep_alive(service, 3, a)
        (first,) = a.owned
        grown = [topics_api.GrownTopic(name="t", count=3)]
        await admin.ask(topics_api.CreatePartitionsRequest(topics=grown, timeout_ms=1))
        await keep_alive(service, 3, a)
        assert a.owned == {first: [0, 1, 2]}
        await admin.ask(topics_api.DeleteTopicsRequest(topic_names=["t"], timeout_ms=1))
        await admin.create("t")
        await keep_alive(service, 6, a)
        (second,) = a.owned
        asked = [topics_api.MetadataTopic(topic_id=one, name=None) for one in (first, second)]
        found = (await admin.ask(topics_api.MetadataRequest(topics=asked), 12)).topics
        assert [(one.name, one.error_code) for one in found] == [
            (None, Error.UNKNOWN_TOPIC_ID),
            ("t", Error.NONE),
        ]

        async def unreachable(_):
            raise KafkaRefusal(Error.LEADER_NOT_AVAILABLE, "the store is unreachable")

        monkeypatch.setattr(service.context.topics, "find", unreachable)
        await keep_alive(service, 6, a)
        assert a.owned == {second: [0]}


@on_virtual_time
async def test_a_group_changes_its_protocol_only_while_it_is_empty_and_keeps_its_offsets(caplog):
    async with a_service() as service:
        a, b = await pair(service)
        client = service.connect()
        await a.commit(7)
        assert (await join(client)).error_code == Error.INCONSISTENT_GROUP_PROTOCOL
        assert await listed(client, types_filter=["Consumer"]) == [("g", "consumer", "Stable")]
        assert await listed(client, states_filter=["empty"]) == []
        (shown,) = (await client.ask(groups_api.DescribeGroupsRequest(groups=["g"]))).groups
        assert [topics_in(one.member_metadata) for one in shown.members] == [["t"], ["t"]]
        assert await delete_group(client) == Error.NON_EMPTY_GROUP
        for member in a, b:
            await member.heartbeat(member_epoch=rules.LEAVE)
        assert await listed(client) == [("g", "consumer", "Empty")]
        classic = await join(client)
        assert (await Consumer(client, "c").send()).error_code == Error.GROUP_ID_NOT_FOUND
        assert "stop them all" in caplog.text
        assert (await described(client)).error_code == Error.GROUP_ID_NOT_FOUND
        leaving = [groups_api.LeavingMember(member_id=classic.member_id)]
        await client.ask(groups_api.LeaveGroupRequest(group_id="g", members=leaving))
        assert await listed(client) == [("g", "classic", "Empty")]
        c = await Consumer(client, "c").heartbeat()
        assert await committed(client) == [7]
        await c.heartbeat(member_epoch=rules.LEAVE)
        assert await delete_group(client) == Error.NONE
        assert await listed(client) == []
        assert not service.context.groups.log_of("g").consumer_groups


@on_virtual_time
async def test_a_member_that_joins_while_its_group_is_deleted_stays_stored(monkeypatch):
    forget = backend.LedGroupLog.forget
    async with a_service() as service:
        a = await Consumer(service.connect(), "a").heartbeat()
        await a.heartbeat(member_epoch=rules.LEAVE)
        b = Consumer(service.connect(), "b")

        async def forget_beside_a_join(self, name):
            await forget(self, name)
            await b.heartbeat()

        monkeypatch.setattr(backend.LedGroupLog, "forget", forget_beside_a_join)
        assert await delete_group(a.client) == Error.NONE
        await keep_alive(service, 48, b)
        assert list(service.context.groups.log_of("g").consumer_groups["g"].members) == ["b"]


@on_virtual_time
async def test_a_group_expires_only_without_members(monkeypatch):
    monkeypatch.setattr(backend, "EXPIRE_MS", 5_000)
    monkeypatch.setattr(stored, "KEPT_US", 10_000_000)
    async with a_service() as service:
        a = await Consumer(service.connect(), "a").heartbeat()
        await keep_alive(service, 24, a)
        assert await listed(a.client) == [("g", "consumer", "Stable")]
        await a.heartbeat(member_epoch=rules.LEAVE)
        await service.runtime.sleep_ms(24_000)
        assert await listed(a.client) == []


@pytest.mark.parametrize(
    ("fields", "error"),
    [
        ({"server_assignor": "sticky"}, Error.UNSUPPORTED_ASSIGNOR),
        ({"subscribed_topic_regex": "(a"}, Error.INVALID_REGULAR_EXPRESSION),
        ({"subscribed_topic_regex": "a" * 11_000}, Error.INVALID_REQUEST),
        ({"subscribed_topic_names": None}, Error.INVALID_REQUEST),
        ({"rebalance_timeout_ms": -1}, Error.INVALID_REQUEST),
        ({"member_epoch": -3}, Error.INVALID_REQUEST),
        ({"instance_id": "i" * 6_000}, Error.INVALID_REQUEST),
    ],
    ids=range(7),
)
@on_virtual_time
async def test_what_can_never_succeed_is_refused_and_logged_once(fields, error, caplog):
    async with a_service() as service:
        for _ in range(2):
            answer = await Consumer(service.connect(), "a").send(**fields)
        assert answer.error_code == error
        assert caplog.text.count(answer.error_message) == 1
        assert await listed(service.connect()) == []


def test_without_re2_a_pattern_is_refused_with_advice(monkeypatch):
    monkeypatch.setitem(sys.modules, "re2", None)
    with pytest.raises(KafkaRefusal, match="pip install google-re2"):
        topic_matching.matcher("never compiled before")


@on_virtual_time
async def test_a_pattern_matches_whole_names_of_topics_that_the_user_may_read():
    pytest.importorskip("re2", reason="needs RE2: pip install google-re2")
    async with two_users() as (_, connect, _):
        for pattern, count in (".*", 1), ("share", 0), ("(.*)*(.*)*(.*)*d", 1), ("pay", 0):
            lee = Consumer(connect("lee"), "a", (), subscribed_topic_regex=pattern)
            assert len((await lee.heartbeat()).owned) == count


@on_virtual_time
async def test_a_user_gets_neither_hidden_topics_nor_hidden_groups():
    async with two_users() as (_, connect, _):
        assert not (await Consumer(connect("lee"), "lee", ["pay"], "own").heartbeat()).owned
        pay = await Consumer(connect("pay"), "a", ["pay"]).heartbeat()
        lee = Consumer(connect("lee"), "lee", ["shared"])
        assert (await lee.send()).error_code == Error.GROUP_AUTHORIZATION_FAILED
        assert (await described(lee.client)).error_code == Error.GROUP_ID_NOT_FOUND
        asked = [topics_api.MetadataTopic(topic_id=one, name=None) for one in pay.owned]
        (found,) = (await lee.client.ask(topics_api.MetadataRequest(topics=asked), 12)).topics
        assert (found.name, found.error_code) == (None, Error.UNKNOWN_TOPIC_ID)


@pytest.mark.deep
@pytest.mark.parametrize(
    ("kind", "count", "expected"), [("names", 1_000, {1}), ("pattern", 10_000, {2, 3, 4})]
)
@on_virtual_time
async def test_a_lookup_is_repeated_as_often_as_its_cost_allows(kind, count, expected, monkeypatch):
    pytest.importorskip("re2", reason="needs RE2: pip install google-re2")
    async with a_service() as service:
        await service.connect().create("t")
        (topic,), lookups = await service.context.topics.list(), []
        others = [replace(topic, name=f"other{number}") for number in range(count)]

        async def look_up(*names):
            lookups.append(names)
            return [topic] if names else [topic, *others]

        monkeypatch.setattr(service.context.topics, "find" if kind == "names" else "list", look_up)
        names = ["t", *(one.name for one in others)] if kind == "names" else ()
        pattern = "t" if kind == "pattern" else None
        a = Consumer(service.connect(), "a", names, subscribed_topic_regex=pattern)
        await keep_alive(service, 30, a)
        assert a.indexes == [0]
        assert len(lookups) in expected


@on_virtual_time
async def test_checking_a_users_join_does_not_convert_the_whole_group(monkeypatch):
    converted, convert = [], coordinator.as_classic
    monkeypatch.setattr(coordinator, "as_classic", lambda one: converted.append(1) or convert(one))
    async with two_users() as (_, connect, _):
        for number in range(5):
            await Consumer(connect("pay"), f"m{number}", ["pay"]).heartbeat()
        assert not converted
