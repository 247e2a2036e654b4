"""Groups whose members do not fit into one record, and refusals that must not outlast their cause."""

import asyncio

import pytest
from msgspec.structs import replace
from tests.unit.kafka.service_kit import a_service, a_store, service_on

from woodpecker.kafka.groups import rules
from woodpecker.kafka.wire import groups_api
from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.streaming.codec.column import decode_column, encode_column
from woodpecker.streaming.core.batch_meta import Rebalance, StreamColumn
from woodpecker.streaming.core.groups.records import Generation, Member
from woodpecker.testing.virtual import on_virtual_time

CLIENT = "billing-service-{:08}-0000-0000-0000-000000000000-StreamThread-1-consumer"


async def join(client, member=""):
    request = groups_api.JoinGroupRequest(
        group_id="g",
        session_timeout_ms=10_000,
        rebalance_timeout_ms=10_000,
        member_id=member,
        protocol_type="consumer",
        protocols=[groups_api.Protocol(name="range", metadata=b"")],
    )
    answer = await client.ask(request)
    is_first = answer.error_code == Error.MEMBER_ID_REQUIRED
    return await join(client, answer.member_id) if is_first else answer


async def heartbeat(client, joined):
    request = groups_api.HeartbeatRequest(
        group_id="g", generation_id=joined.generation_id, member_id=joined.member_id
    )
    return (await client.ask(request)).error_code


@pytest.mark.deep
@on_virtual_time
async def test_the_next_coordinator_knows_every_member_of_a_large_group():
    async with a_store() as store:
        async with service_on(store) as service:
            clients = [service.connect(CLIENT.format(number)) for number in range(400)]
            joined = await asyncio.gather(*map(join, clients))
            assert {(one.error_code, one.generation_id) for one in joined} == {(Error.NONE, 1)}
            assert max(len(one.members) for one in joined) == 400
        async with service_on(store) as service:
            client = service.connect()
            assert {await heartbeat(client, one) for one in joined} == {Error.NONE}


@on_virtual_time
async def test_only_the_changes_to_a_large_generation_are_written():
    members = [
        Member(id=f"{CLIENT.format(n)}-{n:032}", client=CLIENT.format(n)) for n in range(4_000)
    ]
    steps = [
        (members[:2_000], range(2, 10)),
        (members[1:2_000], [1]),
        ([replace(members[1], session_timeout_ms=5), *members[2:2_000]], [1]),
        (members[2_000:], range(2, 20)),
        (members[:3], [1]),
        ([], [1]),
    ]
    async with a_service() as service:
        log = service.context.groups.log_of("g")
        for number, (wanted, records) in enumerate(steps):
            generation, seq = (
                Generation(number=number, members=tuple(wanted)),
                log.leader.sequencer.acked,
            )
            await log.record("g", generation)
            assert log.groups["g"].generation == generation
            assert log.leader.sequencer.acked - seq in records


@on_virtual_time
async def test_a_member_that_passes_a_limit_is_refused_alone(monkeypatch, caplog):
    monkeypatch.setattr(rules, "MEMBERS_MAX", 2)
    async with a_service() as service:
        names = "a", "x" * 30_000, "b", "c"
        joined = await asyncio.gather(*(join(service.connect(name)) for name in names))
        assert [one.error_code for one in joined] == [
            Error.NONE,
            Error.INVALID_REQUEST,
            Error.NONE,
            Error.GROUP_MAX_SIZE_REACHED,
        ]
        assert "5000 members" in caplog.text
        assert "15360 bytes" in caplog.text


@on_virtual_time
async def test_a_record_that_is_refused_does_not_poison_the_group(monkeypatch, caplog):
    async def refuse(*_):
        raise KafkaRefusal(Error.INVALID_REQUEST, "this record cannot be written")

    async with a_service() as service:
        with monkeypatch.context() as patch:
            patch.setattr(service.context.groups.log_of("g"), "record", refuse)
            assert (await join(service.connect())).error_code == Error.INVALID_REQUEST
        assert "this record cannot be written" in caplog.text
        assert (await join(service.connect())).error_code == Error.NONE


def test_amendments_keep_their_stored_form():
    generation = Generation(number=7, leader="a", members=(Member(id="a", client="c"),))
    body = Rebalance(group="g", generation=generation, left=("b",))
    column = StreamColumn(term=1, limit=2, low=3, body=body)
    stored = b"\x01\x8e\x97\x01\x02\x03\x00\xa1g\x95\x07\xa0\xa0\xa1a\x91\x96\xa1a\xa0\xa1c\xa0\x00\x00\x91\xa1b"
    assert encode_column(column) == stored
    assert decode_column(stored) == column
    whole = StreamColumn(term=1, limit=2, low=3, body=Rebalance(group="g", generation=generation))
    assert encode_column(whole) == b"\x01\x8e\x96" + stored[3:-3], "as the release wrote it"
