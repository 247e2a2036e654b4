"""The changes of a group share their records and targets, and none pays for the whole group."""

import asyncio
import sys
from contextlib import contextmanager

import pytest
from tests.unit.kafka.consumer_kit import Consumer, settle
from tests.unit.kafka.distant_kit import GroupMember, a_distant_service, first_partition
from tests.unit.kafka.service_kit import a_service
from tests.unit.kafka.share_kit import Sharer

from woodpecker.kafka import dispatch
from woodpecker.kafka.backend.groups import LedGroupLog
from woodpecker.kafka.group_coordinator import coordinator
from woodpecker.kafka.groups import consumer
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.groups_api import HeartbeatRequest, LeaveGroupRequest
from woodpecker.testing.virtual import on_virtual_time


def calls_of(monkeypatch, owner, name):
    calls, real = [], getattr(owner, name)
    monkeypatch.setattr(owner, name, lambda *args: calls.append(args) or real(*args))
    return calls


async def classic_group(service, count):
    return await asyncio.gather(*(GroupMember(service).join() for _ in range(count)))


async def leave(member):
    request = LeaveGroupRequest(group_id="g", member_id=member.id)
    return (await member.wire.ask(request, 1)).error_code


async def beat(member):
    return (await member.wire.ask(member.heartbeat_request())).error_code


@on_virtual_time
async def test_members_that_leave_together_share_a_record(monkeypatch):
    async with a_distant_service() as service:
        members = await classic_group(service, 40)
        records = calls_of(monkeypatch, LedGroupLog, "record")
        assert not any(await asyncio.gather(*map(leave, members[:20])))
        assert len(records) <= 2
        staying = {one.id for one in records[-1][2].members if one.session_timeout_ms}
        assert staying == {one.id for one in members[20:]}


@on_virtual_time
async def test_no_reply_precedes_its_record_and_the_wait_ends_no_session(monkeypatch):
    record, may_write = LedGroupLog.record, asyncio.Event()

    async def stalled(*arguments):
        await may_write.wait()
        await record(*arguments)

    async with a_service() as service:
        a, b, c = await classic_group(service, 3)
        monkeypatch.setattr(LedGroupLog, "record", stalled)
        # Without a task, this heartbeat would come before the departure and not share its step.
        with monkeypatch.context() as patch:
            patch.delitem(dispatch._AT_ONCE, HeartbeatRequest)
            calls = [asyncio.ensure_future(one) for one in (leave(a), beat(b))]
            await asyncio.sleep(1)
        calls.append(asyncio.ensure_future(beat(c)))
        await asyncio.sleep(10)
        assert not any(one.done() for one in calls)
        may_write.set()
        assert await asyncio.gather(*calls) == [Error.NONE, *[Error.REBALANCE_IN_PROGRESS] * 2]
        await asyncio.sleep(1)
        assert await beat(b) == await beat(c) == Error.REBALANCE_IN_PROGRESS


@on_virtual_time
async def test_a_commit_never_meets_a_generation_that_is_not_sequenced(monkeypatch):
    monkeypatch.setattr(coordinator, "EVENTS_PER_STEP", 3)
    monkeypatch.setattr(coordinator, "REPLIES_PER_TURN", 2)
    async with a_distant_service() as service:
        await service.connect().create("t")
        members, running = await classic_group(service, 8), service.context.coordinator.find("g")
        leaving = asyncio.gather(*map(leave, members))
        while not leaving.done():
            # A commit could be checked in any of these turns of the event loop.
            for _ in range(20):
                await asyncio.sleep(0)
                stored = running.log.groups["g"].generation
                staying = {one.id for one in stored.members if one.session_timeout_ms}
                assert (running.group.generation, {*running.group.members}) == (
                    stored.number,
                    staying,
                )
            await asyncio.sleep(0.05)
        late = await members[0].wire.ask(members[0].commit_request(1))
        assert first_partition(late).error_code == Error.UNKNOWN_MEMBER_ID


@on_virtual_time
async def test_heartbeats_that_change_nothing_keep_their_sessions_without_a_step(monkeypatch):
    async with a_service() as service:
        await service.connect().create("t")
        (classic,), modern = (
            await classic_group(service, 1),
            Consumer(service.connect(), "a", group="h"),
        )
        await settle(modern)
        steps = calls_of(monkeypatch, coordinator.RunningGroup, "_take")
        for _ in range(12):
            await asyncio.sleep(4.5)
            assert await beat(classic) == Error.NONE
            await modern.heartbeat()
        assert {type(event).__name__ for _, event in steps} == {"Tick"}
        await asyncio.sleep(46)
        assert await beat(classic) == (await modern.send()).error_code == Error.UNKNOWN_MEMBER_ID


@on_virtual_time
async def test_consumers_that_join_or_leave_together_share_a_target(monkeypatch):
    async with a_service() as service:
        await service.connect().create("t", partitions=4)
        members = [Consumer(service.connect(), f"m{number}") for number in range(30)]
        targets = calls_of(monkeypatch, consumer, "assign")
        await asyncio.gather(*(one.heartbeat() for one in members))
        await asyncio.gather(*(one.heartbeat(member_epoch=consumer.LEAVE) for one in members[2:]))
        assert await settle(*members[:2]) == [2, 2]
        assert len(targets) <= 4


@on_virtual_time
async def test_a_large_group_gathers_joins_even_on_a_fast_store(monkeypatch):
    monkeypatch.setattr(coordinator, "LARGE_MEMBERS", 1)
    monkeypatch.setattr(coordinator, "GATHER_MS_PER_MEMBER", 100)

    async def join(number):
        await asyncio.sleep(number * 0.03)
        await Consumer(service.connect(), f"m{number}").heartbeat()

    async with a_service() as service:
        await service.connect().create("t")
        targets = calls_of(monkeypatch, consumer, "assign")
        await asyncio.gather(*map(join, range(30)))
        assert len(targets) <= 5


@contextmanager
def counted_lines():
    """Count the lines that run in the package ``kafka``."""
    count, before = [0], sys.gettrace()

    def trace(frame, _event, _argument):
        if not frame.f_globals.get("__name__", "").startswith("woodpecker.kafka"):
            return None
        count[0] += 1
        return trace

    sys.settrace(trace)
    try:
        yield count
    finally:
        sys.settrace(before)


async def classic_life(service, count):
    members = await classic_group(service, count)
    for one in members:
        assert not await beat(one)
    await asyncio.gather(*map(leave, members))


async def life_of(kind, service, count):
    members = [kind(service.connect(), f"m{number}") for number in range(count)]
    await asyncio.gather(*(one.heartbeat() for one in members))
    for one in members:
        await one.heartbeat()
    await asyncio.gather(*(one.heartbeat(member_epoch=consumer.LEAVE) for one in members))


@pytest.mark.deep
@pytest.mark.parametrize("kind", [GroupMember, Consumer, Sharer])
@on_virtual_time
async def test_a_member_costs_no_more_in_a_large_group(kind):
    lines = {}
    # The first run compiles the codecs.
    for count in (1, 30, 200):
        async with a_service() as service:
            await service.connect().create("t")
            life = (
                classic_life(service, count)
                if kind is GroupMember
                else life_of(kind, service, count)
            )
            with counted_lines() as counted:
                await life
            lines[count] = counted[0] / count
    assert lines[200] < 1.05 * lines[30]
