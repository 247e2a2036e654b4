"""Consumer groups in their home: durable before they are answered, taken up by the next owner."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
from tests.kit.faulty import Fault
from tests.unit.streaming.node.kit import Cluster, Member, one_node

from woodpecker.kafka.backend import groups as driver
from woodpecker.kafka.backend.groups import LedGroupLog, LedGroups
from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.streaming.codec.records import COUNTERS
from woodpecker.streaming.core.groups import records as rules
from woodpecker.streaming.core.groups.records import Committed, Generation
from woodpecker.streaming.core.groups.records import Member as GroupMember
from woodpecker.streaming.core.records import Counters
from woodpecker.testing.virtual import on_virtual_time

MEMBERS = (GroupMember(id="m1", client="c", session_timeout_ms=10_000),)


async def groups_of(cluster: Cluster, member: Member) -> LedGroups:
    groups = LedGroups(member.node, cluster.admin, lambda _: None, member.endpoint.call)
    groups.start()
    await cluster.runtime.sleep_ms(50)
    return groups


@asynccontextmanager
async def one_home() -> AsyncIterator[tuple[Cluster, Member, LedGroups]]:
    async with one_node() as (cluster, member):
        await cluster.admin.change(COUNTERS, lambda _: Counters(pchannels=1))
        groups = await groups_of(cluster, member)
        yield cluster, member, groups
        await groups.close()


@on_virtual_time
async def test_commits_and_generations_are_there_for_the_next_owner():
    async with one_home() as (cluster, _, groups):
        log = groups.log_of("g")
        await log.commit(
            "g",
            {
                1: Committed(offset=5, leader_epoch=-1, metadata=""),
                2: Committed(offset=6, metadata="é", leader_epoch=-1),
            },
        )
        await log.record("g", Generation(number=3, leader="m1", members=MEMBERS))
        await log.commit("g", {1: Committed(offset=7, leader_epoch=-1, metadata="")})
        await log.forget("g", [2])
        other = await cluster.node("n2")
        await cluster.assign(other)
        for wrong in (
            log.commit("g", {1: Committed(offset=9, leader_epoch=-1, metadata="")}),
            log.prove(),
        ):
            with pytest.raises(KafkaRefusal) as caught:
                await wrong
            assert caught.value.reason is Error.NOT_LEADER_OR_FOLLOWER
        async with asyncio.timeout(10):
            await log.ended()
        with pytest.raises(KafkaRefusal):
            groups.log_of("g")
        after = await groups_of(cluster, other)
        led: list[LedGroupLog] = []
        after.watch(led.append)
        assert led == [after.log_of("g")]
        await led[0].prove()
        group = led[0].groups["g"]
        assert group.offsets == ((1, Committed(offset=7, leader_epoch=-1, metadata="")),)
        assert await after.committed("g") == {1: Committed(offset=7, leader_epoch=-1, metadata="")}
        assert await after.committed("another") == {}
        assert group.generation == Generation(number=3, leader="m1", members=MEMBERS)
        await after.close()


@on_virtual_time
async def test_a_commit_that_changes_nothing_is_written_now_and_then(
    monkeypatch: pytest.MonkeyPatch,
):
    monkeypatch.setattr(rules, "REFRESH_US", 60_000_000)
    async with one_home() as (cluster, member, groups):
        log, sequencer = groups.log_of("g"), member.leader.sequencer
        await log.commit("g", {1: Committed(offset=5, leader_epoch=-1, metadata="")})
        written = sequencer.fold.groups["g"].tick
        await log.commit("g", {1: Committed(offset=5, leader_epoch=-1, metadata="")})
        assert sequencer.fold.groups["g"].tick == written
        await cluster.runtime.sleep_ms(61_000)
        await log.commit("g", {1: Committed(offset=5, leader_epoch=-1, metadata="")})
        assert sequencer.fold.groups["g"].tick > written


@on_virtual_time
async def test_many_offsets_are_one_commit():
    async with one_home() as (_, _, groups):
        log = groups.log_of("g")
        offsets = {
            vcid: Committed(offset=vcid, metadata="x" * 30, leader_epoch=-1)
            for vcid in range(1, 10_000)
        }
        await log.commit("g", offsets)
        assert dict(log.groups["g"].offsets) == offsets
        await log.forget("g", list(offsets)[:-1])
        assert len(log.groups["g"].offsets) == 1


@on_virtual_time
async def test_groups_that_nobody_needs_go(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(rules, "KEPT_US", 60_000_000)
    monkeypatch.setattr(driver, "EXPIRE_MS", 5_000.0)
    monkeypatch.setattr(driver, "LOOK_AT_OWNER_MS", 1_000)
    async with one_home() as (cluster, _, groups):
        log = groups.log_of("g")
        await log.commit("idle", {1: Committed(offset=5, leader_epoch=-1, metadata="")})
        await log.commit("busy", {1: Committed(offset=5, leader_epoch=-1, metadata="")})
        await log.record("busy", Generation(number=1, members=MEMBERS))
        await log.record("left", Generation(number=2))
        await cluster.runtime.sleep_ms(55_000)
        assert set(log.groups) == {"idle", "busy", "left"}
        await cluster.runtime.sleep_ms(15_000)
        assert set(log.groups) == {"idle", "busy"}
        await log.commit("newer", {1: Committed(offset=5, leader_epoch=-1, metadata="")})
        monkeypatch.setattr(rules, "IDLE_OFFSETS_MAX", rules.GROUP_OFFSETS + 1)
        await cluster.runtime.sleep_ms(70_000)
        assert set(log.groups) == {"newer", "busy"}
        # However little room there is, a group that was used lately makes none.
        monkeypatch.setattr(rules, "IDLE_OFFSETS_MAX", 0)
        await log.commit("young", {1: Committed(offset=5, leader_epoch=-1, metadata="")})
        await cluster.runtime.sleep_ms(55_000)
        assert set(log.groups) == {"young", "busy"}


@on_virtual_time
async def test_ticks_that_follow_another_log_make_no_group_idle():
    async with one_home() as (cluster, _, groups):
        log, now_us = groups.log_of("g"), cluster.runtime.now_us()
        await log.commit("g", {1: Committed(offset=5, leader_epoch=-1, metadata="")})
        log.leader.sequencer.follow_clock(now_us + 2 * rules.KEPT_US, now_us)
        assert not log.leader.sequenced.idle_groups()


@on_virtual_time
async def test_homes_stay_when_logs_are_added():
    async with one_home() as (cluster, member, _):
        await cluster.admin.change(
            COUNTERS, lambda found: replace(found or Counters(), pchannels=9)
        )
        late = await groups_of(cluster, member)
        for name in ("a", "b", "c", "d"):
            assert late.log_of(name).leader is member.leader
        await late.close()


@on_virtual_time
async def test_a_replaced_home_is_noticed_while_it_has_members():
    async with one_home() as (cluster, _, groups):
        log = groups.log_of("g")
        await log.record("g", Generation(number=1, members=MEMBERS))
        await cluster.assign(await cluster.node("n2"))
        async with asyncio.timeout(25):
            await log.ended()


@on_virtual_time
async def test_a_client_that_hangs_up_during_its_commit_ends_no_owner():
    async with one_home() as (_, _, groups):
        log = groups.log_of("g")
        commit = asyncio.ensure_future(
            log.commit("g", {1: Committed(offset=5, leader_epoch=-1, metadata="")})
        )
        await asyncio.sleep(0)
        assert commit.cancel()
        await log.prove()
        assert log.groups["g"].offsets == ((1, Committed(offset=5, leader_epoch=-1, metadata="")),)


@on_virtual_time
async def test_a_commit_that_arrives_during_the_proof_is_not_shown_before_it_is_durable(
    monkeypatch,
):
    async with one_home() as (cluster, member, groups):
        log, writes = groups.log_of("g"), []
        await log.commit("g", {1: Committed(offset=5, leader_epoch=-1, metadata="")})
        prove = log.leader.prove

        async def prove_beside_a_commit():
            await prove()
            member.site.on_objects.script("create", Fault.HELD)
            writes.append(
                asyncio.ensure_future(
                    log.commit("g", {1: Committed(offset=9, leader_epoch=-1, metadata="")})
                )
            )
            await cluster.runtime.sleep_ms(20)

        monkeypatch.setattr(log.leader, "prove", prove_beside_a_commit)
        found, is_durable = await groups.committed("g"), writes[0].done()
        member.site.on_objects.calm()
        await writes[0]
        assert (found, is_durable) == (
            {1: Committed(offset=5, leader_epoch=-1, metadata="")},
            False,
        )
