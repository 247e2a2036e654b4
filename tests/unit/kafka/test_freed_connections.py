"""Requests that wait for the store let later ones start, but keep their order and durability."""

from __future__ import annotations

import asyncio

from tests.unit.kafka.distant_kit import (
    GroupMember,
    a_distant_service,
    commit_request,
    first_partition,
    offsets_request,
    pipelined,
    timed,
)
from tests.unit.kafka.txn_kit import GROUP, a_cluster, a_producer

from woodpecker.kafka.wire import groups_api, transactions_api
from woodpecker.kafka.wire.errors import Error
from woodpecker.testing.virtual import on_virtual_time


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

        async def slow_once(names):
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
        leave = groups_api.LeaveGroupRequest(
            group_id="g", members=[groups_api.LeavingMember(member_id=member.id)]
        )
        late = [member.commit_request(offset) for offset in range(2, 30)]
        requests = [member.commit_request(1), leave, *late]
        (first, _, *refused), trips = await timed(pipelined(member.wire, requests))
        assert errors_of([first]) == [Error.NONE]
        assert set(errors_of(refused)) == {Error.UNKNOWN_MEMBER_ID}
        assert trips < 5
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
