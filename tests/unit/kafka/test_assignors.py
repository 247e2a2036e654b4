"""The server-side assignors of the consumer protocol."""

import random

import pytest
from msgspec.structs import replace
from tests.seeds import seeds

from woodpecker.kafka.groups.assignors import assign, assignor_of
from woodpecker.streaming.core.groups.members import GroupMember


def member(name, topics, **more):
    """``topics`` maps vcids to their numbers of partitions."""
    matched = tuple((f"t{vcid}", vcid, count) for vcid, count in topics.items())
    return GroupMember(id=name, topics=matched, **more)


def settled(members):
    target = assign(members)
    return [replace(one, assigned=target[one.id]) for one in members]


@pytest.mark.parametrize("assignor", ["uniform", "range"])
@pytest.mark.parametrize("seed", seeds(4, fast=3))
def test_each_partition_goes_to_one_subscriber(assignor, seed):
    rng = random.Random(seed)
    sizes, members = {vcid: rng.randrange(1, 12) for vcid in range(1, 6)}, []
    for number in range(8):
        topics = dict(sorted(rng.sample(list(sizes.items()), rng.randrange(6))))
        members = settled([*members, member(f"m{number}", topics, assignor=assignor)])
        reads = {one.id: {vcid for _, vcid, _ in one.topics} for one in members}
        every = {
            (vcid, at) for read in reads.values() for vcid in read for at in range(sizes[vcid])
        }
        assert sorted(p for one in members for p in one.assigned) == sorted(every)
        assert all(vcid in reads[one.id] for one in members for vcid, _ in one.assigned)
        # A new coordinator, which starts from what members own, moves nothing.
        assert settled(members) == members
        for one in members if assignor == "uniform" else ():
            could_take = [o for o in members if any(v in reads[o.id] for v, _ in one.assigned)]
            assert all(len(one.assigned) - len(other.assigned) <= 1 for other in could_take)


def test_uniform_moves_only_the_share_of_a_new_member_and_takes_it_from_all_topics():
    topics = {1: 12, 2: 12}
    before = settled([member(name, topics) for name in "abc"])
    *after, new = settled([*before, member("d", topics)])
    assert [len(one.assigned) for one in (*after, new)] == [6] * 4
    assert all(set(a.assigned) < set(b.assigned) for a, b in zip(after, before, strict=True))
    assert {vcid for vcid, _ in new.assigned} == {1, 2}


def test_range_gives_the_same_indexes_of_each_topic_in_the_order_of_instances():
    topics = {1: 3, 2: 3}
    members = [
        member("a", topics, assignor="range", instance="2"),
        member("b", topics, instance="1"),
    ]
    assert assign(members) == {"a": ((1, 2), (2, 2)), "b": ((1, 0), (1, 1), (2, 0), (2, 1))}


def test_most_members_choose_the_assignor():
    wishes = ["range", "", "", "", "uniform", "range"]
    assert assignor_of([member("m", {}, assignor=one) for one in wishes]) == "range"
    assert assignor_of([member("m", {})]) == "uniform"
