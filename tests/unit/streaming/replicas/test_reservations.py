"""A call of ``transact`` that keeps losing gets its keys reserved, which only delays others [C1264]."""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager

import pytest
from tests.unit.streaming.replicas.kit import database
from tests.unit.streaming.replicas.test_transacting import node_of, put, stored

from woodpecker.streaming.core.write import reservations
from woodpecker.streaming.core.write.reservations import MOST_MS, Reservations
from woodpecker.testing.virtual import on_virtual_time


@asynccontextmanager
async def beside(write, writers=2):
    """Yield a node while others keep writing, and the times that each of their writes took."""
    clock, took_s, is_over = asyncio.get_running_loop().time, [], False

    async def keep_writing(other):
        while not is_over:
            began_s = clock()
            await write(other)
            took_s.append(clock() - began_s)
            await asyncio.sleep(0.02)

    async with database(1) as db, AsyncExitStack() as stack:
        node, *others = [
            await stack.enter_async_context(node_of(db.rows)) for _ in range(1 + writers)
        ]
        node.db, writing = db, asyncio.gather(*map(keep_writing, others))
        try:
            yield node, took_s
        finally:
            is_over = True
            await writing


def slow_increment(node, think_s=0.1):
    return node.transact(
        ["n"], lambda: asyncio.sleep(think_s, put("n", node.values.get("n", 0) + 1))
    )


@on_virtual_time
async def test_a_slow_function_gets_its_turn_and_no_update_is_lost():
    async with beside(lambda other: other.increment()) as (node, took_s):
        for _ in range(2):
            node.runs = 0
            await slow_increment(node)
            assert 1 < node.runs <= 4
        await node.replica.catch_up()
        values = [int(value) for _, value in await stored(node.db.rows)]
        assert values == list(range(1, len(values) + 1))
    assert max(took_s) < MOST_MS / 1000


@on_virtual_time
async def test_writes_without_a_condition_wait_too_but_those_of_other_keys_do_not():
    async with beside(lambda other: other.producer.send(put("n", 0)), 1) as (node, took_s):
        async with node.db.rows.producer() as bystander:
            call, clock = (
                asyncio.ensure_future(slow_increment(node)),
                asyncio.get_running_loop().time,
            )
            longest_s = 0
            while not call.done():
                began_s = clock()
                await bystander.send(put("other", 0))
                longest_s = max(longest_s, clock() - began_s)
                await asyncio.sleep(0.02)
        await call
    assert longest_s < 0.05 < max(took_s)


@on_virtual_time
async def test_a_caller_that_never_comes_back_delays_others_only_for_a_while():
    async def stalling():
        await asyncio.sleep(0.1 if node.runs < 4 else 60)
        return put("n", 0)

    async with beside(lambda other: other.increment(), 1) as (node, took_s):
        with pytest.raises(TimeoutError):
            await node.transact(["n"], stalling, timeout_s=1.5)
        assert 0.1 < max(took_s) < 1


def test_only_an_older_call_delays_a_batch_and_never_for_long():
    def delay_ms(hashes, *, producer="other", began_ms=20, now_ms=30):
        return table.delay_ms(7, producer, hashes, began_ms=began_ms, since_ms=20, now_ms=now_ms)

    table = Reservations()
    assert table.grant(7, "own", [1, 2], began_ms=10, length_ms=10**9, now_ms=25)
    assert all([delay_ms([2, 3]), delay_ms([])])
    assert not any([delay_ms([3]), delay_ms([1], producer="own"), delay_ms([1], began_ms=5)])
    assert not table.grant(7, "own", [4], began_ms=15, length_ms=100, now_ms=26)
    assert (delay_ms([1], now_ms=20 + MOST_MS), bool(table.by_vcid)) == (0, True)
    assert (delay_ms([1], now_ms=25 + MOST_MS), table.by_vcid) == (0, {})


def test_a_leader_keeps_few_reservations():
    def grant(vcid, now_ms):
        return table.grant(vcid, "own", range(10_000), began_ms=0, length_ms=10, now_ms=now_ms)

    table, most = Reservations(), reservations.MOST_RESERVATIONS
    assert [grant(vcid, 0) for vcid in range(most + 1)] == [True] * most + [False]
    assert not table.by_vcid[0]["own"].hashes
    assert (grant(most, 10), list(table.by_vcid)) == (True, [most])
