"""Requests that wait for the store let later ones start, but keep their order and durability."""

import asyncio

import pytest
from tests.unit.kafka.consumer_kit import Consumer
from tests.unit.kafka.distant_kit import (
    GroupMember,
    a_distant_service,
    commit_request,
    first_partition,
    offsets_request,
    pipelined,
    timed,
)
from tests.unit.kafka.share_kit import Sharer, described
from tests.unit.kafka.txn_kit import GROUP, a_cluster, a_producer

from woodpecker.kafka.connection.session import READS_AT_ONCE
from woodpecker.kafka.wire import groups_api, transactions_api
from woodpecker.kafka.wire.consumer_groups_api import ConsumerHeartbeatRequest
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.share_groups_api import ShareHeartbeatRequest
from woodpecker.kafka.wire.topics_api import (
    CreateTopicsRequest,
    DeleteTopicsRequest,
    MetadataRequest,
    MetadataTopic,
    NewTopic,
)
from woodpecker.testing.virtual import on_virtual_time

pytestmark = pytest.mark.deep


def errors_of(responses):
    return [first_partition(one).error_code for one in responses]


async def committed(service):
    return first_partition(await service.connect().ask(offsets_request())).committed_offset


@on_virtual_time
async def test_pipelined_commits_share_writes_and_the_last_one_wins():
    async with a_distant_service() as service:
        await service.connect().create("t")
        member = await GroupMember(service).join()
        requests = [member.commit_request(offset) for offset in (*range(40), 7)]
        responses, trips = await timed(pipelined(member.wire, requests))
        assert set(errors_of(responses)) == {Error.NONE}
        assert trips < 3
        assert await committed(service) == 7


@on_virtual_time
async def test_a_commit_that_is_slow_to_check_is_not_overtaken(monkeypatch):
    async with a_distant_service() as service:
        wire = service.connect()
        await wire.create("t")
        find, delays = service.context.topics.find, [1]

        async def slow_once(names, **_):
            await asyncio.sleep(delays.pop() if delays else 0)
            return await find(names)

        monkeypatch.setattr(service.context.topics, "find", slow_once)
        await pipelined(wire, [commit_request(1), commit_request(2)])
        assert await committed(service) == 2


@on_virtual_time
async def test_commits_before_a_rebalance_count_and_those_after_it_do_not():
    async with a_distant_service() as service:
        await service.connect().create("t")
        member = await GroupMember(service).join()
        late = [member.commit_request(offset) for offset in range(2, 30)]
        requests = [member.commit_request(1), member.leave_request(), *late]
        (first, _, *refused), trips = await timed(pipelined(member.wire, requests))
        assert errors_of([first]) == [Error.NONE]
        assert set(errors_of(refused)) == {Error.UNKNOWN_MEMBER_ID}
        assert trips < 5
        assert await committed(service) == 1


@on_virtual_time
async def test_a_commit_is_refused_if_its_member_is_removed_while_it_waits():
    async with a_distant_service() as service:
        await service.connect().create("t")
        member, other = await asyncio.gather(*(GroupMember(service).join() for _ in range(2)))
        await member.wire.ask(member.commit_request(1))
        # While the group stores that the other has left, the removal and then the commit wait.
        service.site.disk.is_held = True
        asking = []
        for request in (other.leave_request(), member.leave_request(), member.commit_request(2)):
            asking.append(asyncio.ensure_future(service.connect().ask(request)))
            await asyncio.sleep(1)
        running = service.context.coordinator.find("g")
        assert running.may_commit(member.id, "", member.generation) == Error.NONE
        service.site.disk.let_go()
        *_, response = await asyncio.gather(*asking)
        assert errors_of([response]) == [Error.UNKNOWN_MEMBER_ID]
        assert await committed(service) == 1


@on_virtual_time
async def test_neither_a_commit_nor_its_repetition_is_answered_or_shown_before_it_is_durable():
    async with a_distant_service() as service:
        wires = [service.connect() for _ in range(3)]
        await wires[0].create("t")
        await wires[0].ask(commit_request(1))
        service.site.disk.is_held = True
        requests = [commit_request(2), commit_request(2), offsets_request()]
        asking = []
        for wire, request in zip(wires, requests, strict=True):
            asking.append(asyncio.ensure_future(wire.ask(request)))
            await asyncio.sleep(1)
        assert not any(one.done() for one in asking)
        service.site.disk.let_go()
        responses = await asyncio.gather(*asking)
        assert set(errors_of(responses)) == {Error.NONE}
        assert first_partition(responses[2]).committed_offset == 2


@on_virtual_time
async def test_pipelined_commits_all_fail_if_their_write_does():
    async with a_distant_service() as service:
        wire = service.connect()
        await wire.create("t")
        await wire.ask(commit_request(1))
        service.site.disk.fails_from = 0
        responses = await pipelined(wire, [commit_request(offset) for offset in (2, 3, 3)])
        service.site.disk.fails_from = None
        assert all(errors_of(responses))


@on_virtual_time
async def test_pipelined_offsets_of_a_transaction_wait_together_and_the_last_one_wins():
    async with a_cluster() as cluster:
        producer = await a_producer(cluster)
        await producer.write(b"a", 1)
        broker = await cluster.leading("p3")

        def request(offset):
            one = transactions_api.TxnCommittedPartition(partition_index=0, committed_offset=offset)
            return transactions_api.TxnOffsetCommitRequest(
                transactional_id=producer.name, producer_id=producer.id, group_id=GROUP,
                producer_epoch=producer.epoch,
                topics=[transactions_api.TxnCommittedTopic(name="a", partitions=[one])],
            )  # fmt: skip

        broker.site.disk.is_held = True
        before = broker.leader("p3").sequencer.fold.next_seq
        asking = asyncio.ensure_future(pipelined(broker.connect(), [*map(request, (5, 9, 7))]))
        await asyncio.sleep(1)
        assert broker.leader("p3").sequencer.fold.next_seq == before + 3
        assert not asking.done()
        broker.site.disk.let_go()
        assert set(errors_of(await asking)) == {Error.NONE}
        assert not await producer.end()
        assert await cluster.offset() == 7


async def classic_member(service):
    member = await GroupMember(service).join()
    return member.wire, member.heartbeat_request()


async def consumer_member(service):
    member = await Consumer(service.connect(), "a").heartbeat()
    request = ConsumerHeartbeatRequest(group_id="g", member_id="a", member_epoch=member.epoch)
    return member.client, request


async def share_member(service):
    member = await Sharer(service.connect()).heartbeat()
    await asyncio.sleep(5)
    await member.heartbeat()
    request = ShareHeartbeatRequest(group_id="g", member_id="a", member_epoch=member.epoch)
    return member.client, request


async def members_of_g(service):
    wire = service.connect()
    (group,) = (await wire.ask(groups_api.DescribeGroupsRequest(groups=["g"]))).groups
    return len(group.members) or len((await described(wire)).members)


@pytest.mark.parametrize(
    "slow",
    [offsets_request(), MetadataRequest(topics=[MetadataTopic(name="t")])],
    ids=["freeing", "blocking"],
)
@pytest.mark.parametrize("join", [classic_member, consumer_member, share_member])
@on_virtual_time
async def test_a_member_stays_while_its_heartbeat_waits_behind_a_slow_request(
    join, slow, monkeypatch
):
    async with a_distant_service() as service:
        await service.connect().create("t")
        wire, heartbeat = await join(service)
        find, delays = service.context.topics.find, [53.5]

        async def slow_once(names, **_):
            await asyncio.sleep(delays.pop() if delays else 0)
            return await find(names)

        monkeypatch.setattr(service.context.topics, "find", slow_once)
        wire.send(slow)
        await asyncio.sleep(0.5)
        wire.send(heartbeat)
        await asyncio.sleep(50)
        assert await members_of_g(service) == 1
        await wire.answer(type(slow))
        assert (await wire.answer(type(heartbeat))).error_code == Error.NONE
        await asyncio.sleep(5)
        assert await members_of_g(service) == 1
        await asyncio.sleep(45)
        assert await members_of_g(service) == 0


@pytest.mark.parametrize("is_gone", [False, True])
@on_virtual_time
async def test_a_slow_request_keeps_no_member_that_is_silent_or_gone(is_gone):
    async with a_distant_service() as service:
        await service.connect().create("t")
        member = await GroupMember(service).join()
        service.site.disk.is_held = True
        member.wire.send(member.commit_request(1))
        if is_gone:
            member.wire.send(member.heartbeat_request())
            await asyncio.sleep(1)
            member.wire.close()
        await asyncio.sleep(7)
        assert not service.context.coordinator.find("g").group.members


@on_virtual_time
async def test_strangers_do_not_delay_the_heartbeats_of_members():
    async with a_distant_service() as service:
        member = await GroupMember(service).join()
        stranger = groups_api.HeartbeatRequest(group_id="g", generation_id=1, member_id="nobody")
        refused = [asyncio.ensure_future(service.connect().ask(stranger)) for _ in range(20)]
        await asyncio.sleep(0.001)
        response, trips = await timed(member.wire.ask(member.heartbeat_request()))
        assert (response.error_code, trips) == (Error.NONE, 0)
        assert not any(one.done() for one in refused)
        assert {one.error_code for one in await asyncio.gather(*refused)} == {
            Error.UNKNOWN_MEMBER_ID
        }


@on_virtual_time
async def test_no_request_overtakes_a_change_that_it_could_notice():
    def create(name):
        return CreateTopicsRequest(
            topics=[NewTopic(name=name, num_partitions=1, replication_factor=1)]
        )

    async with a_distant_service() as service:
        delete = DeleteTopicsRequest(topic_names=["a"], timeout_ms=30_000)
        requests = [create("a"), create("b"), create("a"), delete, MetadataRequest(topics=None)]
        *created, deleted, listed = await pipelined(service.connect(), requests)
        assert [one.topics[0].error_code for one in created] == [0, 0, Error.TOPIC_ALREADY_EXISTS]
        assert not deleted.responses[0].error_code
        assert [one.name for one in listed.topics] == ["b"]


@on_virtual_time
async def test_a_connection_prepares_only_so_many_responses_to_reads():
    async with a_distant_service() as service:
        wire, request = service.connect(), groups_api.DescribeGroupsRequest(groups=["g"])
        asking = asyncio.ensure_future(pipelined(wire, [request] * 2 * READS_AT_ONCE))
        await asyncio.sleep(0.01)
        assert len(wire._connection.session.tasks) == READS_AT_ONCE
        assert len(await asking) == 2 * READS_AT_ONCE
