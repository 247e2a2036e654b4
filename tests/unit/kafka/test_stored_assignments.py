"""A static member's restart rebalances nobody, even after its coordinator has changed."""

import asyncio

import pytest
from tests.unit.kafka.service_kit import a_service, a_store, service_on
from tests.unit.kafka.test_static_leader import leader_of_two_partitions

from woodpecker.kafka.groups import values
from woodpecker.kafka.wire import groups_api as api
from woodpecker.kafka.wire.errors import Error
from woodpecker.streaming.codec.column import decode_column, encode_column
from woodpecker.streaming.core.batch_meta import Rebalance, StreamColumn
from woodpecker.streaming.core.groups.records import Generation, Group, Member, rebalanced
from woodpecker.testing.virtual import on_virtual_time


async def start(service, name, size=1, protocols=("range",)):
    """Start a member, and return its generation and assignment. One without a name is dynamic."""
    client, who = service.connect(), {"group_id": "g", "group_instance_id": name or None}
    request = api.JoinGroupRequest(
        session_timeout_ms=60_000,
        rebalance_timeout_ms=5_000,
        member_id="",
        protocol_type="test",
        protocols=[api.Protocol(name=one, metadata=name.encode()) for one in protocols],
        **who,
    )
    joined = await client.ask(request, 5 if name else 3)
    parts = [
        api.SyncedAssignment(member_id=one.member_id, assignment=one.metadata * size)
        for one in joined.members
    ]
    who |= {"generation_id": joined.generation_id, "member_id": joined.member_id}
    synced = await client.ask(api.SyncGroupRequest(assignments=parts, **who))
    assert synced.error_code == Error.NONE
    return joined.generation_id, synced.assignment


@pytest.mark.parametrize("size", [0, 1, 40_000])
@on_virtual_time
async def test_static_members_get_their_assignments_from_later_coordinators(size):
    async with a_store() as store:
        for names in (["a", "b", "c", ""], "b", "abc"):
            async with service_on(store) as service:
                found = await asyncio.gather(*(start(service, name, size) for name in names))
                assert found == [(1, name.encode() * size) for name in names]


@pytest.mark.parametrize(("protocols", "generation"), [(["sticky", "range"], 1), (["sticky"], 2)])
@on_virtual_time
async def test_a_member_must_still_support_the_protocol_of_the_group(protocols, generation):
    async with a_store() as store:
        async with service_on(store) as service:
            await asyncio.gather(start(service, "a"), start(service, "b"))
        async with service_on(store) as service:
            assert await start(service, "b", protocols=protocols) == (generation, b"b")


@pytest.mark.parametrize(("size", "most"), [(70_000, 1 << 20), (100, 99)])
@on_virtual_time
async def test_assignments_that_are_too_large_to_store_cost_a_rebalance(size, most, monkeypatch):
    monkeypatch.setattr(values, "ASSIGNMENTS_MAX_BYTES", most)
    async with a_store() as store:
        for generation in (1, 2):
            async with service_on(store) as service:
                for _ in range(2):
                    assert await start(service, "a", size) == (generation, b"a" * size)


@on_virtual_time
async def test_a_group_without_static_members_stores_no_assignments():
    async with a_service() as service:
        await start(service, "")
        (member,) = service.context.groups.log_of("g").groups["g"].generation.members
        assert member.assignment is None


@pytest.mark.parametrize("returns_again", [False, True])
@on_virtual_time
async def test_the_next_coordinator_finds_new_partitions_for_a_static_leader(returns_again):
    async with a_store() as store:
        async with service_on(store) as service:
            leader = await leader_of_two_partitions(service)
            await leader.join()
        async with service_on(store) as service:
            leader.service, leader.client = service, service.connect()
            if returns_again:
                await leader.join()
            assert (await leader.rebalances(), leader.joined.generation_id) == (0, 1)
            await service.context.topics.grow("t", 3)
            assert (await leader.rebalances(), leader.partitions) == (1, 3)


@pytest.mark.parametrize(("number", "kept"), [(1, b"x"), (2, None)])
def test_an_assignment_never_outlives_its_generation(number, kept):
    before = Group(generation=Generation(number=1, members=(Member(id="a", assignment=b"x"),)))
    # An older version knows no assignments, so it sees no change in this member.
    after = rebalanced(before, Generation(number=number), 0, left=())
    assert after.generation.members == (Member(id="a", assignment=kept),)


def test_of_two_stored_ids_of_a_static_member_only_the_later_has_its_assignment():
    ids = [Member(id=one, instance="a", session_timeout_ms=9, assignment=b"x") for one in "12"]
    members = values.restored(Generation(number=1, members=tuple(ids)), 0).members.values()
    assert [(one.assignment, one.dead_ms) for one in members] == [(None, 0), (b"x", 9)]


def test_an_assignment_keeps_its_stored_form():
    generation = Generation(number=7, members=(Member(id="a", instance="i", assignment=b"x"),))
    column = StreamColumn(term=1, limit=2, low=3, body=Rebalance(group="g", generation=generation))
    stored = b"\x01\x8e\x96\x01\x02\x03\x00\xa1g\x95\x07\xa0\xa0\xa0\x91\x97\xa1a\xa1i\xa0\xa0\x00\x00\xc4\x01x"
    assert encode_column(column) == stored
    assert decode_column(stored) == column
