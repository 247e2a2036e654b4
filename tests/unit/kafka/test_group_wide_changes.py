"""A change that concerns a whole group applies to all its members at once."""

import asyncio

import pytest
from tests.unit.kafka.consumer_kit import Consumer, settle
from tests.unit.kafka.service_kit import a_service
from tests.unit.kafka.share_kit import Sharer, configure
from tests.unit.kafka.test_shared_steps import calls_of

from woodpecker.kafka.backend.queues import ShareQueues
from woodpecker.kafka.group_coordinator.topic_matching import pattern_matches
from woodpecker.kafka.groups import consumer
from woodpecker.kafka.groups.consumer import ConsumerRules, Consumers, Heartbeat
from woodpecker.kafka.groups.share_settings import DELIVERY_LIMIT, ISOLATION, LOCK_MS
from woodpecker.testing.virtual import on_virtual_time

SUBSCRIPTIONS = {
    "names": lambda _: {"topics": ["t", "t2"]},
    "own names": lambda name: {"topics": ["t", "t2", name]},
    "pattern": lambda _: {"topics": (), "subscribed_topic_regex": "t.*"},
    "own patterns": lambda name: {"topics": (), "subscribed_topic_regex": f"t.*|{name}"},
}


async def three(service, kind="names"):
    await service.connect().create("t", partitions=3)
    members = [Consumer(service.connect(), name, **SUBSCRIPTIONS[kind](name)) for name in "abc"]
    assert await settle(*members) == [1, 1, 1]
    return members


async def counts_after_one_heartbeat(members):
    return [len((await one.heartbeat()).indexes) for one in members]


@pytest.mark.parametrize("kind", SUBSCRIPTIONS)
@on_virtual_time
async def test_a_new_topic_is_divided_once(kind, monkeypatch):
    pytest.importorskip("re2", reason="needs RE2: pip install google-re2")
    async with a_service() as service:
        members = await three(service, kind)
        await asyncio.sleep(3)
        if kind.startswith("own"):
            await members[1].heartbeat()  # its lookup is still cached when the topic exists
        await service.connect().create("t2", partitions=6)
        targets = calls_of(monkeypatch, consumer, "assign")
        assert await counts_after_one_heartbeat(members) == await settle(*members) == [3, 3, 3]
        assert len(targets) == 1


@on_virtual_time
async def test_added_partitions_and_a_deletion_take_one_target_each(monkeypatch):
    async with a_service() as service:
        members = await three(service)
        await service.connect().create("t2", partitions=3)
        await asyncio.sleep(3)
        await settle(*members)
        targets = calls_of(monkeypatch, consumer, "assign")
        await service.context.topics.grow("t2", 6)
        await asyncio.sleep(3)
        assert await counts_after_one_heartbeat(members) == [3, 3, 3]
        await service.context.topics.delete("t2")
        await asyncio.sleep(3)
        assert await counts_after_one_heartbeat(members) == await settle(*members) == [1, 1, 1]
        assert len(targets) == 2


@on_virtual_time
async def test_a_newcomer_that_finds_a_topic_first_gets_only_its_share():
    async with a_service() as service:
        members = await three(service)
        await service.connect().create("t2", partitions=5)
        members.insert(0, Consumer(service.connect(), "d", ["t", "t2"]))
        assert await counts_after_one_heartbeat(members) == [2, 2, 2, 2]


def test_a_member_gets_a_topic_only_once_its_own_user_may_read_it():
    rules, topic = ConsumerRules(Consumers(), pattern_matches), (("t", 1, 4),)

    def count_after(name, topics):
        known = rules.group.members.get(name)
        epoch, owned = (known.epoch, frozenset(known.assigned)) if known else (0, None)
        fields = {"settings": {"names": ("t",)}, "topics": topics, "owned": owned}
        rules.step([Heartbeat(call=0, member=name, epoch=epoch, **fields)], 0)
        return len(rules.group.members[name].assigned)

    assert [count_after("a", ()), count_after("b", ()), count_after("a", topic)] == [0, 0, 2]
    # Its lookup fails at first, and then shows that the topic is hidden from it.
    assert [count_after("b", None), count_after("b", ()), count_after("a", topic)] == [0, 0, 4]
    for _ in range(3):
        counts = [count_after("b", topic), count_after("a", topic)]
    assert counts == [2, 2]
    for _ in range(3):
        counts = [count_after("a", ()), count_after("b", topic)]
        assert counts[1] >= 2, "one user's lost permission takes nothing from another"
    assert counts == [0, 4]


def queue_settings(service):
    folds = [one.serving.sequencer.fold for one in service.node.owners.values()]
    found = [row.settings for fold in folds for row in fold.queues.values()]
    return [(one.is_committed, one.ack_wait_ms, one.max_deliveries) for one in found]


@on_virtual_time
async def test_the_settings_of_a_share_group_apply_when_the_call_returns():
    changes = {ISOLATION: "READ_UNCOMMITTED", LOCK_MS: "2000", DELIVERY_LIMIT: "2"}
    async with a_service() as service:
        client = service.connect()
        for name in ("t", "u", "deleted"):
            await client.create(name, partitions=2)
        await Sharer(client, topics=["t", "u", "deleted"]).heartbeat()
        await service.context.topics.delete("deleted")
        await service.context.topics.grow("t", 3)
        defaults = queue_settings(service)
        assert not (await configure(client, changes)).error_code
        assert queue_settings(service) == [(False, 2_000, 2)] * 5
        assert not (await configure(client, dict.fromkeys(changes))).error_code
        assert queue_settings(service) == defaults


@on_virtual_time
async def test_queues_that_are_being_opened_do_not_keep_older_settings(monkeypatch):
    open_queues = ShareQueues.open

    async def slowly(*arguments):
        await asyncio.sleep(5)
        await open_queues(*arguments)

    monkeypatch.setattr(ShareQueues, "open", slowly)
    async with a_service() as service:
        client = service.connect()
        await client.create("t")
        await configure(client, {ISOLATION: "read_uncommitted"})
        await Sharer(client).heartbeat()
        await configure(client, {ISOLATION: None})
        await asyncio.sleep(15)
        assert queue_settings(service)[0][0] is True
