"""Subscriptions are rows of the fold. Those that older releases stored as cursors are migrated."""

import asyncio
from contextlib import suppress
from dataclasses import replace
from typing import Any
from unittest.mock import AsyncMock

import pytest
from tests.unit.streaming.node.kit import (
    EARLIEST,
    VCID,
    Cluster,
    Member,
    P,
    a_cluster,
    one_node,
    produce,
    until,
)

from woodpecker.errors import InvalidRequest
from woodpecker.streaming import requests
from woodpecker.streaming.core.refusals import ErrorCode, Refused
from woodpecker.streaming.core.subscriptions.cursors import CursorRecord
from woodpecker.streaming.core.values import Position, Where
from woodpecker.streaming.node.subscriptions import registry
from woodpecker.streaming.requests import CursorState
from woodpecker.testing.virtual import on_virtual_time


async def attach(member: Member, name: str = "mailer", **fields: Any) -> CursorState:
    nonce = member.site.runtime.token()
    return await member.endpoint.call(
        requests.OpenCursor(
            pchannel=P, vcid=VCID, cursor=name, start=EARLIEST, holder="me", nonce=nonce, **fields
        )
    )


async def commit(member: Member, state: CursorState, done: Position, **fields: Any) -> CursorState:
    return await member.endpoint.call(
        requests.CommitCursor(
            pchannel=P,
            vcid=VCID,
            cursor=state.cursor,
            generation=state.generation,
            done=done,
            **fields,
        )
    )


async def delete(member: Member, name: str = "mailer") -> None:
    await member.endpoint.call(requests.DeleteCursor(pchannel=P, vcid=VCID, cursor=name))


async def listed(member: Member) -> list[CursorState]:
    return list((await member.endpoint.call(requests.ListCursors(pchannel=P, vcid=VCID))).cursors)


async def send(cluster: Cluster, member: Member, count: int = 6) -> list[Position]:
    await (await produce(cluster, member)).put(*[b"m"] * count)
    first = member.leader.sequencer.acked - count
    return [Position(first + number, low=first, term=cluster.term) for number in range(count)]


async def half_finished(cluster: Cluster, member: Member, *names: str) -> list[CursorState]:
    sent, where = await send(cluster, member), Where(type="a", properties=((b"p", b"v"),))
    ranges = ((sent[3], sent[4]),)
    return [
        await commit(member, await attach(member, name, where=where), sent[1], ranges=ranges)
        for name in names
    ]


async def upgraded_with(cluster: Cluster, member: Member, *names: str) -> list[CursorState]:
    """Store half-finished subscriptions as cursors, and open the log with this version."""
    sent, where = await send(cluster, member), Where(type="a", properties=((b"p", b"v"),))
    state = {"generation": 3, "holder": "me", "done": sent[1], "ranges": ((sent[3], sent[4]),)}
    for name in names:
        await cluster.store_cursor(name, CursorRecord(**state, nonce="n", where=where))
    assert not member.leader.sequencer.fold.subscriptions.is_valid
    await cluster.upgrade(member)
    return [CursorState(cursor=name, vcid=VCID, **state, where=where) for name in names]


@pytest.fixture
def only_requests_migrate(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(registry.Subscriptions, "finish_migration", AsyncMock())


async def successor(cluster: Cluster) -> Member:
    member = await cluster.node(f"n{len(cluster.members) + 1}")
    await cluster.assign(member)
    return member


@pytest.mark.parametrize("wait_s", [0, 70], ids=["from the log", "from a checkpoint"])
@on_virtual_time
async def test_the_next_leader_has_all_state_without_any_cursor(wait_s: int) -> None:
    async with one_node() as (cluster, member):
        _, kept = await half_finished(cluster, member, "deleted", "mailer")
        await delete(member, "deleted")
        await asyncio.sleep(wait_s)
        other = await successor(cluster)
        (found,) = await listed(other)
        assert found == kept
        assert repr(found.done) == repr(kept.done)
        assert other.leader.subscriptions.lowest(VCID) == kept.done
        assert await cluster.log.cursors() == []


@on_virtual_time
async def test_a_holder_continues_through_the_upgrade_and_the_cursors_are_deleted() -> None:
    async with one_node(level=4) as (cluster, member):
        before = await upgraded_with(cluster, member, "audit", "mailer")
        await cluster.log.cursor("not-a-subscription")
        await asyncio.sleep(100)
        assert [cursor.name for cursor in await cluster.log.cursors()] == ["not-a-subscription"]
        assert await listed(member) == before
        moved = await commit(member, before[1], member.leader.position)
        assert moved.done > before[1].done
        assert await listed(await successor(cluster)) == [before[0], moved]


@pytest.mark.usefixtures("only_requests_migrate")
@on_virtual_time
async def test_leftover_cursors_do_not_undo_later_changes() -> None:
    async with one_node(level=4) as (cluster, member):
        _, state = await upgraded_with(cluster, member, "deleted", "mailer")
        await delete(member, "deleted")
        moved = await commit(member, state, member.leader.position)
        assert len(await cluster.log.cursors()) == 2
        assert await listed(await successor(cluster)) == [moved]


@pytest.mark.usefixtures("only_requests_migrate")
@pytest.mark.parametrize("copied", [1, 2, 3])
@on_virtual_time
async def test_the_next_leader_completes_an_interrupted_migration(
    copied: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(registry, "COPIES_AT_ONCE", 1)
    async with one_node(level=4) as (cluster, member):
        before = await upgraded_with(cluster, member, "a", "b", "c")
        migration = asyncio.ensure_future(member.leader.subscriptions.store())
        for _ in range(copied):
            await member.leader.sequencer.next_write()
        migration.cancel()
        await member.leader.settled()
        rows = member.leader.sequencer.fold.subscriptions
        assert (len(rows), rows.is_valid) == (copied, False)
        assert await listed(await successor(cluster)) == before


@pytest.mark.parametrize("action", ["create", "commit", "delete", "list", "look"])
@on_virtual_time
async def test_a_replaced_leader_confirms_nothing(action: str) -> None:
    async with one_node() as (cluster, member):
        (state,) = await half_finished(cluster, member, "mailer")
        await successor(cluster)
        actions = {
            "create": lambda: attach(member, "new"),
            "commit": lambda: commit(member, state, member.leader.position),
            "delete": lambda: delete(member),
            "list": lambda: listed(member),
            "look": lambda: attach(member, attach=False),
        }
        with pytest.raises(Refused) as caught:
            await actions[action]()
        assert caught.value.refusal.kind in (ErrorCode.MOVED, ErrorCode.UNKNOWN)


@on_virtual_time
async def test_the_largest_cursor_does_not_block_the_migration() -> None:
    async with one_node(level=4) as (cluster, member):
        largest = CursorRecord(done=member.leader.position, holder="me", nonce="n" * 32)
        for size in range(65_400, 65_540):
            with suppress(InvalidRequest):
                await cluster.store_cursor(
                    "large" * 20, replace(largest, where=Where(key=bytes(size)))
                )
        (small,) = await upgraded_with(cluster, member, "mailer")
        large, other = await listed(member)
        assert (large.done, large.where, other) == (largest.done, Where(), small)


@on_virtual_time
async def test_the_holder_of_a_deleted_subscription_cannot_move_a_new_one_of_that_name() -> None:
    async with one_node() as (cluster, member):
        sent, old = await send(cluster, member), await attach(member)
        await delete(member)
        new = await attach(member)
        with pytest.raises(Refused) as caught:
            await commit(member, old, sent[-1])
        assert caught.value.refusal.kind is ErrorCode.FENCED
        assert await listed(member) == [new]


@on_virtual_time
async def test_a_reset_can_be_repeated_until_a_consumer_attaches() -> None:
    async with one_node() as (cluster, member):
        sent, state = await send(cluster, member), await attach(member)
        reset = await commit(member, state, sent[2], reset=True)
        assert await commit(member, state, sent[2], reset=True) == reset
        await attach(member)
        with pytest.raises(Refused, match="subscribe again"):
            await commit(member, state, sent[2], reset=True)


@on_virtual_time
async def test_commits_that_only_follow_other_commits_are_not_written() -> None:
    async with one_node() as (cluster, member):
        states = await half_finished(cluster, member, "audit", "mailer")
        end = member.leader.position.seq
        for state in states * 5:
            await commit(member, state, member.leader.position)
        assert member.leader.position.seq == end + len(states)
        assert member.leader.subscriptions.largest_lag() == 0
        (last,) = await send(cluster, member, 1)
        assert (await commit(member, states[0], last.after())).done == last.after()


@on_virtual_time
async def test_a_log_limits_the_number_of_its_subscriptions() -> None:
    async with one_node(consumers_per_pchannel=1) as (_, member):
        await attach(member)
        with pytest.raises(Refused, match="woodpecker subscription delete"):
            await attach(member, "second")
        assert (await attach(member)).generation == 2


@pytest.mark.parametrize("count", [0, 2])
@on_virtual_time
async def test_a_subscription_begins_in_a_log_that_was_trimmed_before_its_first_message(count):
    async with a_cluster() as cluster:
        member = await cluster.node("n1")
        await cluster.assign(member)
        created = await cluster.create(member, retention_age_s=60)
        for _ in range(2):
            await cluster.release(member)
            await cluster.assign(member)
        await until(lambda: member.leader.earliest > created.seq, within_s=300)
        sent = await send(cluster, member, count) if count else []
        state = await attach(member)
        assert all(state.done <= one for one in sent)
        (last,) = await send(cluster, member, 1)
        assert (await commit(member, state, last)).done == last
