"""A promotion refuses to leave the snapshots and subscriptions of a Woodpecker source behind."""

import pytest
from tests.unit.kafka.service_kit import batch
from tests.unit.kafka.test_permissions import two_users
from tests.unit.tools.backup.kit import take
from tests.unit.tools.copies.everything import send
from tests.unit.tools.mirror.kit import a_pair
from tests.unit.tools.replicas.kit import State

import woodpecker as wp
from woodpecker.kafka.api.configs import TOPIC
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.topics_api import AskedResource, DescribeConfigsRequest
from woodpecker.streaming.core.access import users
from woodpecker.streaming.metadata.access import AccessRecords
from woodpecker.testing.virtual import on_virtual_time


async def save(channel, *, trim):
    state = State()
    options = {"save": state.save, "load": state.load, "trim": trim, "keep_snapshots": 1}
    async with await channel.replica(state.apply, name="state", **options) as replica:
        await replica.snapshot()
    return state.seen


async def kinds(pair):
    return [finding.key for finding in (await pair.verdict()).blocking]


@pytest.mark.parametrize("is_whole", [True, False], ids=["channel", "partition"])
@on_virtual_time
async def test_snapshots_that_stand_for_removed_messages_hold_up_the_promotion(is_whole):
    async with a_pair() as pair:
        channel = await pair.source.native.create_channel("bank", partitions=2)
        await send(channel, *"abcdefgh")
        await save(channel if is_whole else channel.partition(1), trim=True)
        await pair.copy()
        name = "state" if is_whole else "state of partition 1"
        with pytest.raises(wp.Conflict, match=f"snapshots of replica {name}.*backup"):
            await pair.promote()
        assert await kinds(pair) == ["snapshots:bank"]
        assert len(await pair.promote(allowed=["snapshots:bank"])) == 2


@on_virtual_time
async def test_a_replica_whose_messages_are_all_there_holds_up_nothing():
    async with a_pair() as pair:
        await pair.source.native.create_channel("bank", partitions=2)
        for index in (0, 1):
            partition = (await pair.source.native.open_channel("bank")).partition(index)
            async with partition.producer() as producer:
                await producer.send(b"x")
        await save(partition, trim=False)
        # As retention does in Kafka, this shortens a partition that no replica follows.
        await (await pair.source.native.open_channel("bank")).partition(0).trim("latest")
        await pair.copy()
        assert [topic.starts for topic in await pair.promote() if topic.topic == "bank"] == [[1, 0]]


@on_virtual_time
async def test_a_replica_that_has_saved_on_the_mirror_moves_with_it():
    async with a_pair() as pair:
        there = await pair.source.native.open_channel("t")
        await send(there, *"ab")
        await pair.copy()
        here = await pair.target.native.open_channel("t")
        await save(here, trim=False)
        await save(there, trim=True)
        assert [topic.starts for topic in await pair.promote()] == [[2]]
        assert await save(here, trim=False) == ["a", "b"]


@pytest.mark.parametrize("is_shared", [False, True], ids=["subscription", "queue"])
@on_virtual_time
async def test_unfinished_messages_hold_up_the_promotion_until_they_are_finished(is_shared):
    async with a_pair() as pair:
        channel = await pair.source.native.create_channel("jobs", partitions=2)
        await send(channel, *"abcdefgh")
        async with channel.subscribe("billing", shared=is_shared) as subscription:
            for message in await take(subscription, 7):
                await subscription.ack(message)
        await pair.copy()
        with pytest.raises(wp.Conflict, match=r"jobs: .* unfinished messages for 1 subscription"):
            await pair.promote()
        assert await kinds(pair) == ["subscriptions:jobs"]
        async with channel.subscribe("billing", shared=is_shared) as subscription:
            for message in await take(subscription, 1):
                await subscription.ack(message)
        assert len(await pair.promote()) == 2


@on_virtual_time
async def test_messages_that_a_subscription_filters_out_are_not_unfinished():
    async with a_pair() as pair:
        channel = await pair.source.native.open_channel("t")
        async with channel.subscribe("billing", where=wp.Where(type="pay")):
            pass
        await pair.there.produce("t", batch(b"other"))
        await pair.copy()
        assert await pair.promote()


@on_virtual_time
async def test_the_source_looks_at_its_readers_only_for_a_client_that_asks_by_name():
    async with a_pair() as pair:
        channel = await pair.source.native.open_channel("t")
        await send(channel, "a")
        await save(channel, trim=False)
        async with channel.subscribe("billing"):
            pass

        async def described(keys):
            asked = AskedResource(resource_type=TOPIC, resource_name="t", configuration_keys=keys)
            (result,) = (await pair.there.ask(DescribeConfigsRequest(resources=[asked]))).results
            return {one.name: one.value for one in result.configs if one.read_only}

        wanted = {
            "woodpecker.saved.replicas": '[["state", null]]',
            "woodpecker.unfinished.subscriptions": "1",
        }
        assert await described(None) == {}
        assert await described([*wanted]) == wanted


@pytest.mark.parametrize(
    "key", ["saved.replicas", "unfinished.subscriptions", "has.broadcast.keys"]
)
@on_virtual_time
async def test_only_a_user_who_may_read_a_topic_learns_of_its_readers(key):
    async with two_users() as (service, connect, _):
        grants = [users.make_grant("write", "shared")]
        rules = await AccessRecords(service.records, service.runtime).change(
            lambda old: users.with_user(old, "writer", grants=grants)
        )
        service.context.authorizer.follow(rules)
        keys = [f"woodpecker.{key}"]
        asked = AskedResource(resource_type=TOPIC, resource_name="shared", configuration_keys=keys)
        for user, error in (("lee", Error.NONE), ("writer", Error.TOPIC_AUTHORIZATION_FAILED)):
            (result,) = (await connect(user).ask(DescribeConfigsRequest(resources=[asked]))).results
            assert result.error_code == error
