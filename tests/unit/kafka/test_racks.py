"""The consumer protocol assigns partitions to members in the zones of their leaders."""

import random

import pytest
from msgspec.structs import replace
from tests.unit.kafka.consumer_kit import Consumer, settle
from tests.unit.kafka.test_assignors import member
from tests.unit.kafka.test_consumer_protocol import keep_alive
from tests.unit.kafka.txn_kit import GROUP, a_cluster

from woodpecker.kafka.groups.assignors import assign
from woodpecker.kafka.groups.locality import TopicZones, newer_zones
from woodpecker.testing.virtual import on_virtual_time

each_assignor = pytest.mark.parametrize("assignor", ["uniform", "range"])


def settled(members, zones):
    """``zones`` has a letter for each partition, by vcid."""
    target = assign(members, {vcid: TopicZones(tuple(one)) for vcid, one in zones.items()})
    return [replace(one, assigned=target[one.id]) for one in members]


@each_assignor
def test_all_partitions_are_local_whenever_even_shares_allow_it(assignor):
    for rng in map(random.Random, range(100)):
        racks, least = rng.choices("abc", k=rng.randint(2, 8)), rng.randrange(4)
        zones = racks * least + rng.sample(racks, rng.randrange(1, len(racks)))
        rng.shuffle(zones)
        members = []
        for number, rack in enumerate(racks):
            new = member(f"m{number}", {1: len(zones)}, rack=rack, assignor=assignor)
            members = settled([*members, new], {1: zones})
            counts = [len(one.assigned) for one in members]
            assert max(counts) - min(counts) <= 1
        assert all(zones[index] == one.rack for one in members for _, index in one.assigned)


@each_assignor
def test_with_any_racks_and_subscriptions_each_partition_has_one_lasting_reader(assignor):
    for rng in map(random.Random, range(100)):
        zones = {vcid: rng.choices(["", *"abc"], k=rng.randint(1, 9)) for vcid in range(4)}
        members = []
        for number in range(6):
            topics = {vcid: len(zones[vcid]) for vcid in zones if rng.random() < 0.7}
            rack = rng.choice(["", *"abx"])
            members.append(member(f"m{number}", topics, rack=rack, assignor=assignor))
        members = settled(members, zones)
        wanted = [{(v, at) for _, v, count in one.topics for at in range(count)} for one in members]
        assert sorted(p for one in members for p in one.assigned) == sorted(set().union(*wanted))
        assert all(set(one.assigned) <= its for one, its in zip(members, wanted, strict=True))
        assert settled(members, zones) == members


def test_range_keeps_equal_indexes_together_in_the_zone_that_most_of_them_have():
    members = [member(one, {1: 2, 2: 2, 3: 2}, rack=one, assignor="range") for one in "ab"]
    a, _ = settled(members, {1: "ab", 2: "ba", 3: "ba"})
    assert a.assigned == ((1, 1), (2, 1), (3, 1))


def test_an_older_lookup_or_a_missing_leader_changes_no_zone():
    known = {1: TopicZones(("a", "b"), 5)}
    assert not newer_zones(known, {1: TopicZones(("b", "a"), 4)})
    assert newer_zones(known, {1: TopicZones(("", "c", "a"), 6)})[1].zones == ("a", "c", "a")


@pytest.mark.deep
@each_assignor
@on_virtual_time
async def test_partitions_follow_their_leaders_and_stay_under_a_new_coordinator(assignor):
    async with a_cluster() as cluster:
        cluster.zones = {"n0": "x", "n1": "y", "n2": "x", "n3": "y"}
        broker = cluster.brokers["n3"]
        await broker.connect().create("t", partitions=4)
        group = [
            Consumer(broker.connect(), rack, group=GROUP, rack_id=rack, server_assignor=assignor)
            for rack in "xy"
        ]

        async def check():
            await keep_alive(cluster, 3, *group)
            await settle(*group)
            (topic,) = await broker.context.topics.find(["t"])
            zones = [cluster.zones[one.leader] for one in topic.partitions]
            assert [zones[index] for one in group for index in one.indexes] == list("xxyy")
            return [one.epoch for one in group]

        first = await check()
        await cluster.move("p0", "n1")
        await cluster.move("p1", "n0")
        second = await check()
        await cluster.move("p3", "n1")
        for one in group:
            one.client = cluster.brokers["n1"].connect()
        assert await check() == second != first
